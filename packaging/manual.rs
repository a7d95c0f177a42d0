//! Writes the man pages and the shell completions, from the same definitions as `--help` and the notes in `man/`.
//!
//! `cargo run --example manual -- FOLDER` lays them out as in `/usr/share`. `deb.sh` does that for the package.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, italic, roman};
use outboxd::cli::ROUTE_KEYS;
use outboxd::config::SETTINGS;

const SOURCE: &str = concat!("outboxd ", env!("CARGO_PKG_VERSION"));

/// An empty argument in roff. The pages have no date, so that the package is reproducible.
const NO_DATE: &str = "\"\"";

fn main() -> io::Result<()> {
    let share = PathBuf::from(std::env::args_os().nth(1).ok_or(io::Error::other("usage: manual FOLDER"))?);
    for (shell, path) in [
        (Shell::Bash, "bash-completion/completions/outboxd"),
        (Shell::Zsh, "zsh/vendor-completions/_outboxd"),
        (Shell::Fish, "fish/vendor_completions.d/outboxd.fish"),
    ] {
        clap_complete::generate(
            shell,
            &mut outboxd::cli::command(),
            "outboxd",
            &mut create(&share.join(path))?,
        );
    }
    let mut program = outboxd::cli::command().disable_help_subcommand(true);
    program.build();
    for command in program.get_subcommands().chain([&program]) {
        command_page(command, &share.join("man/man1"))?;
    }
    configuration_page()?.to_writer(&mut create(&share.join("man/man5/outboxd.toml.5"))?)
}

fn create(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::create(path)
}

/// `outboxd.1`, or `outboxd-run.1` and the like.
fn command_page(command: &Command, folder: &Path) -> io::Result<()> {
    // The generator's own synopsis lists every flag, and none of their values.
    let usage = command.clone().render_usage().to_string().replace("Usage: ", "");
    let man =
        Man::new(command.clone().override_usage(usage).after_help(None::<&str>)).date(NO_DATE).source(SOURCE);
    let mut file = create(&folder.join(man.get_filename()))?;
    man.render(&mut file)?;
    let mut page = Roff::new();
    if let Some(name) = command.get_display_name().filter(|name| *name != "outboxd") {
        notes(&mut page, name)?;
    }
    let after_help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let examples = after_help.rsplit("Examples:\n").next().and_then(|it| it.split("\n\nManual:").next());
    verbatim(&mut page, "EXAMPLES", examples.unwrap_or_default());
    see_also(&mut page, "outboxd.toml(5)", "Exit codes", "reference.md");
    page.to_writer(&mut file)
}

fn configuration_page() -> io::Result<Roff> {
    let mut page = Roff::new();
    page.control("TH", ["outboxd.toml", "5", NO_DATE, SOURCE]);
    page.control("SH", ["NAME"]).text([roman("outboxd.toml - the settings and routes of outboxd")]);
    page.control("SH", ["SYNOPSIS"]).text([italic("/etc/outboxd/outboxd.toml")]);
    page.control("SH", ["DESCRIPTION"]).text([roman(
        "A TOML file, named by --config or OUTBOXD_CONFIG. A flag wins over an environment variable, and that over \
         the file. Settings must stand above the first [[route]].",
    )]);
    page.control("SH", ["SETTINGS"]);
    let mut group = None;
    for it in SETTINGS {
        if group.replace(it.group) != Some(it.group) {
            page.control("SS", [it.group.title()]);
        }
        page.control("TP", []).text([bold(it.name), roman(format!(" ({}, {})", it.flag(), it.variable()))]);
        page.text([roman(it.meaning)]).control("br", []).text([roman(values(it.form, it.default))]);
    }
    page.control("SH", ["ROUTES"]).text([roman(
        "An event takes the first [[route]] whose event_type matches. If none does, the settings exchange and \
         routing_key apply.",
    )]);
    for it in ROUTE_KEYS {
        page.control("TP", []).text([bold(it.name)]).text([roman(values(it.form, it.default))]);
    }
    notes(&mut page, "outboxd.toml")?;
    verbatim(&mut page, "EXAMPLE", include_str!("outboxd.toml"));
    see_also(&mut page, "outboxd(1), outboxd-check(1)", "More on routes", "routes.md");
    Ok(page)
}

/// Appends the file with the page's name from `packaging/man`, whose README says which Markdown it may have.
fn notes(page: &mut Roff, name: &str) -> io::Result<()> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("packaging/man/{name}.md"));
    let text = fs::read_to_string(&path)
        .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
    // A hyphenated command or name could not be pasted. The register keeps the macros from turning hyphenation on again.
    page.control("nr", ["HY", "0"]).control("nh", []);
    // Without hyphenation, justified lines would have wide gaps.
    page.control("ds", ["AD", "l"]).control("ad", ["l"]);
    let mut lines = text.lines().skip_while(|line| !line.starts_with("## "));
    while let Some(line) = lines.next() {
        if let Some(heading) = line.strip_prefix("## ") {
            page.control("SH", [heading.to_uppercase().as_str()]);
        } else if line.starts_with("```") {
            // A command that was wrapped could not be pasted.
            page.control("nf", []);
            for code in lines.by_ref().take_while(|line| *line != "```") {
                page.text([roman(code)]);
            }
            page.control("fi", []);
        } else if line.is_empty() {
            page.control("PP", []);
        } else {
            let item = line.strip_prefix("* ");
            if item.is_some() {
                page.control("IP", ["\\(bu", "2"]);
            }
            let parts = item.unwrap_or(line).trim_start().split('`').enumerate();
            page.text(Vec::from_iter(
                parts.map(|(at, part)| if at % 2 == 1 { bold(part) } else { roman(part) }),
            ));
        }
    }
    Ok(())
}

fn values(form: &str, default: Option<&str>) -> String {
    match default {
        Some(default) => format!("Takes {form}. Default: {default:?}."),
        None => format!("Takes {form}. Required."),
    }
}

/// A section whose lines are not joined.
fn verbatim(page: &mut Roff, heading: &str, text: &str) {
    page.control("SH", [heading]).control("nf", []);
    for line in text.lines() {
        page.text([roman(line.trim_start())]);
    }
    page.control("fi", []);
}

fn see_also(page: &mut Roff, pages: &str, topic: &str, file: &str) {
    let folder = "/usr/share/doc/outboxd";
    verbatim(
        page,
        "SEE ALSO",
        &format!("{pages}\nGetting started: {folder}/README.md\n{topic}: {folder}/docs/{file}"),
    );
}
