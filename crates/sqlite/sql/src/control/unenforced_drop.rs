//! Marks a DROP TABLE that runs without foreign key enforcement, starting with
//! [`Rules::V9`](crate::Rules::V9).
//!
//! The mark is a final named parameter that no SQL can refer to. Earlier rules would ignore it and
//! delete rows, so [`Request::oldest_rules`](crate::Request::oldest_rules) excludes them.

use crate::{Parameter, Statement, Value};

const NAME: &str = "\0drop";

/// Replaces [`NAME`] in a client's parameters.
const ESCAPED_NAME: &str = "\0DROP";

/// Whether a statement with these parameters has the mark.
pub(crate) fn is_marked(parameters: &[Parameter]) -> bool {
    super::ends_with(parameters, NAME)
}

/// Keeps a client's parameters from being read as the mark.
pub(crate) fn escape(parameters: &mut [Parameter]) {
    super::rename_last(parameters, NAME, ESCAPED_NAME);
}

impl Statement {
    /// Makes this DROP TABLE keep the rows that refer to its table.
    #[must_use]
    pub fn with_unenforced_drop(mut self) -> Self {
        let mark = Parameter::Named(NAME.to_owned(), Value::Null);
        self.parameters.push(mark);
        self
    }
}
