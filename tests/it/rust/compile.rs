//! Compiles an application of the library with `rustc`. Built as a package of its own, it would make cargo compile
//! today's crate a second time.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::released::cargo::{ROOT, SCRATCH, build_example, run};

/// Returns the path of the program. It may use `serde_json` and `env_logger`, and must compile without a warning.
pub fn compile(name: &str, source: &str, arguments: &[&str]) -> PathBuf {
    let [program, file] = ["", ".rs"].map(|ending| Path::new(SCRATCH).join(format!("host-{name}{ending}")));
    fs::write(&file, source).unwrap();
    let records = build_example(Path::new(ROOT), "embed");
    let externs = |name: &'static str| {
        let libraries = records.iter().filter(move |it| it["target"]["name"] == name);
        libraries.map(move |it| format!("--extern={name}={}", it["filenames"][0].as_str().unwrap()))
    };
    // The layout of cargo's folders differs between its versions, so only the records say where the libraries are.
    let files = records.iter().filter_map(|it| it["filenames"].as_array()).flatten();
    let folders = BTreeSet::from_iter(files.map(|it| Path::new(it.as_str().unwrap()).parent().unwrap()));
    let mut errors = String::new();
    // A build script has a serde_json of its own, and the records do not say which is the crate's.
    for serde_json in externs("serde_json") {
        let mut rustc = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
        rustc.args(["--edition=2021", "--crate-name=host", "--deny=warnings"]).args(arguments);
        rustc.arg(&file).arg("-o").arg(&program);
        rustc.args(folders.iter().map(|it| format!("-Ldependency={}", it.display())));
        rustc.args(externs("outboxd")).args(externs("env_logger")).arg(serde_json);
        match run(&mut rustc) {
            Ok(_) => return program,
            Err(said) => errors += &said,
        }
    }
    panic!("the program {name} does not compile:\n{errors}");
}
