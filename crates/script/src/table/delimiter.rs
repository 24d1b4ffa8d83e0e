//! Determines the field delimiter of a table, from a `sep=` line or by detection.
//!
//! Detection picks the delimiter that splits the most rows into the same number of fields, which
//! must be at least two. A decimal comma is therefore not mistaken for the delimiter in a file that
//! uses semicolons.

use csv_core::{ReadFieldResult, ReaderBuilder};

/// The candidate delimiters. On a tie the earlier candidate wins, because tabs and semicolons are
/// rare in column names.
const CANDIDATES: [u8; 3] = [b'\t', b';', b','];

/// Number of rows that detection examines.
const SAMPLE_ROWS: usize = 100;

/// Parses a first line such as Excel's `sep=;`. Returns the delimiter and the length of the line.
pub(super) fn parse_sep_line(text: &str) -> Option<(u8, usize)> {
    let line = text.split(['\r', '\n']).next()?;
    let rest = line.strip_prefix('"').unwrap_or(line);
    let (name, rest) = rest.split_at_checked("sep=".len())?;
    let mut rest = rest.strip_suffix('"').unwrap_or(rest).bytes();
    let delimiter = rest.next().filter(u8::is_ascii)?;
    let is_alone = name.eq_ignore_ascii_case("sep=") && rest.next().is_none();
    (is_alone && delimiter != b'"').then_some((delimiter, line.len()))
}

/// Detects the delimiter. `whole` is set if `text` is the entire file.
pub(super) fn find(text: &str, whole: bool) -> u8 {
    let mut best = (0.0, b',');
    for delimiter in CANDIDATES {
        let consistency = consistency(&widths(text, whole, delimiter));
        if consistency > best.0 {
            best = (consistency, delimiter);
        }
    }
    best.1
}

/// Returns the fraction of rows that have the most common number of fields.
fn consistency(widths: &[usize]) -> f64 {
    let like = |width: &usize| widths.iter().filter(|other| *other == width).count();
    let most = widths.iter().filter(|width| **width > 1).map(like).max();
    most.unwrap_or(0) as f64 / widths.len().max(1) as f64
}

fn widths(text: &str, whole: bool, delimiter: u8) -> Vec<usize> {
    let mut parser = ReaderBuilder::new().delimiter(delimiter).build();
    let (mut rest, mut field) = (text.as_bytes(), [0; 1024]);
    let (mut widths, mut width) = (Vec::new(), 0);
    while widths.len() < SAMPLE_ROWS {
        let (result, read, _) = parser.read_field(rest, &mut field);
        rest = &rest[read..];
        match result {
            ReadFieldResult::Field { record_end } => {
                width += 1;
                if record_end {
                    widths.push(std::mem::take(&mut width));
                }
            }
            ReadFieldResult::OutputFull => {}
            // The parser treats empty input as the end of the file.
            ReadFieldResult::InputEmpty if whole => {}
            ReadFieldResult::InputEmpty | ReadFieldResult::End => break,
        }
    }
    widths
}
