//! Measures, wraps and colours text for a terminal. This file does no I/O.

use std::ffi::OsStr;

use anstyle::{AnsiColor, Style};
use unicode_width::UnicodeWidthChar;

use crate::outbox::Status;
use crate::text::one_line;

/// A narrower terminal gets no layout. Some CI services report a width of 0 or 40 for a terminal that is only a log.
const COLUMNS_MIN: usize = 50;

/// A terminal that a person reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Terminal {
    pub(super) columns: usize,
    pub(super) has_colour: bool,
}

/// The way in which a word stands out. The colours are the three of a terminal's palette that are readable on both a
/// light and a dark background.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Bold,
    Good,
    Warning,
    Bad,
}

/// A text with a tone for each character. It has no control characters.
pub(super) type Styled = Vec<(char, Tone)>;

impl Terminal {
    /// Returns `None` if the terminal is too narrow or is dumb, and so gets no layout. `variable` returns the value of
    /// an environment variable.
    pub(crate) fn new<'a>(columns: usize, variable: impl Fn(&str) -> Option<&'a OsStr>) -> Option<Self> {
        let is_dumb = variable("TERM").is_some_and(|name| name == "dumb");
        let has_colour = variable("NO_COLOR").is_none_or(OsStr::is_empty)
            && variable("CLICOLOR").is_none_or(|value| value != "0");
        (columns >= COLUMNS_MIN && !is_dumb).then_some(Self { columns, has_colour })
    }

    /// Returns a row with the escape sequences for its tones.
    pub(super) fn paint(self, row: &[(char, Tone)]) -> String {
        let mut painted = String::new();
        for run in row.chunk_by(|(_, one), (_, next)| one == next) {
            let style = run.first().map_or(Style::new(), |(_, tone)| self.style(*tone));
            let text: String = run.iter().map(|(c, _)| c).collect();
            painted += &format!("{style}{text}{style:#}");
        }
        painted
    }

    fn style(self, tone: Tone) -> Style {
        let colour = |colour: AnsiColor| Style::new().fg_color(self.has_colour.then_some(colour.into()));
        match tone {
            Tone::Plain => Style::new(),
            Tone::Bold => Style::new().bold(),
            Tone::Good => colour(AnsiColor::Green),
            // Many terminals brighten a bold colour, and bright yellow cannot be read on a light background.
            Tone::Warning if self.has_colour => colour(AnsiColor::Yellow),
            Tone::Warning => Style::new().bold(),
            Tone::Bad => colour(AnsiColor::Red).bold(),
        }
    }
}

impl Tone {
    /// Returns the tone for an event's status. A status that outboxd does not know is trouble, because such an event is
    /// never sent.
    pub(crate) fn of_status(name: &str) -> Self {
        match Status::ALL.into_iter().find(|status| status.name() == name) {
            Some(Status::Dead) => Self::Bad,
            Some(Status::Failed) | None => Self::Warning,
            Some(_) => Self::Plain,
        }
    }
}

/// Returns `text` with this tone on each character. Control characters are escaped, so that the text cannot send
/// escape sequences of its own to the terminal.
pub(super) fn styled(tone: Tone, text: &str) -> Styled {
    one_line(text).chars().map(|c| (c, tone)).collect()
}

pub(super) fn spaces(count: usize) -> Styled {
    vec![(' ', Tone::Plain); count]
}

/// Returns the number of columns that a text takes.
pub(super) fn width(text: &[(char, Tone)]) -> usize {
    text.iter().map(|(c, _)| c.width().unwrap_or(0)).sum()
}

/// Breaks a text between its words into rows of at most `columns`. A word that is too long for a row stays whole.
pub(super) fn wrap(text: &[(char, Tone)], hanging_indent: usize, columns: usize) -> Vec<Styled> {
    let is_space = |(c, _): &(char, Tone)| *c == ' ';
    let mut rows = Vec::new();
    let mut row = Styled::new();
    // The text is split into pieces, each of which is one word together with the spaces before that word.
    for piece in text.chunk_by(|one, next| is_space(one) || !is_space(next)) {
        let (_, word) = piece.split_at(piece.iter().take_while(|c| is_space(c)).count());
        if word.is_empty() {
            break;
        }
        if row.is_empty() || width(&row) + width(piece) <= columns {
            row.extend(piece);
            continue;
        }
        rows.push(row);
        // If a long word fits on a row only with a smaller indent, that row gets the smaller indent.
        let indent = columns.checked_sub(width(word)).map_or(hanging_indent, |room| room.min(hanging_indent));
        row = spaces(indent);
        row.extend(word);
    }
    rows.push(row);
    rows
}
