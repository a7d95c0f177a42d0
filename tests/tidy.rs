//! What clippy cannot check: the borders between modules, and the manual's links and defaults.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use outboxd::cli::ROUTE_KEYS;
use outboxd::config::SETTINGS;

/// A file under `src`, without its tests.
struct Source {
    /// The path relative to `src`, such as `relay/mod.rs`.
    path: String,
    /// The code without comments, and with every string literal emptied.
    code: String,
    /// The texts of the strings.
    strings: Vec<String>,
}

#[test]
fn each_client_library_is_used_only_in_its_own_modules() {
    let borders = [
        // The client checks the parameters of a database URL that we only pass on, so the parsed URL keeps its `Config`.
        // An error keeps the server's report of a conflict as its source.
        (
            "postgres::",
            &[
                "lib.rs",
                "error/mod.rs",
                "config/url/database/",
                "outbox/",
                "append/",
                "inbox.rs",
                "source/",
                "audit/",
            ][..],
        ),
        ("amiquip::", &["publisher/"]),
        ("mio::", &["publisher/"]),
        ("clap::", &["cli/"]),
        ("env_logger::", &["cli/"]),
        ("signal_hook::", &["cli/"]),
        ("httparse::", &["monitoring/"]),
        ("std::env::", &["cli/", "main.rs", "config/environment.rs"]),
    ];
    let mut crossings = Vec::new();
    for source in sources() {
        for (path, homes) in borders {
            let at_home = homes.iter().any(|home| source.path.starts_with(home));
            if !at_home && names(&source.code, path) {
                crossings.push(format!("{} says {path}", source.path));
            }
        }
    }
    assert_eq!(crossings, Vec::<String>::new());
}

#[test]
fn pure_modules_use_no_io_and_no_clock() {
    let pure = [
        "confirm.rs",
        "event/",
        "append/new_event.rs",
        "route/",
        "config/",
        "message/",
        "policy/",
        "relay/report/dedup.rs",
        "relay/report/line.rs",
        "relay/report/summary.rs",
        "cli/logging/format.rs",
    ];
    // Secrets and certificates are read anew for each login. The builder obeys libpq's demands for TLS.
    let exceptions = ["config/secret/", "config/tls.rs", "config/environment.rs"];
    let effects = [
        "std::env::",
        "std::fs::",
        "std::io::",
        "std::net::",
        "std::process::",
        "std::thread::",
        "Instant::now",
        "SystemTime::now",
        "clock::",
    ];
    let mut found = Vec::new();
    for source in sources() {
        let is_among = |paths: &[&str]| paths.iter().any(|path| source.path.starts_with(path));
        if is_among(&pure) && !is_among(&exceptions) {
            let used = effects.iter().filter(|effect| names(&source.code, effect));
            found.extend(used.map(|effect| format!("{} says {effect}", source.path)));
        }
    }
    assert_eq!(found, Vec::<String>::new());
}

/// Returns each import as the importing file and the imported path. A name that a folder's `mod.rs` or
/// `lib.rs` has imported also counts for the place that it comes from.
fn imports(sources: &[Source]) -> Vec<(&Source, String)> {
    let all: BTreeMap<String, Vec<String>> = sources.iter().map(|it| (it.module(), it.paths())).collect();
    let mut imports = Vec::new();
    // Simulated time is not in the product.
    for source in sources.iter().filter(|it| !["lib.rs", "simulated.rs"].contains(&&*it.path)) {
        for path in source.paths() {
            let (owner, name) = path.rsplit_once('/').unwrap_or(("", &path));
            let is_in_lib = ["", "event", "outbox"].contains(&owner);
            let of_owner = all.get(if is_in_lib { "lib" } else { owner }).into_iter().flatten();
            let origin =
                of_owner.filter(|it| !it.starts_with("lib/")).find(|it| it.ends_with(&format!("/{name}")));
            imports.extend(origin.map(|origin| (source, origin.clone())));
            imports.push((source, path));
        }
    }
    imports
}

#[test]
fn no_module_imports_from_a_higher_layer_of_the_manuals_table() {
    let page = fs::read_to_string(root().join("docs/architecture.md")).unwrap();
    let (_, layers) = page.split_once("| modules | job |\n|---|---|\n").unwrap();
    let layers: Vec<&str> = layers.lines().map_while(|row| row.split('|').nth(1)).collect();
    let layer_of = |path: &str| {
        let module = path.split('/').next()?;
        layers.iter().position(|modules| modules.contains(&format!("`{module}`")))
    };
    let sources = sources();
    let mut upwards = Vec::new();
    for (source, path) in imports(&sources).into_iter().filter(|(source, _)| source.path != "main.rs") {
        let own = layer_of(&source.module()).unwrap_or_else(|| panic!("the table lacks {}", source.path));
        if layer_of(&path).is_some_and(|layer| layer < own) {
            upwards.push(format!("{} uses {path}", source.path));
        }
    }
    assert_eq!(upwards, Vec::<String>::new());
}

/// The rule covers the top-level modules, and the folders within each folder.
#[test]
fn modules_have_no_import_cycles() {
    let sources = sources();
    let is_node = |module: &str| {
        !module.contains('/') || sources.iter().any(|it| it.module().starts_with(&format!("{module}/")))
    };
    let between_nodes = |(source, path): (&Source, String)| {
        let pair = siblings(&source.module(), &path).filter(|(from, to)| is_node(from) && is_node(to))?;
        Some((pair, format!("{} uses {path}", source.path)))
    };
    let imports: BTreeMap<_, _> = imports(&sources).into_iter().filter_map(between_nodes).collect();
    let on_ring = |(from, to): &(String, String)| {
        let (mut reached, mut todo) = (BTreeSet::new(), vec![to]);
        while let Some(module) = todo.pop() {
            todo.extend(imports.keys().filter(|it| it.0 == *module && reached.insert(&it.1)).map(|it| &it.1));
        }
        reached.contains(from)
    };
    let found: Vec<_> = imports.iter().filter(|(pair, _)| on_ring(pair)).map(|(_, place)| place).collect();
    assert!(imports.contains_key(&("relay".into(), "outbox".into())), "{imports:#?}");
    assert!(found.is_empty(), "these imports form rings: {found:#?}");
}

/// Decisions rest on types. Only the files that turn a foreign or stored text into a value may search it for words.
#[test]
fn only_modules_that_parse_external_text_search_strings_for_literal_words() {
    let borders = [
        // This file parses text that the table has stored.
        "event/last_error.rs",
        // These files parse text that people type.
        "config/settings/",
        "config/read/",
        "config/url/mod.rs",
        "cli/installed.rs",
        "cli/settings.rs",
        "cli/unit_variables.rs",
        "message/secret.rs",
        // These files parse errors that clients and servers report only as text.
        "outbox/connect/failure.rs",
        "publisher/amiquip/convert.rs",
        // These files parse definitions from the catalog.
        "outbox/table/",
    ];
    let mut found = Vec::new();
    for source in sources().iter().filter(|it| !borders.iter().any(|border| it.path.starts_with(border))) {
        for (before, text) in source.code.split("\"\"").zip(&source.strings) {
            let searches = [".contains(", ".starts_with(", ".ends_with("]
                .iter()
                .any(|call| before.trim_end().ends_with(call));
            if searches && text.chars().filter(char::is_ascii_alphabetic).count() > 2 {
                found.push(format!("{} looks for {text:?}", source.path));
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

/// A statement that a remedy suggests is a part of that message, and outboxd never runs it.
#[test]
fn rust_sources_contain_no_sql_statements() {
    let mut found = Vec::new();
    for source in sources() {
        for (before, text) in source.code.split("\"\"").zip(&source.strings) {
            let is_suggested =
                before.split_whitespace().collect::<String>().ends_with("Command::Sql(format!(");
            if is_statement(text) && !is_suggested {
                found.push(format!("{}: {text}", source.path));
            }
        }
    }
    assert_eq!(found, Vec::<String>::new());
}

/// rustfmt wraps neither strings nor comments, and skips a whole statement that has a long string.
#[test]
fn no_line_of_the_source_is_longer_than_120_columns_except_for_a_url() {
    let mut long_lines = Vec::new();
    for file in files(&root().join("src"), "rs") {
        for (line, number) in fs::read_to_string(&file).unwrap().lines().zip(1..) {
            if line.chars().count() > 120 && !line.contains("https://") {
                long_lines.push(format!("{}:{number}", file.display()));
            }
        }
    }
    assert_eq!(long_lines, Vec::<String>::new());
}

/// A manual whose defaults differ from the code's is worse than none.
#[test]
fn the_manual_shows_every_setting_with_its_default() {
    let page = fs::read_to_string(root().join("docs/reference.md")).unwrap();
    let (_, rest) = page.split_once("<!-- settings -->").expect("<!-- settings -->");
    let (table, _) = rest.split_once("<!-- /settings -->").expect("<!-- /settings -->");
    let shown: BTreeMap<String, String> = table
        .lines()
        .filter_map(|line| {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            let name = cells.get(1)?.strip_prefix('`')?.strip_suffix('`')?;
            Some((name.into(), cells.get(2)?.to_string()))
        })
        .collect();
    let expected: BTreeMap<String, String> = SETTINGS
        .iter()
        .map(|setting| {
            let default = match setting.default {
                None => "-".into(),
                Some("") => "`\"\"`".into(),
                Some(default) => format!("`{default}`"),
            };
            (setting.name.into(), default)
        })
        .collect();
    assert_eq!(shown, expected);
}

#[test]
fn the_manual_shows_every_key_of_a_route_with_its_default() {
    let page = fs::read_to_string(root().join("docs/routes.md")).unwrap();
    let table = page.lines().skip_while(|line| !line.starts_with("| a route's key |"));
    let mut shown = BTreeMap::new();
    for row in table.skip(2).take_while(|line| line.starts_with('|')) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        // A row may describe several keys.
        shown.extend(cells[1].split(", ").map(|name| (name.trim_matches('`'), cells[2].trim_matches('`'))));
    }
    let expected: BTreeMap<&str, &str> = ROUTE_KEYS
        .iter()
        .map(|key| match key.default {
            None => (key.name, "required"),
            Some("{}") => (key.name, "none"),
            Some(default) => (key.name, default),
        })
        .collect();
    assert_eq!(shown, expected);
}

/// Cargo keeps the main lock file up to date with each build, but hardly anything builds the fuzz targets.
#[test]
fn the_lock_file_of_the_fuzz_targets_has_our_version() {
    let lock = fs::read_to_string(root().join("fuzz/Cargo.lock")).unwrap();
    let entry = concat!("name = \"outboxd\"\nversion = \"", env!("CARGO_PKG_VERSION"), "\"");
    assert!(lock.contains(entry), "run: cargo update --workspace --manifest-path fuzz/Cargo.toml");
}

/// The package ships the same pages and files, so this also covers the links in the installed manual.
#[test]
fn every_relative_link_in_the_documentation_resolves() {
    let mut lost = Vec::new();
    let mut pages = files(&root().join("docs"), "md");
    pages.extend(
        ["benches", "packaging", "tests"].iter().flat_map(|folder| files(&root().join(folder), "md")),
    );
    pages.push(root().join("README.md"));
    for page in pages {
        let text = fs::read_to_string(&page).unwrap();
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for target in targets.filter(|target| !target.contains("://")) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let path = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let there = String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
            let mut headings = there.lines().filter(|line| line.starts_with('#')).map(anchor_of);
            if there.is_empty() || !(anchor.is_empty() || headings.any(|heading| heading == anchor)) {
                lost.push(format!("{}: {target}", page.display()));
            }
        }
    }
    assert_eq!(lost, Vec::<String>::new());
}

/// Error messages, alerts, units and comments name pages of the manual too.
#[test]
fn every_page_that_code_or_packaging_names_exists() {
    let mut naming =
        Vec::from_iter(fs::read_dir(root().join("packaging")).unwrap().map(|it| it.unwrap().path()));
    naming.extend([files(&root().join("src"), "rs"), files(&root().join("sql"), "sql")].concat());
    naming.extend(files(&root().join("src"), "toml"));
    let mut named = 0;
    for file in naming.iter().filter(|file| file.is_file()) {
        let text = fs::read_to_string(file).unwrap();
        let words = text.split(|c: char| !c.is_alphanumeric() && !"/-.".contains(c));
        for page in words.filter_map(|word| Some(word.split_once("docs/")?.1.split_once(".md")?.0)) {
            assert!(
                root().join(format!("docs/{page}.md")).exists(),
                "{} names docs/{page}.md",
                file.display()
            );
            named += 1;
        }
    }
    assert!(named > 10, "only {named} pages are named");
}

#[test]
fn the_readme_links_to_every_page_of_the_manual() {
    let readme = fs::read_to_string(root().join("README.md")).unwrap();
    for page in files(&root().join("docs"), "md") {
        let link = format!("]({})", page.strip_prefix(root()).unwrap().display());
        assert!(readme.contains(&link), "{link}");
    }
}

/// Returns the anchor by which a Markdown heading is linked.
fn anchor_of(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase();
    words.chars().filter(|c| c.is_alphanumeric() || " -".contains(*c)).collect::<String>().replace(' ', "-")
}

/// The rules above depend on this file's own scanner, so it is tested too.
#[test]
fn the_source_scanner_separates_code_strings_and_comments() {
    let text =
        "let a = \"x\\\"// y\"; // print!(\nlet b = '\"'; /* panic!( */ let c: &'static str = r#\"z\"#;";
    let (code, strings) = read(text);
    assert_eq!(strings, ["x\\\"// y", "z"]);
    assert!(!code.contains("print") && !code.contains("panic") && code.contains("'static str"), "{code}");
    assert!(names("use std::{fs, io::Read};", "std::io::") && names("use mio;", "mio::"));
    assert!(names("std::fs::read()", "std::fs::") && !names("tokio_postgres::x", "postgres::"));
    assert!(is_statement("select 1 from t") && is_statement("drop index x.y"));
    assert!(!is_statement("select") && !is_statement("commit") && !is_statement("update your configuration"));
    assert!(!is_statement("create it with: outboxd init"));
    assert!(sources().len() > 20 && sources().iter().all(|source| !source.code.is_empty()));
}

#[test]
fn the_source_scanner_finds_paths_in_use_groups_and_expressions() {
    let code = "use super::{b::{C, d as e}, f};\npub use crate::g::H;\nfn i() { crate::j::k(1) }".into();
    let source = Source { path: "x/a/mod.rs".into(), code, strings: Vec::new() };
    assert_eq!(source.paths(), ["x/b/C", "x/b/d", "x/f", "g/H", "j/k"]);
    assert_eq!(siblings("x/a/y", "x/b/C"), Some(("x/a".into(), "x/b".into())));
    assert_eq!(siblings("x", "x/b/C"), None);
}

impl Source {
    /// Returns the file's module path, such as `relay/host`.
    fn module(&self) -> String {
        self.path.trim_end_matches(".rs").trim_end_matches("/mod").into()
    }

    /// Returns the paths that the file imports, or spells out from `crate` or `super`, such as `relay/host/Stage1`.
    fn paths(&self) -> Vec<String> {
        let code = ["{", "}", ",", "::"]
            .iter()
            .fold(self.code.clone(), |code, it| code.replace(it, &format!(" {it} ")));
        let code =
            code.replace(|c: char| !c.is_alphanumeric() && !c.is_whitespace() && !"_{},:".contains(c), " ; ");
        let words: Vec<&str> = code.split_whitespace().collect();
        let (mut rest, mut found) = (&words[..], Vec::new());
        while !rest.is_empty() {
            rest = match rest {
                ["use", tree @ ..] | tree @ ["crate" | "super", "::", ..] => {
                    read_tree(tree, &self.module(), &mut found)
                }
                _ => &rest[1..],
            };
        }
        found
    }
}

/// Adds the paths of a tree such as `a::{b, c::d}` below `base`, and returns the words after it.
fn read_tree<'a>(words: &'a [&'a str], base: &str, found: &mut Vec<String>) -> &'a [&'a str] {
    let below = |name: &str| format!("{base}/{name}").trim_start_matches('/').to_owned();
    match words {
        ["crate", "::", rest @ ..] => read_tree(rest, "", found),
        ["super", "::", rest @ ..] => read_tree(rest, base.rsplit_once('/').map_or("", |it| it.0), found),
        [name, "::", rest @ ..] => read_tree(rest, &below(name), found),
        ["{", ..] => {
            let mut rest = words;
            while let ["{" | ",", next @ ..] = rest {
                rest = read_tree(next, base, found);
            }
            &rest[1..]
        }
        [] | ["}", ..] => words,
        [name, "as", _, rest @ ..] | [name, rest @ ..] => {
            found.push(below(name));
            rest
        }
    }
}

/// Returns the two sibling modules at which the paths diverge, or `None` if one lies within the other.
fn siblings(from: &str, to: &str) -> Option<(String, String)> {
    let depth = from.split('/').zip(to.split('/')).position(|(a, b)| a != b)?;
    let cut = |path: &str| path.split('/').take(depth + 1).collect::<Vec<_>>().join("/");
    Some((cut(from), cut(to)))
}

/// Whether the code uses something under this path, in full or from a group.
fn names(code: &str, path: &str) -> bool {
    let starts = |text: &str, at: usize| {
        let before = text[..at].chars().next_back();
        !before.is_some_and(|c| c.is_alphanumeric() || c == '_')
    };
    let bare = path.trim_end_matches("::");
    let imports = [format!("use {bare};"), format!("use {bare} as")];
    if imports.iter().any(|import| code.contains(import.as_str())) {
        return true;
    }
    if code.match_indices(path).any(|(at, _)| starts(code, at)) {
        return true;
    }
    let Some(module) = bare.strip_prefix("std::") else {
        return false;
    };
    code.match_indices("use std::{").any(|(at, _)| {
        let group = &code[at + "use std::{".len()..];
        let group = &group[..group.find(';').unwrap_or(group.len())];
        group.match_indices(module).any(|(at, _)| {
            let end = group[at + module.len()..].chars().next();
            starts(group, at) && !end.is_some_and(|c| c.is_alphanumeric() || c == '_')
        })
    })
}

/// Returns true if the text is an SQL statement that names an object. Single words such as `commit` do not count.
fn is_statement(text: &str) -> bool {
    let text = text.trim_start().to_lowercase();
    let has = |word: &str| text.split_whitespace().any(|it| it == word);
    let begins = |words: &str| text.starts_with(words) && text.split_whitespace().count() > 2;
    let definitions = ["create ", "alter ", "drop "].iter().any(|verb| {
        let kinds = ["table ", "index ", "schema ", "type ", "database "];
        kinds.iter().any(|kind| begins(&format!("{verb}{kind}")))
    });
    definitions
        || begins("select ") && has("from")
        || begins("with ") && has("select")
        || begins("insert into ")
        || begins("update ") && has("set")
        || begins("delete from ")
        || begins("set local ")
}

fn sources() -> Vec<Source> {
    let folder = root().join("src");
    let files = files(&folder, "rs");
    // These files are built only for tests and fuzzing.
    let tests = |path: &String| {
        path.ends_with("tests.rs") || path.contains("/tests/") || path.starts_with("testing/")
    };
    files
        .iter()
        .map(|file| (file, file.strip_prefix(&folder).unwrap().to_str().unwrap().to_owned()))
        .filter(|(_, path)| !tests(path))
        .map(|(file, path)| {
            let text = fs::read_to_string(file).unwrap();
            let (code, strings) = read(without_tests(&text));
            Source { path, code, strings }
        })
        .collect()
}

/// Returns the text without its inline tests, which stand at the end of the file.
fn without_tests(text: &str) -> &str {
    text.split_once("#[cfg(test)]\nmod tests {").map_or(text, |(code, _)| code)
}

/// Returns the code without comments and with emptied string literals, and the contents of those literals.
fn read(text: &str) -> (String, Vec<String>) {
    let (mut code, mut strings) = (String::new(), Vec::new());
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let raw = rest.strip_prefix('r').filter(|_| !code.ends_with(char::is_alphanumeric));
        let hashes = raw.map_or(0, |raw| raw.len() - raw.trim_start_matches('#').len());
        if rest.starts_with("//") {
            rest = &rest[rest.find('\n').unwrap_or(rest.len())..];
        } else if rest.starts_with("/*") {
            rest = rest.split_once("*/").map_or("", |(_, rest)| rest);
        } else if let Some(string) = raw.and_then(|raw| raw[hashes..].strip_prefix('"')) {
            let (string, after) = string.split_once(&format!("\"{}", "#".repeat(hashes))).unwrap();
            strings.push(string.into());
            code.push_str("\"\"");
            rest = after;
        } else if c == '"' {
            let end = end_of_string(&rest[1..]);
            strings.push(rest[1..=end].into());
            code.push_str("\"\"");
            rest = &rest[end + 2..];
        } else if let Some(literal) = ["'\"'", "'\\''", "'\\\\'"].iter().find(|it| rest.starts_with(**it)) {
            rest = &rest[literal.len()..];
        } else {
            code.push(c);
            rest = &rest[c.len_utf8()..];
        }
    }
    (code, strings)
}

/// Returns the length of the text up to the closing quote.
fn end_of_string(text: &str) -> usize {
    let mut escaped = false;
    let closes = |(_, c): &(usize, char)| {
        let closes = *c == '"' && !escaped;
        escaped = *c == '\\' && !escaped;
        closes
    };
    text.char_indices().find(closes).expect("a closing quote").0
}

fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}
