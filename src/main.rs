//! The `outboxd` program. Its code is in the library's `cli` module, so that it can use the library's private items.

#[cfg(all(feature = "static", target_env = "musl"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    outboxd::cli::main()
}
