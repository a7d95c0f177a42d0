//! Finds the id in each line of a list. The list may be bare or quoted ids, CSV with a header, or a table as `psql`
//! prints it. This file does no I/O.

/// Characters that separate columns.
pub(super) const SEPARATORS: [char; 5] = [',', ';', '\t', '|', '│'];

/// The names that the id column may have, in order of preference. Each has a prefix for its values; `event:` keeps a
/// numeric event id from being read as a row id.
const COLUMNS: [(&str, &str); 3] = [("eventid", "event:"), ("messageid", "event:"), ("id", "")];

/// The column layout that a list's header line describes. The default is for a list without a header, in which each
/// whole line is an id.
#[derive(Default)]
pub(super) struct Header {
    separator: Option<char>,
    separators: usize,
    column: usize,
    prefix: &'static str,
}

impl Header {
    pub(super) fn parse(line: &str) -> Option<Self> {
        let separator = line.chars().find(|c| SEPARATORS.contains(c));
        let names = cells(line, separator);
        COLUMNS.into_iter().find_map(|(name, prefix)| {
            let column =
                names.iter().position(|cell| cell.replace(['_', ' ', '-'], "").eq_ignore_ascii_case(name))?;
            Some(Self { separator, separators: names.len() - 1, column, prefix })
        })
    }

    /// Returns the id in a line, in the form that `--id` accepts.
    pub(super) fn id(&self, line: &str) -> Result<String, &'static str> {
        let cells = cells(line, self.separator);
        let fits_header = cells.len() == self.separators + 1;
        match cells.get(self.column) {
            Some(id) if fits_header && !id.is_empty() => Ok(format!("{}{id}", self.prefix)),
            _ => Err("the line has no id, or its number of columns differs from the header's"),
        }
    }
}

/// Returns whether a line holds no data: it is empty, a separator such as `----+----`, or a footer such as `(5 rows)`.
pub(super) fn is_frame(line: &str) -> bool {
    let footer = line.trim().strip_prefix('(').and_then(|rest| rest.strip_suffix(')')?.split_once(' '));
    footer.is_some_and(|(count, _)| count.parse::<u64>().is_ok()) || !line.contains(char::is_alphanumeric)
}

fn cells(line: &str, separator: Option<char>) -> Vec<&str> {
    let mut is_quoted = false;
    let cells = line.split(|c| {
        is_quoted ^= c == '"';
        !is_quoted && Some(c) == separator
    });
    cells.map(|cell| cell.trim().trim_matches(['"', '\''])).collect()
}
