//! Returns the bytes of TEXT values that a `String` may not represent, starting with
//! [`Rules::V8`](crate::Rules::V8).
//!
//! A statement requests them with a final named parameter that no SQL can refer to, and that
//! earlier releases and earlier rules therefore ignore. Its result has a BLOB in place of each TEXT
//! that is invalid or contains U+FFFD, and an extra declared type that identifies those BLOBs. Any
//! U+FFFD that remains in a TEXT shows that the request was ignored.

use crate::{Parameter, Rows, Statement, Value};
use rusqlite::types::ValueRef;

const NAME: &str = "\0text";

/// Replaces [`NAME`] in a client's parameters.
const ESCAPED_NAME: &str = "\0TEXT";

const TEXT: char = 't';
const BLOB: char = 'b';

/// Whether a statement with these parameters requests the bytes.
pub(crate) fn is_requested(parameters: &[Parameter]) -> bool {
    super::ends_with(parameters, NAME)
}

/// Keeps a client's parameters from being read as the request.
pub(crate) fn escape(parameters: &mut [Parameter]) {
    super::rename_last(parameters, NAME, ESCAPED_NAME);
}

impl Statement {
    /// Requests the bytes of TEXT that may be invalid UTF-8. See [`Rows::text_blobs`].
    #[must_use]
    pub fn with_text_bytes(mut self) -> Self {
        let request = Parameter::Named(NAME.to_owned(), Value::Null);
        self.parameters.push(request);
        self
    }

    /// Reverts [`with_text_bytes`](Self::with_text_bytes).
    pub(crate) fn without_text_bytes(mut self) -> Self {
        escape(&mut self.parameters);
        self
    }
}

/// Copies the values of one result.
pub(crate) struct Encoder {
    /// The storage class of each BLOB so far, if the statement requests the bytes.
    classes: Option<String>,
}

impl Encoder {
    pub(crate) fn new(is_requested: bool) -> Self {
        let classes = is_requested.then(String::new);
        Self { classes }
    }

    pub(crate) fn copy(&mut self, value: ValueRef<'_>) -> Value {
        let copy = Value::from(value);
        let Some(classes) = &mut self.classes else {
            return copy;
        };
        match (value, &copy) {
            (ValueRef::Text(bytes), Value::Text(text)) if text.contains('\u{fffd}') => {
                classes.push(TEXT);
                return Value::Blob(bytes.to_vec());
            }
            (ValueRef::Blob(_), _) => classes.push(BLOB),
            _ => {}
        }
        copy
    }

    pub(crate) fn finish(self, mut rows: Rows) -> Rows {
        let classes = self.classes.filter(|classes| classes.contains(TEXT));
        rows.types.extend(classes.map(Some));
        rows
    }
}

impl Rows {
    /// Returns the row and the column of each BLOB that holds the bytes of a TEXT, in ascending
    /// order. Only a statement [`with_text_bytes`](Statement::with_text_bytes) has any.
    #[must_use]
    pub fn text_blobs(&self) -> Vec<(usize, usize)> {
        let Some(Some(classes)) = self.types.get(self.columns.len()) else {
            return Vec::new();
        };
        let (mut classes, mut found) = (classes.chars(), Vec::new());
        for (row, values) in self.values.iter().enumerate() {
            for (column, value) in values.iter().enumerate() {
                if matches!(value, Value::Blob(_)) && classes.next() == Some(TEXT) {
                    found.push((row, column));
                }
            }
        }
        found
    }
}
