//! Determines the field delimiter of a table, from a `sep=` line or from the first rows.
//!
//! The delimiter is the only candidate that splits the first row. If several do so outside quotes,
//! it is the only one of them that gives all rows the same number of fields, so a decimal comma
//! isn't mistaken for the delimiter. Anything else is ambiguous.

use super::dialect::Dialect;
use crate::ScriptError;

/// The delimiters that need no option. The first one applies to a file with a single column.
pub(super) const CANDIDATES: [char; 4] = [',', ';', '\t', '|'];

/// Number of rows that are examined.
const SAMPLE_ROWS: usize = 100;

/// Parses a first line such as Excel's `sep=;`, and returns its delimiter.
pub(super) fn parse_sep_line(text: &str) -> Option<char> {
    let line = text.split(['\r', '\n']).next()?;
    let rest = line.strip_prefix('"').unwrap_or(line);
    let (name, rest) = rest.split_at_checked("sep=".len())?;
    let delimiter: char = rest.strip_suffix('"').unwrap_or(rest).parse().ok()?;
    (name.eq_ignore_ascii_case("sep=") && delimiter != '"').then_some(delimiter)
}

/// The shape of the first rows under one delimiter.
struct Shape {
    delimiter: char,
    /// Number of fields in each row that isn't empty.
    widths: Vec<usize>,
}

impl Shape {
    fn splits_first_row(&self) -> bool {
        self.widths.first().is_some_and(|width| *width > 1)
    }

    fn splits_most_later_rows(&self) -> bool {
        let later = self.widths.get(1..).unwrap_or_default();
        2 * later.iter().filter(|width| **width > 1).count() > later.len()
    }

    fn is_rectangular(&self) -> bool {
        self.widths.iter().all(|width| *width == self.widths[0])
    }
}

/// Returns whether the first line has a delimiter that isn't between a pair of quotes.
fn is_outside_quotes(text: &str, delimiter: char) -> bool {
    let mut lines = text.split(['\r', '\n']);
    let line = lines.find(|line| !line.is_empty()).unwrap_or_default();
    line.split('"')
        .step_by(2)
        .any(|part| part.contains(delimiter))
}

/// Finds the delimiter of a table that begins with `text`. `is_last` is set if the file ends there.
pub(super) fn find(text: &str, is_last: bool, has_quotes: bool) -> Result<char, ScriptError> {
    let shapes = CANDIDATES.map(|delimiter| {
        let dialect = Dialect {
            delimiter,
            has_quotes,
        };
        let rows = dialect.records(text, is_last);
        let rows = rows.filter(|fields| fields.len() > 1 || !fields[0].trim().is_empty());
        let widths = rows.take(SAMPLE_ROWS).map(|fields| fields.len()).collect();
        Shape { delimiter, widths }
    });
    let ambiguous = |one: &Shape, other: &Shape| ScriptError::AmbiguousDelimiter {
        candidates: [one.delimiter, other.delimiter],
    };
    let mut splitting = Vec::from_iter(shapes.iter().filter(|shape| shape.splits_first_row()));
    let is_unquoted = |shape: &&Shape| is_outside_quotes(text, shape.delimiter);
    if has_quotes && splitting.iter().any(is_unquoted) {
        splitting.retain(is_unquoted);
    }
    let rectangular = Vec::from_iter(splitting.iter().copied().filter(|it| it.is_rectangular()));
    let found = match (&splitting[..], &rectangular[..]) {
        ([], _) => &shapes[0],
        ([only], _) | (_, [only]) => *only,
        (_, [one, other, ..]) | ([one, other, ..], []) => return Err(ambiguous(one, other)),
    };
    // If another delimiter suits the later rows better, the first row may be a title.
    match shapes.iter().find(|shape| shape.splits_most_later_rows()) {
        Some(other) if !found.splits_most_later_rows() => Err(ambiguous(found, other)),
        _ => Ok(found.delimiter),
    }
}
