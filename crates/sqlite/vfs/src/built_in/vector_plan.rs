//! Plans a nearest-neighbor search. The plan takes every comparison of a column with a value,
//! including those that sqlite-vec would leave to SQLite.
//!
//! All plans have the same cost, so SQLite chooses the one that depends on the fewest other tables.
//! A condition that joins another table is therefore not part of the plan, unless that table has to
//! precede the search anyway.

use super::vector_arguments::{Failure, array, sqlite_string};
use super::vector_input::{Columns, Kind};
use rusqlite::ffi;
use std::ffi::{CStr, c_int};

/// The start of a plan's text. The column of the distance follows, and then the column and the
/// operator of each argument.
const PREFIX: &str = "search";

/// High enough that SQLite doesn't repeat a search for each row of a small table.
const COST: f64 = 1000.0;

const ROWS: i64 = 10;

const NEEDS_K: &str = "A LIMIT or 'k = ?' constraint is required on vec0 knn queries. A LIMIT \
    counts only after ORDER BY distance, without a join or an OFFSET, and if each condition \
    compares a column with a value or has the form `id IN (SELECT id FROM embeddings WHERE ...)`";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Equal,
    Greater,
    AtMost,
    Less,
    AtLeast,
    NotEqual,
    In,
}

impl Operator {
    const ALL: [Self; 7] = [
        Self::Equal,
        Self::Greater,
        Self::AtMost,
        Self::Less,
        Self::AtLeast,
        Self::NotEqual,
        Self::In,
    ];

    pub(super) fn sql(self) -> &'static str {
        match self {
            Self::Equal => "=",
            Self::Greater => ">",
            Self::AtMost => "<=",
            Self::Less => "<",
            Self::AtLeast => ">=",
            Self::NotEqual => "!=",
            Self::In => "IN",
        }
    }

    pub(super) fn is_range(self) -> bool {
        !matches!(self, Self::Equal | Self::NotEqual | Self::In)
    }

    fn of_constraint(code: u8) -> Option<Self> {
        match c_int::from(code) {
            ffi::SQLITE_INDEX_CONSTRAINT_EQ => Some(Self::Equal),
            ffi::SQLITE_INDEX_CONSTRAINT_GT => Some(Self::Greater),
            ffi::SQLITE_INDEX_CONSTRAINT_LE => Some(Self::AtMost),
            ffi::SQLITE_INDEX_CONSTRAINT_LT => Some(Self::Less),
            ffi::SQLITE_INDEX_CONSTRAINT_GE => Some(Self::AtLeast),
            ffi::SQLITE_INDEX_CONSTRAINT_NE => Some(Self::NotEqual),
            _ => None,
        }
    }
}

/// A comparison of a column with an argument.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Term {
    pub(super) column: usize,
    pub(super) operator: Operator,
}

impl Term {
    /// The only term that may be a join, which `vector_program` decides.
    pub(super) const KEY_EQUALS: Self = Self {
        column: 0,
        operator: Operator::Equal,
    };

    /// Whether SQLite also evaluates the term, so that the bytecode shows what a plan doesn't
    /// learn: the collation of `!=`, and whether the key is compared with another table.
    pub(super) fn is_repeated(self) -> bool {
        self.operator == Operator::NotEqual || self == Self::KEY_EQUALS
    }
}

/// Parses the terms of a plan, if it is that of a search. The first two arguments are the vector
/// and `k`, which have no terms.
pub(super) fn parse_terms(plan: &str) -> Option<Vec<Term>> {
    let terms = plan.strip_prefix(PREFIX)?.split(',').skip(1);
    let parse = |term: &str| {
        let (column, sql) = term.split_once(' ')?;
        Some(Term {
            column: column.parse().ok()?,
            operator: Operator::ALL.into_iter().find(|it| it.sql() == sql)?,
        })
    };
    terms.map(parse).collect()
}

/// Parses the number of the column `distance` from the plan of a search.
pub(super) fn parse_distance_column(plan: &str) -> Option<i64> {
    plan.strip_prefix(PREFIX)?.split(',').next()?.parse().ok()
}

/// Fills in the plan if the constraints include a MATCH, and returns whether they do. The number of
/// the plan is the column of the vector.
///
/// # Safety
///
/// `index` is the argument of the running `xBestIndex` of a table with these `columns`.
pub(super) unsafe fn plan_search(
    columns: &Columns,
    index: *mut ffi::sqlite3_index_info,
) -> Result<bool, Failure> {
    // SAFETY: the caller guarantees it.
    let mut info = unsafe { index.read() };
    // SAFETY: SQLite passes this many constraints.
    let constraints = unsafe { array(info.aConstraint, info.nConstraint) };
    let kind = |column: c_int| columns.get(column).map(|it| it.kind);
    // SAFETY: `xBestIndex` is running, and the constraint exists.
    let is_list = |at| unsafe { ffi::sqlite3_vtab_in(index, at, -1) } != 0;
    let find = |code: c_int, is_column: fn(Option<Kind>) -> bool| {
        let all = (0..).zip(constraints).filter(|(at, it)| {
            c_int::from(it.op) == code && is_column(kind(it.iColumn)) && !is_list(*at)
        });
        // SQLite tries again with the tables that an unusable constraint depends on.
        match all.min_by_key(|(_, it)| it.usable == 0) {
            Some((_, it)) if it.usable == 0 => Err(Failure::Library(ffi::SQLITE_CONSTRAINT)),
            found => Ok(found),
        }
    };
    let is_vector = |kind| matches!(kind, Some(Kind::Vector(_)));
    let Some((vector, matched)) = find(ffi::SQLITE_INDEX_CONSTRAINT_MATCH, is_vector)? else {
        return Ok(false);
    };
    // SAFETY: SQLite passes this many terms.
    let mut order = unsafe { array(info.aOrderBy, info.nOrderBy) }.iter();
    let is_by_distance = order.all(|it| kind(it.iColumn) == Some(Kind::Distance) && it.desc == 0);
    let k = match find(ffi::SQLITE_INDEX_CONSTRAINT_EQ, |it| it == Some(Kind::K))? {
        // SQLite withdraws the LIMIT if the plan leaves a constraint to it.
        None if is_by_distance => (0..).zip(constraints).find(|(_, it)| {
            c_int::from(it.op) == ffi::SQLITE_INDEX_CONSTRAINT_LIMIT && it.usable != 0
        }),
        k => k,
    };
    let (k, k_constraint) = k.ok_or_else(|| Failure::Rejected(NEEDS_K.to_owned()))?;

    let mut count = 0;
    let mut pass = |at: c_int, is_repeated: bool| {
        count += 1;
        let usage = ffi::sqlite3_index_constraint_usage {
            argvIndex: count,
            omit: u8::from(!is_repeated),
        };
        // SAFETY: SQLite passes one element per constraint.
        unsafe { (info.aConstraintUsage.wrapping_offset(at as isize)).write(usage) };
    };
    pass(vector, false);
    // If a LIMIT is omitted, SQLite may also omit the first condition of the query.
    let is_limit = c_int::from(k_constraint.op) == ffi::SQLITE_INDEX_CONSTRAINT_LIMIT;
    pass(k, is_limit);
    let distance = columns.all.iter().position(|it| it.kind == Kind::Distance);
    let distance = distance.ok_or(Failure::Library(ffi::SQLITE_MISUSE))?;
    let mut plan = format!("{PREFIX}{distance}");
    for (at, constraint) in (0..).zip(constraints).filter(|(_, it)| it.usable != 0) {
        let Some(operator) = Operator::of_constraint(constraint.op) else {
            continue;
        };
        // SAFETY: `xBestIndex` is running, and the constraint exists.
        let collation = unsafe { ffi::sqlite3_vtab_collation(index, at) };
        // SAFETY: SQLite returns a NUL-terminated name for a constraint that exists.
        let collation = unsafe { CStr::from_ptr(collation) }.to_bytes();
        let is_supported = match kind(constraint.iColumn) {
            Some(Kind::Key(_) | Kind::Partition(..) | Kind::Metadata(..)) => true,
            Some(Kind::Distance) => operator.is_range(),
            _ => false,
        };
        if !is_supported || !collation.eq_ignore_ascii_case(b"BINARY") {
            continue;
        }
        // SAFETY: as above. This requests all elements of a list at once.
        let operator = match unsafe { ffi::sqlite3_vtab_in(index, at, 1) } {
            0 => operator,
            _ => Operator::In,
        };
        let column = constraint.iColumn.unsigned_abs() as usize;
        pass(at, Term { column, operator }.is_repeated());
        plan += &format!(",{column} {}", operator.sql());
    }
    info.idxNum = matched.iColumn;
    info.idxStr = sqlite_string(plan);
    info.needToFreeIdxStr = 1;
    info.estimatedCost = COST;
    info.estimatedRows = ROWS;
    // SAFETY: the caller guarantees it.
    unsafe { index.write(info) };
    match info.idxStr.is_null() {
        true => Err(Failure::Library(ffi::SQLITE_NOMEM)),
        false => Ok(true),
    }
}
