//! The manual in the package and in the crate: pages with all that they link to, man pages, completions.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use outboxd::cli::ROUTE_KEYS;
use outboxd::config::SETTINGS;

use super::succeeds;
use crate::world::OUTBOXD;

/// Checks the package's `/usr/share`.
pub(super) fn verify(share: &Path) {
    let doc = share.join("doc/outboxd");
    has_pages_and_links(&doc, &succeeds(Command::new("find").args(["-type", "f"]).current_dir(&doc)));

    let man = |page: &str| {
        succeeds(Command::new("zcat").arg(share.join(format!("man/{page}.gz")))).replace("\\-", "-")
    };
    let settings = man("man5/outboxd.toml.5");
    for name in SETTINGS.iter().map(|it| it.name).chain(ROUTE_KEYS.iter().map(|it| it.name)) {
        assert!(settings.contains(&format!(".TP\n\\fB{name}\\fR")), "{name}");
    }
    assert!(settings.contains("\n.nf\n[Service]\n"), "a block of code is not kept as it is: {settings}");
    let read = |path: &str| fs::read_to_string(share.join(path)).unwrap();
    let (zsh, fish) =
        (read("zsh/vendor-completions/_outboxd"), read("fish/vendor_completions.d/outboxd.fish"));
    let (overview, commands) = (man("man1/outboxd.1"), completed(share, &[""]));
    assert!(commands.lines().any(|it| it == "enqueue"), "{commands}");
    for command in commands.lines().filter(|it| !it.starts_with('-') && *it != "help") {
        assert!(overview.contains(&format!("outboxd-{command}(1)")), "{command}");
        let (page, bash) = (man(&format!("man1/outboxd-{command}.1")), completed(share, &[command, "--"]));
        let notes = fs::read_to_string(format!("packaging/man/outboxd-{command}.md")).unwrap();
        let heading = notes.lines().find_map(|line| line.strip_prefix("## ")).unwrap();
        let (_, unhyphenated) = page.split_once("\n.nh\n").expect("hyphenation is turned off");
        assert!(unhyphenated.contains(&heading.to_uppercase()), "{heading} in {page}");
        let help = succeeds(Command::new(OUTBOXD).args([command, "--help"]));
        for flag in help.lines().filter_map(|it| it.strip_prefix("      --")?.split([' ', '[']).next()) {
            for (text, prefix) in [(&page, "--"), (&bash, "--"), (&zsh, "--"), (&fish, "-l ")] {
                assert!(text.contains(&format!("{prefix}{flag}")), "{command} --{flag} in {text}");
            }
        }
    }
}

/// Returns the completions that bash offers for the last of these words.
fn completed(share: &Path, words: &[&str]) -> String {
    let script = r#". "$0"; COMP_WORDS=(outboxd "$@"); COMP_CWORD=$#
        _outboxd outboxd "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; printf '%s\n' "${COMPREPLY[@]}""#;
    succeeds(
        Command::new("bash")
            .args(["-c", script])
            .arg(share.join("bash-completion/completions/outboxd"))
            .args(words),
    )
}

/// `listing` names the files that are shipped, one a line, relative to `root`.
fn has_pages_and_links(root: &Path, listing: &str) {
    let files: BTreeSet<PathBuf> =
        listing.lines().filter_map(|it| root.join(it).canonicalize().ok()).collect();
    let mut wanted = vec![root.join("README.md")];
    wanted.extend(fs::read_dir("docs").unwrap().map(|it| root.join(it.unwrap().path())));
    for page in files.iter().filter(|it| it.extension().is_some_and(|it| it == "md")) {
        let text = fs::read_to_string(page).unwrap();
        let links = text.split("](").skip(1).filter_map(|it| it.split([')', '#']).next());
        wanted
            .extend(links.filter(|it| !it.is_empty() && !it.contains(':')).map(|it| page.with_file_name(it)));
    }
    wanted.retain(|it| !it.canonicalize().is_ok_and(|it| files.contains(&it)));
    assert!(wanted.is_empty(), "not shipped: {wanted:#?}");
}

fn cargo(arguments: &[&str]) -> String {
    succeeds(Command::new(env!("CARGO")).args(arguments).arg("--locked"))
}

#[test]
fn the_packaged_crate_contains_every_manual_page_and_every_linked_file() {
    has_pages_and_links(Path::new("."), &cargo(&["package", "--list", "--allow-dirty"]));
}

#[test]
fn the_man_page_and_completion_generators_are_only_dev_dependencies() {
    let tree = cargo(&["tree", "--edges", "no-dev"]);
    assert!(
        tree.contains("clap_builder") && !tree.contains("clap_mangen") && !tree.contains("clap_complete"),
        "{tree}"
    );
}
