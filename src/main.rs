//! The `outboxd` command. It is part of the library, so that nothing has to be public for its sake.

fn main() -> std::process::ExitCode {
    outboxd::cli::main()
}
