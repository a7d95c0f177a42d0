//! Turns each `sql/TOPIC.sql` into a module with a constant for each statement, and puts the constants for all parts into
//! the module `parts`. `src/outbox/sql/mod.rs` describes the format. A statement that uses an undeclared parameter, or
//! declares an unused one, fails the build.

#![allow(clippy::print_stdout)]

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=sql");
    let mut files = fs::read_dir("sql")?.map(|it| it.map(|it| it.path())).collect::<Result<Vec<_>, _>>()?;
    files.retain(|it| it.extension().is_some_and(|it| it == "sql"));
    files.sort();
    let (mut code, mut parts, mut statements) = (String::new(), BTreeMap::new(), Vec::new());
    for file in files {
        let topic = file.file_stem().unwrap_or_default().to_string_lossy();
        let text = fs::read_to_string(&file)?;
        let lines: Vec<&str> = text.lines().collect();
        code += &format!("pub(crate) mod {topic} {{\n");
        for section in lines.chunk_by(|_, next| heading(next).is_none()) {
            let [first, rest @ ..] = section else { continue };
            let Some((kind, name)) = heading(first) else { continue };
            let sql = compile(rest).map_err(|why| format!("{}, {name}: {why}", file.display()))?;
            if kind == "name" {
                let statement = constructor(&format!("{topic}::{name}"), &sql);
                code += &constant(name, &statement);
                statements.push(statement);
            } else if parts.insert(name.to_owned(), constructor(name, &sql)).is_some() {
                return Err(format!("{}: there is another part named {name}", file.display()).into());
            }
        }
        code += "}\n";
    }

    // A part's constant holds only its placeholder, so that a choice or a fact can stand for the part there too.
    let placeholder = |name: &String| constant(name, &constructor(name, &format!("{{{name} {{column}}}}")));
    let constants: String = parts.keys().map(placeholder).collect();
    code += &format!("#[allow(dead_code)]\npub(crate) mod parts {{\n{constants}}}\n");
    let parts = Vec::from_iter(parts.into_values()).join(", ");
    code +=
        &format!("/// The text of each part, sorted by name.\nstatic PARTS: &[Statement] = &[{parts}];\n");

    let out = env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?;
    let out = Path::new(&out);
    fs::write(out.join("topics.rs"), code)?;
    // The tests prepare and plan each statement of this list. It names no constant, so an unused one is still reported.
    Ok(fs::write(out.join("statements.rs"), format!("&[{}]", statements.join(", ")))?)
}

fn constructor(name: &str, sql: &str) -> String {
    format!("crate::outbox::sql::Statement::new({name:?}, {sql:?})")
}

fn constant(name: &str, constructor: &str) -> String {
    format!("    pub(crate) const {}: super::Statement = {constructor};\n", name.to_uppercase())
}

fn heading(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("-- ")?.split_once(": ").filter(|(kind, _)| ["name", "part"].contains(kind))
}

/// Removes a section's comments, and replaces each `$name` with the parameter's name and type between two NUL
/// characters. SQL text cannot contain a NUL, so no text that is filled in later can be mistaken for a parameter.
fn compile(lines: &[&str]) -> Result<String, String> {
    if !lines.first().is_some_and(|it| it.starts_with("-- ")) {
        return Err("the section needs a header comment that says what it does".into());
    }
    let declared: BTreeMap<&str, &str> =
        lines.iter().filter_map(|it| it.strip_prefix("-- $")?.split(':').next()?.split_once(' ')).collect();
    let body: Vec<&str> = lines.iter().copied().filter(|it| !it.trim_start().starts_with("--")).collect();
    let body = body.join("\n");
    let (mut sql, mut rest, mut unused) = (String::new(), body.trim(), declared.clone());
    while let Some((before, after)) = rest.split_once('$') {
        rest = after.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        let name = after.strip_suffix(rest).unwrap_or_default();
        sql += before;
        match declared.get(name) {
            Some(kind) => sql += &format!("\0{name} {kind}\0"),
            // This `$` is not a parameter. It ends a regular expression, or belongs to a dollar quote or to `%1$s` in
            // format().
            None if name.is_empty() || rest.starts_with('$') || before.ends_with(char::is_numeric) => {
                sql += &format!("${name}")
            }
            None => return Err(format!("declare ${name} in the header: -- ${name} TYPE")),
        }
        unused.remove(name);
    }
    match unused.keys().next() {
        Some(name) => Err(format!("${name} is declared and not used")),
        None => Ok(sql + rest),
    }
}
