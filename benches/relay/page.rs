//! `benches/FIGURES.md`. Its head names the commit, the machine and the servers; no figure of others stays below it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::process::Command;
use std::{fs, thread};

use crate::harness::Servers;
use crate::rounds::divisor;
use crate::table::Table;
use crate::world::other_binary;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/FIGURES.md");
const HEADING: &str = "\n## ";
const NOT_MEASURED: &str = "Not measured.\n";

/// What the binary is built from. A commit of the page or the manual outdates no figure.
const PRODUCT: [&str; 6] = ["--", "src", "sql", "build.rs", "Cargo.toml", "Cargo.lock"];

pub struct Page {
    head: String,
    /// Heading and text.
    sections: Vec<(&'static str, String)>,
    is_written: bool,
}

impl Page {
    /// A page with these headings, of which this run measures the `chosen`.
    pub fn open(servers: &Servers, headings: &[&'static str], chosen: &[&str]) -> Self {
        let (head, old) = (head(servers), fs::read_to_string(PATH).unwrap_or_default());
        println!("{head}");
        let kept = |heading: &str| {
            let text = old.split(HEADING).find_map(|it| it.strip_prefix(heading)?.strip_prefix("\n\n"));
            text.filter(|_| !chosen.contains(&heading)).unwrap_or(NOT_MEASURED).to_owned()
        };
        let sections: Vec<_> = headings.iter().map(|heading| (*heading, kept(heading))).collect();
        let would_mix = !old.starts_with(&head) && sections.iter().any(|(_, text)| text != NOT_MEASURED);
        if is_trial() {
            println!("{PATH} stays as it is: this is a trial");
        } else if would_mix {
            println!("{PATH} stays as it is: its other groups are of another commit, machine or server");
        }
        Self { head, sections, is_written: !is_trial() && !would_mix }
    }

    /// Replaces one section, and writes the file.
    pub fn write(&mut self, heading: &str, tables: &[Table]) {
        let (_, text) = self.sections.iter_mut().find(|(it, _)| *it == heading).unwrap();
        *text = tables.iter().map(Table::text).collect::<Vec<_>>().join("\n");
        let mut page = self.head.clone();
        for (heading, text) in &self.sections {
            page += &format!("{HEADING}{heading}\n\n{text}");
        }
        if self.is_written {
            fs::write(PATH, page).unwrap();
        }
    }
}

/// Returns whether this run measures anything else than the release build at the full sizes.
pub fn is_trial() -> bool {
    divisor() > 1 || cfg!(debug_assertions) || other_binary().is_some()
}

fn head(servers: &Servers) -> String {
    let (postgres, rabbit) = servers.versions();
    let (commit, rustc) = (commit(), output("rustc", &["--version"]));
    let (cpu, cores) = (field("/proc/cpuinfo", "model name"), thread::available_parallelism().unwrap());
    let kib: f64 = field("/proc/meminfo", "MemTotal").trim_end_matches(" kB").parse().unwrap();
    let gib = kib / 1024.0 / 1024.0;
    format!(
        "# Figures

`make bench` wrote this page, by [this method](README.md). All of it was measured with:

* outboxd as of commit {commit}, a release build by {rustc}
* PostgreSQL {postgres} and RabbitMQ {rabbit}
* {cores} cores of {cpu} and {gib:.0} GiB of memory, shared by the relay and both servers

Unless a table says otherwise, payloads have 512 bytes, the queue is a classic one, and settings are the defaults.
A figure is the median of its rounds, with the lowest and the highest in parentheses. Peak RSS is the highest of all rounds.
"
    )
}

fn commit() -> String {
    let git = |arguments: &[&str]| output("git", &[arguments, &PRODUCT].concat());
    let (commit, changes) = (git(&["log", "-1", "--abbrev=7", "--format=%h (%cs)"]), git(&["diff", "HEAD"]));
    if changes.is_empty() {
        return commit;
    }
    let mut hasher = DefaultHasher::new();
    changes.hash(&mut hasher);
    format!("{commit} with uncommitted changes (hash {:x})", hasher.finish())
}

fn field(path: &str, name: &str) -> String {
    let text = fs::read_to_string(path).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':'));
    value.map_or("unknown", |(_, value)| value.trim()).into()
}

fn output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).output();
    let output = output.unwrap_or_else(|error| panic!("cannot run {program}: {error}"));
    assert!(output.status.success(), "{program}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().into()
}
