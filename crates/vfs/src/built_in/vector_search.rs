//! Adapts the plan and the arguments of a nearest-neighbor search before sqlite-vec runs it.
//!
//! A replicated write never runs a search, so this module needs no version of the execution rules.

use super::vector_arguments::{Argument, Constant, Failure, OwnedArgument, array};
use super::vector_filters::{
    AT_LEAST, Filter, GREATER, IN, check_element, check_type, translate, unsupported,
};
use super::vector_input::{Columns, MetadataType};
use rusqlite::ffi;
use std::ffi::{CStr, CString};

/// The first byte of the plan of a search. One step per argument follows.
pub(super) const SEARCH_PLAN: u8 = b'3';

/// The description of an argument. In a filter, the bytes are the kind of the column, its position
/// among those of its kind, the operator, and padding.
type Step = [u8; 4];

const METADATA: u8 = b'&';
const PARTITION: u8 = b']';
const DISTANCE: u8 = b'*';
const DISTANCE_GREATER: Step = [DISTANCE, b'a', b'_', b'_'];

/// sqlite-vec's message if a filter fails.
const FILTER_FAILED: &CStr = c"Could not filter metadata fields";

/// Rejects a search whose filter has a collation, which sqlite-vec would ignore.
///
/// # Safety
///
/// `index` is the argument of the running `xBestIndex`, which sqlite-vec has filled in.
pub(super) unsafe fn check_plan(index: *mut ffi::sqlite3_index_info) -> Result<(), Failure> {
    // SAFETY: the caller guarantees it.
    let info = unsafe { index.read() };
    // SAFETY: a plan is NUL-terminated. `vec_each` has none.
    let plan = (!info.idxStr.is_null()).then(|| unsafe { CStr::from_ptr(info.idxStr) });
    let Some([SEARCH_PLAN, steps @ ..]) = plan.map(CStr::to_bytes) else {
        return Ok(());
    };
    let steps: &[Step] = steps.as_chunks().0;
    // SAFETY: SQLite passes one element per constraint.
    let usages = unsafe { array(info.aConstraintUsage, info.nConstraint) }.to_vec();
    for (at, (constraint, usage)) in (0..).zip(usages).enumerate() {
        let position = usize::try_from(usage.argvIndex - 1).ok();
        let step = position.and_then(|position| steps.get(position));
        let Some([METADATA | PARTITION, _, operator, _]) = step else {
            continue;
        };
        // SAFETY: `xBestIndex` is running, and the constraint exists.
        let collation = unsafe { ffi::sqlite3_vtab_collation(index, constraint) };
        // SAFETY: SQLite returns a NUL-terminated name for a constraint that exists.
        let collation = unsafe { CStr::from_ptr(collation) }.to_string_lossy();
        if !collation.eq_ignore_ascii_case("BINARY") {
            let what = format!("compare with the collation {collation}");
            return Err(Failure::Rejected(unsupported(&what)));
        }
        // SQLite reports neither the collation of `!=` nor an affinity, so it must check each row.
        if *operator != IN {
            let usage = info.aConstraintUsage.wrapping_add(at);
            // SAFETY: the element exists, and nothing else refers to it.
            unsafe { (*usage).omit = 0 };
        }
    }
    Ok(())
}

/// A search in the form in which sqlite-vec returns the right rows.
#[derive(Default)]
pub(super) struct Search {
    steps: Vec<Step>,
    arguments: Vec<Argument>,
    /// The owners of the arguments that SQLite didn't pass.
    constants: Vec<OwnedArgument>,
    has_text_range: bool,
}

impl Search {
    /// Adapts a search on a table with these `columns`. Returns `None` if no row matches.
    ///
    /// # Safety
    ///
    /// `connection` is open.
    pub(super) unsafe fn new(
        connection: *mut ffi::sqlite3,
        columns: &Columns,
        steps: &[u8],
        arguments: &[Argument],
    ) -> Result<Option<Self>, Failure> {
        let mut search = Self::default();
        // A distance is NaN for a stored NaN, or for the cosine of a vector of zeros. It is
        // negative infinity if a norm underflows. Neither passes this constraint.
        let mut added = vec![(DISTANCE_GREATER, Constant::Real(f64::NEG_INFINITY))];
        for (&step, &argument) in steps.as_chunks().0.iter().zip(arguments) {
            match search.filter_for(columns, step, argument)? {
                Filter::Unchanged => search.push(step, argument),
                Filter::Replaced(operator, operand) => {
                    let [kind, position, _, padding] = step;
                    added.push(([kind, position, operator, padding], operand));
                }
                Filter::AllRows => {}
                Filter::NoRows => return Ok(None),
            }
        }
        for (step, constant) in added {
            // SAFETY: the caller guarantees it.
            let owned = unsafe { OwnedArgument::new(connection, &constant) }?;
            search.push(step, owned.argument());
            search.constants.push(owned);
        }
        Ok(Some(search))
    }

    fn push(&mut self, step: Step, argument: Argument) {
        self.steps.push(step);
        self.arguments.push(argument);
    }

    fn filter_for(
        &mut self,
        columns: &Columns,
        step: Step,
        argument: Argument,
    ) -> Result<Filter, Failure> {
        // sqlite-vec would take NULL for zero.
        if step[0] == DISTANCE && argument.kind() == ffi::SQLITE_NULL {
            return Ok(Filter::NoRows);
        }
        if let [PARTITION, position, ..] = step
            && let Some(&key) = columns.partitions.get(usize::from(position - b'A'))
        {
            argument.check(|value| check_type(key, value))?;
        }
        let [METADATA, position, operator, _] = step else {
            return Ok(Filter::Unchanged);
        };
        let Some(&column) = columns.metadata.get(usize::from(position - b'A')) else {
            let what = "filter on a column whose definition has an unknown form";
            return Err(Failure::Rejected(unsupported(what)));
        };
        if operator == IN {
            let check = |element: Argument| element.check(|value| check_element(column, value));
            argument.for_each_in_list(check)?;
            return Ok(Filter::Unchanged);
        }
        let is_range = (GREATER..=AT_LEAST).contains(&operator);
        self.has_text_range |= is_range && column == MetadataType::Text;
        argument.check(|value| translate(column, operator, value))
    }

    pub(super) fn plan(&self) -> CString {
        let bytes = [&[SEARCH_PLAN][..], self.steps.as_flattened()].concat();
        CString::new(bytes).unwrap_or_default()
    }

    pub(super) fn arguments(&self) -> &[Argument] {
        &self.arguments
    }

    /// Replaces sqlite-vec's `message` if it hides the cause. For a range, sqlite-vec looks for a
    /// text of 12 bytes among the longer texts, and fails.
    pub(super) fn explain(&self, failure: Failure, message: Option<&CStr>) -> Failure {
        let is_missing_text = matches!(failure, Failure::Library(ffi::SQLITE_ERROR))
            && self.has_text_range
            && message == Some(FILTER_FAILED);
        match is_missing_text {
            true => Failure::Rejected(unsupported(
                "use <, <=, > or >= on a column that contains a text of exactly 12 bytes",
            )),
            false => failure,
        }
    }
}
