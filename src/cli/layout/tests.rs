//! Tables of cases for the layout. `tests/it/commands/terminal.rs` runs the commands on a real terminal.

use std::ffi::OsStr;

use proptest::prelude::*;

use super::*;
use crate::error::remedy::{Command, ShellCommand};
use crate::testing::remedies::hostile_text;
use crate::text::shell_word;

const TERMINAL: Terminal = Terminal { columns: 50, has_colour: true };

/// Returns what a terminal shows, with a tag in place of each escape sequence.
fn shown(lines: impl Into<Vec<Line>>) -> String {
    let tags = [
        ("\x1b[1m\x1b[31m", "<red>"),
        ("\x1b[33m", "<yellow>"),
        ("\x1b[32m", "<green>"),
        ("\x1b[1m", "<bold>"),
        ("\x1b[0m", "</>"),
    ];
    tags.iter().fold(render(lines.into(), Some(TERMINAL)), |text, (escape, tag)| text.replace(escape, tag))
}

fn piped(lines: impl Into<Vec<Line>>) -> String {
    render(lines.into(), None)
}

#[test]
fn only_a_terminal_that_is_wide_enough_and_not_dumb_gets_a_layout() {
    for (columns, variable, has_colour) in [
        (80, ("TERM", "xterm"), Some(true)),
        (50, ("OTHER", ""), Some(true)),
        (80, ("NO_COLOR", "1"), Some(false)),
        (80, ("NO_COLOR", ""), Some(true)),
        (80, ("CLICOLOR", "0"), Some(false)),
        (80, ("CLICOLOR", "1"), Some(true)),
        (80, ("CLICOLOR", ""), Some(true)),
        (80, ("TERM", "dumb"), None),
        (49, ("TERM", "xterm"), None),
        (0, ("TERM", "xterm"), None),
    ] {
        let terminal = Terminal::new(columns, |name| (name == variable.0).then_some(OsStr::new(variable.1)));
        assert_eq!(terminal.map(|terminal| terminal.has_colour), has_colour, "{columns} {variable:?}");
    }
}

#[test]
fn text_wraps_between_words_with_a_hanging_indent() {
    let fifty = "the first row of this text has just fifty columns.";
    let long_word = "x".repeat(60);
    let id = "y".repeat(45);
    let labelled = || Line::default().label(Tone::Plain, "error", 9);
    for (line, expected) in [
        (Line::new(fifty), format!("{fifty}\n")),
        (Line::new(format!("{fifty} More")), format!("{fifty}\n  More\n")),
        (
            Line::new(format!("  {fifty}")),
            "  the first row of this text has just fifty\n    columns.\n".into(),
        ),
        (
            labelled().text(fifty),
            "error     the first row of this text has just\n          fifty columns.\n".into(),
        ),
        (Line::new(format!("a {long_word} b")), format!("a\n  {long_word}\n  b\n")),
        (labelled().text(&id), format!("error\n     {id}\n")),
        (Line::new(["注文"; 11].join(" ")), format!("{}\n  注文\n", ["注文"; 10].join(" "))),
        (Line::new("two  spaces  "), "two  spaces\n".into()),
        (Line::default(), "\n".into()),
    ] {
        assert_eq!(shown([line]), expected);
    }
}

#[test]
fn a_line_that_is_too_long_breaks_first_at_its_preferred_place() {
    let line = |cause: &str| Line::new("  3 DEAD order.paid:").preferred_break().text(cause);
    assert_eq!(shown([line("no queue")]), "  3 DEAD order.paid: no queue\n");
    let long = line("no queue is bound to the exchange");
    assert_eq!(piped([long.clone()]), "  3 DEAD order.paid: no queue is bound to the exchange\n");
    assert_eq!(shown([long]), "  3 DEAD order.paid:\n    no queue is bound to the exchange\n");
}

#[test]
fn a_command_is_bold_and_whole_on_a_row_of_its_own() {
    let retry = "outboxd retry --status dead --type order.paid --config shop.toml";
    let remedy = Remedy::step("see:", ShellCommand::new("outboxd list"))
        .then_step("fix the cause, which may take some time, then run:", ShellCommand::new(retry))
        .then("wait");
    for (line, in_pipe, in_terminal) in [
        (
            Line::new("3 are dead").remedy(&remedy),
            format!("3 are dead: {remedy}\n"),
            format!(
                "3 are dead
  -> see:
       <bold>outboxd list</>
     fix the cause, which may take some time, then
     run:
       <bold>{retry}</>
     wait
"
            ),
        ),
        (
            Line::new("no privilege")
                .remedy(&Command::Sql("grant select on t to r".into()).into())
                .text(" (since noon)"),
            "no privilege: grant select on t to r (since noon)\n".into(),
            "no privilege (since noon)\n  -> run:\n       <bold>grant select on t to r;</>\n".into(),
        ),
        (
            Line::new("it is DEAD")
                .advice(&Remedy::step("; see:", ShellCommand::new("outboxd show").value(7))),
            "it is DEAD; see: outboxd show 7\n".into(),
            "it is DEAD; see:\n  <bold>outboxd show 7</>\n".into(),
        ),
        (
            Line::new("  ").advice(&Remedy::step("", ShellCommand::new(retry))),
            format!("  {retry}\n"),
            format!("    <bold>{retry}</>\n"),
        ),
    ] {
        assert_eq!(piped([line.clone()]), in_pipe);
        assert_eq!(shown([line]), in_terminal);
    }
}

#[test]
fn a_terminal_gets_the_problems_last_and_a_pipe_keeps_their_places() {
    let lines = [
        Line::default().toned(Tone::Bad, "error").severity(Severity::Error),
        Line::new("late").headed(Tone::Bad, "alert:").severity(Severity::Alert),
        Line::default().toned(Tone::Good, "ok"),
        Line::default().toned(Tone::Warning, "warning").severity(Severity::Warning),
        Line::heading("routes"),
    ];
    assert_eq!(piped(lines.clone()), "error\nlate\nok\nwarning\n\nroutes\n");
    assert_eq!(
        shown(lines),
        "<green>ok</>\n\n<bold>routes</>\n\n<yellow>warning</>\n\n<red>alert:</> late\n\n<red>error</>\n"
    );
}

#[test]
fn without_colours_trouble_is_still_bold() {
    let line = Line::default().toned(Tone::Good, "ok ").toned(Tone::Bad, "DEAD");
    assert_eq!(
        render(vec![line], Some(Terminal { has_colour: false, ..TERMINAL })),
        "ok \x1b[1mDEAD\x1b[0m\n"
    );
}

/// Returns a table's lines for rows of id, key and last error.
fn table(rows: &[[&str; 3]], terminal: Option<Terminal>) -> Vec<Line> {
    let rows: Vec<_> = rows.iter().map(|row| row.map(Cell::new).into()).collect();
    let table = Table::new(&["ID", "KEY", "LAST ERROR"], &rows, terminal);
    [vec![table.head()], table.body(&rows)].concat()
}

#[test]
fn a_table_moves_only_the_columns_that_do_not_fit() {
    let error = "no queue is bound to the exchange for this routing key";
    let key = "k".repeat(47);
    let just_fits = "e".repeat(41);
    for (rows, expected) in [
        (vec![["1", "a", &just_fits]], format!("ID  KEY  LAST ERROR\n1   a    {just_fits}\n")),
        (
            vec![
                ["1", "a", error],
                ["2", "b", error],
                ["3", "c", "-"],
                ["4", "d", "nack"],
                ["5", "e", error],
            ],
            "ID  KEY
1   a
2   b
    LAST ERROR (2 events): no queue is bound to
    the exchange for this routing key
3   c
4   d
    LAST ERROR: nack
5   e
    LAST ERROR: shown above, for ID 2
"
            .into(),
        ),
        (
            vec![["1", &key, "nack"], ["2", "-", "-"]],
            format!("ID  LAST ERROR\n1   nack\n    KEY:\n   {key}\n2   -\n"),
        ),
    ] {
        let shown = shown(table(&rows, Some(TERMINAL)));
        assert_eq!(shown.replace("<bold>", "").replace("</>", ""), expected);
    }
}

#[test]
fn a_terminals_columns_are_aligned_by_the_width_of_each_character() {
    for (key, width) in [("注文", 4), ("ที่นี่", 2), ("कुंजी", 3), ("cafe\u{301}", 4), ("ｶﾞｽ", 3), ("✓", 1)]
    {
        let shown = shown(table(&[["1", "order", "a"], ["2", key, "b"]], Some(TERMINAL)));
        let padding = " ".repeat("order".len() - width);
        assert!(shown.ends_with(&format!("1   order  a\n2   {key}{padding}  b\n")), "{shown}");
    }
}

#[test]
fn a_pipe_gets_every_column_aligned_by_characters() {
    let error = "e".repeat(200);
    let rows = [["1", "注文", &error], ["22", "a\nb", ""]];
    assert_eq!(piped(table(&rows, None)), format!("ID  KEY   LAST ERROR\n1   注文    {error}\n22  a\\nb\n"));
}

#[test]
fn the_rows_of_a_pipe_keep_no_tones_in_memory() {
    assert!(table(&[["1", "order-7", "nack"]], None).iter().all(|line| line.text.is_empty()));
}

proptest! {
    #[test]
    fn no_text_of_a_writer_is_shown_as_a_command_or_controls_the_terminal(
        [event_type, key, id, error] in prop::array::uniform4(hostile_text()),
    ) {
        let command = format!("outboxd show {}", shell_word(&id));
        let show = ShellCommand::new("outboxd show").value(&id);
        let remedy = Remedy::step(format!("declare the queue {event_type}; see:"), show);
        let line = Line::new(format!("{key}: {error}")).remedy(&remedy);

        let shown = shown([line]);
        let bold: Vec<_> = shown.lines().filter(|row| row.contains("<bold>")).map(str::trim_start).collect();
        prop_assert_eq!(bold, [format!("<bold>{}</>", one_line(&command))]);
        let has_escape = shown.contains('\x1b');
        prop_assert!(!has_escape);
    }

    #[test]
    fn wrapping_loses_no_word_and_leaves_only_single_words_too_long(
        text in "[a-z ]{0,80}[a-z]{0,60}[a-z ]{0,80}",
        hanging_indent in 0..30_usize,
    ) {
        let shown = shown([Line { hanging_indent: Some(hanging_indent), ..Line::new(&text) }]);
        prop_assert!(shown.split_whitespace().eq(text.split_whitespace()));
        prop_assert!(shown.lines().all(|row| row.len() <= 50 || row.split_whitespace().count() == 1));
    }
}
