//! Looks for rows that SQLite would accept, but probably not store as the user intends.

use super::ShellError;
use super::columns::{Mapping, simplify};
use sqlrep_lexer::quote;
use sqlrep_script::Row;

/// A header is looked for in this many lines, if the first row isn't one.
const TITLE_LINES_MAX: u64 = 20;

/// The occurrences of one kind of doubtful input.
#[derive(Default)]
struct Finding {
    count: u64,
    /// A description of the first occurrence.
    first: String,
}

impl Finding {
    fn add(&mut self, describe: impl FnOnce() -> String) {
        if self.count == 0 {
            self.first = describe();
        }
        self.count += 1;
    }
}

pub(super) struct Review<'a> {
    mapping: &'a Mapping,
    /// Whether the file may come from a locale in which a point separates thousands.
    has_semicolons: bool,
    short_rows: Finding,
    texts: Finding,
    ambiguous_numbers: Finding,
}

impl<'a> Review<'a> {
    pub(super) fn new(mapping: &'a Mapping, delimiter: char) -> Self {
        Self {
            mapping,
            has_semicolons: delimiter == ';',
            short_rows: Finding::default(),
            texts: Finding::default(),
            ambiguous_numbers: Finding::default(),
        }
    }

    /// Records what is doubtful about a row. Fails if the row is a header below a title.
    pub(super) fn check(&mut self, row: &Row) -> Result<(), ShellError> {
        let line = row.line;
        if self.mapping.may_have_title && line <= TITLE_LINES_MAX && self.is_header(row) {
            return Err(ShellError::Command(format!(
                "line {line} looks like the header; use --skip {} to skip the lines before it, or \
                 --no-header if it is data",
                line - 1
            )));
        }
        if row.missing > 0 {
            self.short_rows.add(|| format!("line {line}"));
        }
        for (name, index) in &self.mapping.numeric {
            let Some(field) = row.fields.get(*index) else {
                continue;
            };
            let describe = || format!("line {line}, column {}: '{field:.40}'", quote(name));
            if !is_number(field) {
                self.texts.add(describe);
            } else if self.has_semicolons && may_have_thousands(field) {
                self.ambiguous_numbers.add(describe);
            }
        }
        Ok(())
    }

    fn is_header(&self, row: &Row) -> bool {
        let columns = &self.mapping.columns;
        let names: Vec<String> = columns.iter().map(|(name, _)| simplify(name)).collect();
        let is_name = |field: &String| names.contains(&simplify(field));
        row.missing == 0 && row.fields.iter().all(is_name)
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let findings = [
            (
                &self.short_rows,
                "row(s) lack fields, which were imported as NULL",
            ),
            (
                &self.texts,
                "value(s) for numeric columns aren't numbers, and were imported as text",
            ),
            (
                &self.ambiguous_numbers,
                "number(s) were read with a decimal point, although it could separate thousands",
            ),
        ];
        let found = findings
            .into_iter()
            .filter(|(finding, _)| finding.count > 0);
        found.map(|(Finding { count, first }, what)| format!("{count} {what}; first in {first}"))
    }
}

/// Returns whether SQLite converts a text to a number. Unlike Rust, it doesn't parse `inf` or
/// `NaN`.
fn is_number(text: &str) -> bool {
    let text = text.trim_ascii();
    text.parse::<f64>().is_ok() && text.contains(|letter: char| letter.is_ascii_digit())
}

/// Returns whether a number has the form `1.300`.
fn may_have_thousands(number: &str) -> bool {
    let digits = number.trim_ascii().trim_start_matches(['-', '+']);
    digits.split_once('.').is_some_and(|(whole, fraction)| {
        (1..=3).contains(&whole.len()) && !whole.starts_with('0') && fraction.len() == 3
    })
}
