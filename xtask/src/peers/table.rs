//! The Markdown table with the medians and ranges of all rounds.

use super::helper::Slice;
use super::subjects::Subject;
use crate::task::TaskResult;
use std::fmt::Write;

pub(super) struct Rates {
    /// The rates, indexed by row, column and round.
    cells: Vec<Vec<Vec<f64>>>,
    /// Number of rejected operations in each column.
    rejected: Vec<u32>,
    pub(super) raw: Vec<f64>,
}

impl Rates {
    pub(super) fn new(rows: usize, columns: usize) -> Self {
        Self {
            cells: vec![vec![Vec::new(); columns]; rows],
            rejected: vec![0; columns],
            raw: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, row: usize, column: usize, slice: Slice) {
        self.cells[row][column].push(slice.per_second());
        self.rejected[column] += slice.rejected;
    }

    pub(super) fn markdown(&self, titles: &[&str], subjects: &[Subject]) -> TaskResult<String> {
        let names: Vec<&str> = subjects.iter().map(|subject| &*subject.name).collect();
        let mut out = row("per second", names.iter().map(|name| (*name).to_owned()));
        out += &row("---", names.iter().map(|_| "---:".to_owned()));
        for (title, cells) in titles.iter().zip(&self.cells) {
            out += &row(title, cells.iter().map(|rates| format_rates(rates)));
        }
        let memory: Vec<String> = subjects
            .iter()
            .map(Subject::memory)
            .collect::<TaskResult<_>>()?;
        out += &row("memory of a node afterwards, MiB", memory.into_iter());
        out += &row(
            "survives the power loss of",
            subjects.iter().map(|subject| subject.survives().to_owned()),
        );
        let _infallible = writeln!(
            out,
            "\nRaw write and sync of 200 bytes: {} per second.",
            format_rates(&self.raw)
        );
        for (name, rejected) in names
            .iter()
            .zip(&self.rejected)
            .filter(|(_, rejected)| **rejected > 0)
        {
            let _infallible = writeln!(
                out,
                "\n{name} rejected {rejected} operations, which are not counted."
            );
        }
        Ok(out)
    }
}

pub(super) fn row(title: &str, cells: impl Iterator<Item = String>) -> String {
    let cells: Vec<String> = cells.collect();
    format!("| {title} | {} |\n", cells.join(" | "))
}

pub(super) fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let high = *sorted.get(sorted.len() / 2)?;
    Some(f64::midpoint(sorted[(sorted.len() - 1) / 2], high))
}

/// Formats the median, followed by the range.
pub(super) fn format_rates(values: &[f64]) -> String {
    let median = median(values).map(number).unwrap_or_default();
    if values.len() < 2 {
        return median;
    }
    let least = values.iter().copied().fold(f64::INFINITY, f64::min);
    let most = values.iter().copied().fold(0.0, f64::max);
    format!("{median} ({} to {})", number(least), number(most))
}

/// Formats a number with three significant digits and thousands separators.
fn number(value: f64) -> String {
    let unit = 10_f64.powf((value.max(1.0).log10().floor() - 2.0).max(0.0));
    let digits = format!("{:.0}", (value / unit).round() * unit);
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at) % 3 == 0 {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_formatted_as_median_and_range() {
        assert_eq!(
            format_rates(&[300.0, 100.0, 25_449.0]),
            "300 (100 to 25,400)"
        );
        assert_eq!(format_rates(&[100.0, 200.0]), "150 (100 to 200)");
        assert_eq!(format_rates(&[1_234_567.0]), "1,230,000");
        assert_eq!(format_rates(&[]), "");
        assert_eq!([0.0, 7.4, 999.6].map(number), ["0", "7", "1,000"]);
    }
}
