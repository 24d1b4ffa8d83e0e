//! Runs a nearest-neighbor search: in sqlite-vec if that can apply all filters, or else as a query.
//!
//! A replicated write never runs a search, so this module needs no version of the execution rules.

use super::vector_arguments::{Argument, Constant, Failure, OwnedArgument};
use super::vector_filters::{Filter, translate};
use super::vector_input::{Column, Kind, Schema, ValueType, Vector};
use super::vector_plan::{Operator, Term};
use rusqlite::{Connection, ffi};
use std::ffi::{CStr, CString, c_int};

/// The first byte of sqlite-vec's plan of a search. One step per argument follows.
pub(super) const SEARCH_PLAN: u8 = b'3';

/// sqlite-vec's limit for `k`.
pub(super) const K_MAX: usize = 4096;

/// The description of an argument. In a filter, the bytes are the kind of the column, its position
/// among those of its kind, the operator, and padding.
type Step = [u8; 4];

/// sqlite-vec's message if a filter fails. For a range, it looks for a text of exactly 12 bytes
/// among the longer texts, and doesn't find it.
const FILTER_FAILED: &CStr = c"Could not filter metadata fields";

/// sqlite-vec's cursor.
pub(super) trait Library {
    /// Calls `xFilter`.
    fn filter(&self, number: c_int, plan: &CStr, arguments: &[Argument]) -> Result<(), Failure>;

    /// Returns the message of the last failure.
    fn message(&self) -> Option<CString>;
}

pub(super) struct Condition<'a> {
    pub(super) column: &'a Column,
    pub(super) operator: Operator,
    pub(super) operand: Argument,
    pub(super) filter: Filter,
}

pub(super) struct Search<'a> {
    pub(super) sqlite: &'a Connection,
    pub(super) table: &'a Schema,
    pub(super) column_name: &'a str,
    pub(super) column: Vector,
    pub(super) vector: Argument,
    pub(super) k: i64,
    pub(super) conditions: Vec<Condition<'a>>,
}

/// A row that a query has found.
pub(super) struct Neighbor {
    pub(super) key: Constant,
    pub(super) distance: f32,
}

impl Search<'_> {
    /// Adds a filter.
    pub(super) fn add(&mut self, term: Term, operand: Argument) -> Result<(), Failure> {
        let column = self.table.columns.all.get(term.column);
        let column = column.ok_or(Failure::Library(ffi::SQLITE_MISUSE))?;
        let filter = match term.operator {
            Operator::In if self.supports_list(column.kind, operand)? => Filter::Unchanged,
            Operator::In => Filter::Unsupported,
            operator => operand.check(|value| translate(column.kind, operator, value))?,
        };
        self.conditions.push(Condition {
            column,
            operator: term.operator,
            operand,
            filter,
        });
        Ok(())
    }

    fn supports_list(&self, column: Kind, list: Argument) -> Result<bool, Failure> {
        let mut is_unchanged = true;
        list.for_each_in_list(|element| {
            let filter = element.check(|value| translate(column, Operator::Equal, value))?;
            is_unchanged &= matches!(filter, Filter::Unchanged);
            Ok(())
        })?;
        let is_same_list =
            |it: &Condition<'_>| it.column.kind == column && it.operator == Operator::In;
        match column {
            // A list can't be rewritten, because only SQLite can create one.
            Kind::Metadata(_, ValueType::Integer | ValueType::Text) => Ok(is_unchanged),
            // sqlite-vec reads only one list of keys, and finds nothing if a text key is missing.
            Kind::Key(ValueType::Integer) if !self.conditions.iter().any(is_same_list) => {
                self.supports_integer_keys(list)
            }
            _ => Ok(false),
        }
    }

    /// sqlite-vec casts each key to an integer, and truncates the difference of two keys to 32 bits
    /// when it sorts and searches the list.
    fn supports_integer_keys(&self, list: Argument) -> Result<bool, Failure> {
        let sql = format!(
            "SELECT ifnull((SELECT min(rowid) FROM {0}), 0),
                ifnull((SELECT max(rowid) FROM {0}), 0)",
            self.table.rowids
        );
        let read = |row: &rusqlite::Row<'_>| <(i64, i64)>::try_from(row);
        let (mut first, mut last) = self.sqlite.query_row(&sql, [], read)?;
        let mut are_integers = true;
        list.for_each_in_list(|key| {
            are_integers &= key.kind() == ffi::SQLITE_INTEGER;
            first = first.min(key.integer());
            last = last.max(key.integer());
            Ok(())
        })?;
        Ok(are_integers && i32::try_from(last.abs_diff(first)).is_ok())
    }

    /// Returns the rows, unless `library` has them.
    pub(super) fn run(&self, library: &impl Library) -> Result<Option<Vec<Neighbor>>, Failure> {
        let has = |is: fn(&Filter) -> bool| self.conditions.iter().any(|it| is(&it.filter));
        let is_empty = has(|filter| matches!(filter, Filter::NoRows));
        let is_supported = !has(|filter| matches!(filter, Filter::Unsupported));
        let valid_k = usize::try_from(self.k).ok().filter(|k| *k <= K_MAX);
        let Some(k) = valid_k.filter(|_| is_empty || !is_supported) else {
            // sqlite-vec rejects an invalid `k` before it reads a filter.
            return match self.run_in(library, self.k) {
                Err(Failure::Library(ffi::SQLITE_ERROR))
                    if let Some(k) = valid_k
                        && library.message().as_deref() == Some(FILTER_FAILED) =>
                {
                    self.query(k).map(Some)
                }
                result => result.map(|()| None),
            };
        };
        // This finds nothing, but checks the vector.
        self.run_in(library, 0)?;
        match is_empty || k == 0 {
            true => Ok(None),
            false => self.query(k).map(Some),
        }
    }

    /// Runs the search with the filters that sqlite-vec supports.
    fn run_in(&self, library: &impl Library, k: i64) -> Result<(), Failure> {
        let mut passed = vec![(*b"{___", self.vector)];
        // A distance is NaN for a stored NaN, or for the cosine of a vector of zeros. It is
        // negative infinity if a norm underflows. Neither passes this constraint.
        let has_distance = step(Kind::Distance, Operator::Greater);
        let mut constants = vec![
            (*b"}___", Constant::Integer(k)),
            (has_distance, Constant::Real(f64::NEG_INFINITY)),
        ];
        for condition in &self.conditions {
            let column = condition.column.kind;
            match &condition.filter {
                Filter::Unchanged => {
                    passed.push((step(column, condition.operator), condition.operand));
                }
                Filter::Replaced(operator, operand) => {
                    constants.push((step(column, *operator), operand.clone()));
                }
                Filter::AllRows | Filter::NoRows | Filter::Unsupported => {}
            }
        }
        let mut owners = Vec::new();
        for (step, constant) in constants {
            let owned = OwnedArgument::new(self.sqlite, &constant)?;
            passed.push((step, owned.argument()));
            owners.push(owned);
        }
        let (steps, arguments): (Vec<Step>, Vec<Argument>) = passed.into_iter().unzip();
        let plan = CString::new([&[SEARCH_PLAN], steps.as_flattened()].concat());
        library.filter(
            self.column.index.into(),
            &plan.unwrap_or_default(),
            &arguments,
        )
    }
}

fn step(column: Kind, operator: Operator) -> Step {
    let code = match operator {
        Operator::Equal => b'a',
        Operator::Greater => b'b',
        Operator::AtMost => b'c',
        Operator::Less => b'd',
        Operator::AtLeast => b'e',
        Operator::NotEqual => b'f',
        Operator::In => b'g',
    };
    match column {
        Kind::Metadata(index, _) => [b'&', b'A' + index, code, b'_'],
        Kind::Partition(index, _) => [b']', b'A' + index, code, b'_'],
        Kind::Distance if operator == Operator::Greater => *b"*a__",
        Kind::Distance => *b"*d__",
        // The only other filter is a list of keys.
        _ => *b"[___",
    }
}
