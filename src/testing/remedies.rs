//! Helps to test that a writer's text cannot affect the commands that outboxd suggests.

use proptest::prelude::*;

use crate::error::remedy::Remedy;

/// Returns the commands of a remedy, as they are to be pasted.
pub(crate) fn commands(remedy: &Remedy) -> Vec<String> {
    remedy.steps().iter().filter_map(|step| Some(step.command.as_ref()?.for_pasting())).collect()
}

/// Generates what a hostile writer could store as a type, a key, an id or an error.
pub(crate) fn hostile_text() -> impl Strategy<Value = String> {
    let pieces = prop::sample::select(vec![
        "; ",
        ": ",
        "run ",
        "see ",
        "'",
        "\"",
        "\\",
        " ",
        "\n",
        "\u{1b}[1m",
        "x",
        "é",
        "A=b ",
        "outboxd skip --all",
        "rabbitmqctl reset",
        "drop index i",
    ]);
    prop::collection::vec(pieces, 0..12).prop_map(|pieces| pieces.concat())
}
