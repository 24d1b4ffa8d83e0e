//! Statements that the writer executes as a sequence of its own statements, since [`Rules::V6`].
//!
//! SQLite compiles a placeholder for such a statement, and [`Facts::procedure`] says what to run.
//!
//! [`Rules::V6`]: crate::Rules::V6
//! [`Facts::procedure`]: crate::guard::Facts::procedure

use sqlrep_alter::AlterColumn;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Procedure {
    /// libSQL's `ALTER TABLE … ALTER COLUMN … TO …`.
    AlterColumn(Box<AlterColumn>),
    /// `PRAGMA optimize` with this mask.
    Optimize(u32),
    /// ANALYZE, which SQLite runs itself. Other connections must then load the new statistics.
    Analyze,
}

/// The mask of `PRAGMA optimize` without an argument.
const DEFAULT_MASK: u32 = 0xfffe;

impl Procedure {
    /// Returns the procedure for `PRAGMA optimize`. As in SQLite, an argument that isn't a number
    /// counts as 0, and TEMP tables are never analyzed.
    pub(crate) fn optimize(schema: Option<&str>, argument: Option<&str>) -> Self {
        if schema.is_some_and(|schema| schema.eq_ignore_ascii_case("temp")) {
            return Self::Optimize(0);
        }
        let parse = |text: &str| match text.to_ascii_lowercase().strip_prefix("0x") {
            Some(digits) => i32::from_str_radix(digits, 16),
            None => text.parse(),
        };
        let mask = argument.map(|text| parse(text).unwrap_or(0).cast_unsigned());
        Self::Optimize(mask.unwrap_or(DEFAULT_MASK))
    }
}
