//! Reads from the headers in `sql/` which indexes a statement or a part is meant to use.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::LazyLock;

pub const PRIMARY_KEY: &str = "primary key";

/// The words by which a header names an index, and the index's name in a `Scan`.
const PHRASES: [(&str, &str); 12] = [
    ("primary key", PRIMARY_KEY),
    ("on event_id", "event_id"),
    ("the ids of unfinished rows", "unfinished"),
    ("of FAILED and DEAD rows", "refused"),
    ("on key and id", "keys"),
    ("the index of `candidates`", "held"),
    ("index of such events", "held"),
    ("by due time", "due"),
    ("on expired_at", "expiring"),
    ("index of expired events", "expired"),
    ("on published_at", "published_at"),
    ("of secret events", "secret"),
];

/// The sentences between "Index:" and "Locks:", by `topic::statement` or by the name of a part.
static INDEX_SENTENCES: LazyLock<BTreeMap<String, String>> = LazyLock::new(|| {
    let mut all = BTreeMap::new();
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/sql")).unwrap() {
        let path = file.unwrap().path();
        if path.is_file() {
            let topic = path.file_stem().unwrap().to_str().unwrap();
            all.extend(index_sentences(topic, &fs::read_to_string(&path).unwrap()));
        }
    }
    all
});

pub fn indexes_of(section: &str) -> BTreeSet<&'static str> {
    let sentences = INDEX_SENTENCES.get(section).map_or("", String::as_str);
    PHRASES.iter().filter(|(phrase, _)| sentences.contains(phrase)).map(|(_, index)| *index).collect()
}

fn index_sentences(topic: &str, file: &str) -> Vec<(String, String)> {
    let sections = file.replace("\n-- name: ", &format!("\0{topic}::")).replace("\n-- part: ", "\0");
    let of_section = |section: &str| {
        let (name, rest) = section.split_once('\n')?;
        let header = Vec::from_iter(rest.lines().map_while(|line| line.strip_prefix("-- "))).join(" ");
        let sentences = header.split_once("Index: ")?.1.split("Locks:").next()?;
        Some((name.to_owned(), sentences.to_owned()))
    };
    sections.split('\0').skip(1).filter_map(of_section).collect()
}
