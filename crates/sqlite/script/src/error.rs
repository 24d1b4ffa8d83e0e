//! Errors, with the line number in the file where one applies.

use rusqlite::ffi;
use std::io;

/// The end of the message of an error about a file's encoding. This remedy works for every reader,
/// and one that has an option for the encoding appends it.
pub const ENCODING_REMEDY: &str = "save the file as UTF-8";

/// An error while reading, running or writing a script or table.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ScriptError {
    /// The file couldn't be read.
    #[error("failed to read the file: {source}")]
    Read {
        /// The I/O error.
        source: io::Error,
    },
    /// The dump couldn't be written.
    #[error("failed to write the dump: {source}")]
    Write {
        /// The I/O error.
        source: io::Error,
    },
    /// A compressed file is corrupt or truncated.
    #[error("failed to decompress the gzip file: {source}")]
    Packed {
        /// The decompression error.
        source: io::Error,
    },
    /// No encoding has this name.
    #[error(
        "unknown encoding {name:?}: expected a name such as windows-1252, iso-8859-2, macintosh, \
         shift_jis, gbk or utf-16le"
    )]
    UnknownEncoding {
        /// The name.
        name: String,
    },
    /// The file contains bytes that are invalid in its encoding.
    #[error("line {line}: invalid {encoding} data; {ENCODING_REMEDY}")]
    Encoding {
        /// The line of the invalid bytes.
        line: u64,
        /// The encoding in which the file was read.
        encoding: &'static str,
    },
    /// The file contains a NUL character, at which SQLite would stop reading.
    #[error(
        "line {line}: unexpected NUL character; the file is corrupt, is binary like a workbook or \
         an archive, or is UTF-16 without a byte-order mark; if it is text, {ENCODING_REMEDY}"
    )]
    Nul {
        /// The line of the NUL character.
        line: u64,
    },
    /// A statement or row exceeds the size limit.
    #[error(
        "line {line}: {what} that begins here is longer than {limit_bytes} bytes; a closing \
         quote may be missing"
    )]
    TooLong {
        /// The line on which the statement or row begins.
        line: u64,
        /// Either "the statement" or "the row".
        what: &'static str,
        /// The size limit.
        limit_bytes: usize,
    },
    /// A quote is never closed.
    #[error("line {line}: {what} that begins here is unterminated: a {quote} is missing")]
    Open {
        /// The line on which the statement or field begins.
        line: u64,
        /// Either "the statement" or "the field".
        what: &'static str,
        /// The missing closing quote.
        quote: char,
    },
    /// A quoted field is followed by something other than a delimiter or a line ending.
    #[error("line {line}: the quoted field that begins here has text after its closing quote")]
    TextAfterQuote {
        /// The line on which the field begins.
        line: u64,
    },
    /// No delimiter was chosen, and the file doesn't clearly have one.
    #[error("the delimiter could be {:?} or {:?}", .candidates[0], .candidates[1])]
    AmbiguousDelimiter {
        /// Two of the possible delimiters.
        candidates: [char; 2],
    },
    /// The file has a `--` comment but no line feed to end it.
    #[error(
        "the file uses CR line endings, so a -- comment hides the rest of the file; save it with \
         LF or CRLF line endings"
    )]
    LineEnds,
    /// The script contains a dot-command of the `sqlite3` shell.
    #[error("line {line}: {command} is a command of the sqlite3 shell, not SQL; remove it")]
    DotCommand {
        /// The line of the command.
        line: u64,
        /// The command.
        command: String,
    },
    /// A statement isn't allowed in a script.
    #[error("line {line}: {statement}: {reason}")]
    Rejected {
        /// The line on which the statement begins.
        line: u64,
        /// The first words of the statement.
        statement: String,
        /// The reason for the rejection.
        reason: String,
    },
    /// A statement failed in SQLite.
    #[error("line {line}: {statement}: {}", sqlrep_lexer::shorten_message(message))]
    Statement {
        /// The line on which the statement begins.
        line: u64,
        /// The first words of the statement.
        statement: String,
        /// Extended result code.
        code: i32,
        /// SQLite's error message.
        message: String,
    },
    /// The file ends inside a transaction.
    #[error(
        "the BEGIN in line {line} has no COMMIT: the file is truncated, and no changes were kept"
    )]
    Unfinished {
        /// The line on which the transaction begins.
        line: u64,
    },
    /// A CSV or TSV file has no rows, not even a header.
    #[error("the file is empty: expected a header row with the column names")]
    NoHeader,
    /// A table has more columns than SQLite allows.
    #[error("line {line}: found {found} columns, but a table can have at most {limit}")]
    Columns {
        /// The line of the header.
        line: u64,
        /// The number of columns in the header.
        found: usize,
        /// The maximum number of columns.
        limit: usize,
    },
    /// A row has more fields than the header.
    #[error(
        "line {line}: found {found} fields, but the first row names {expected} columns; name \
         every column, and quote a field that contains the delimiter {delimiter:?}"
    )]
    Fields {
        /// The line on which the row begins.
        line: u64,
        /// The number of fields in the row.
        found: usize,
        /// The number of columns in the header.
        expected: usize,
        /// The field delimiter.
        delimiter: char,
    },
    /// An SQLite operation other than a statement of the script failed.
    #[error("failed to {operation}: {source}")]
    Sqlite {
        /// The operation that failed.
        operation: &'static str,
        /// SQLite's error.
        source: rusqlite::Error,
    },
}

/// Result codes caused by the environment or by a transient condition, not by the statement.
const ENVIRONMENT_CODES: [i32; 13] = [
    ffi::SQLITE_INTERNAL,
    ffi::SQLITE_PERM,
    ffi::SQLITE_BUSY,
    ffi::SQLITE_LOCKED,
    ffi::SQLITE_NOMEM,
    ffi::SQLITE_READONLY,
    ffi::SQLITE_INTERRUPT,
    ffi::SQLITE_IOERR,
    ffi::SQLITE_CORRUPT,
    ffi::SQLITE_FULL,
    ffi::SQLITE_CANTOPEN,
    ffi::SQLITE_PROTOCOL,
    ffi::SQLITE_NOTADB,
];

impl ScriptError {
    /// Whether the input is at fault, so that the same file would fail again on any host.
    #[must_use]
    pub fn is_input(&self) -> bool {
        match self {
            Self::Read { .. } | Self::Write { .. } | Self::Sqlite { .. } => false,
            Self::Statement { code, .. } => !ENVIRONMENT_CODES.contains(&(code & 0xff)),
            _ => true,
        }
    }

    /// Returns the line of the file that the error refers to, if any.
    #[must_use]
    pub fn line(&self) -> Option<u64> {
        match self {
            Self::Encoding { line, .. }
            | Self::Nul { line }
            | Self::TooLong { line, .. }
            | Self::Open { line, .. }
            | Self::TextAfterQuote { line }
            | Self::DotCommand { line, .. }
            | Self::Rejected { line, .. }
            | Self::Statement { line, .. }
            | Self::Unfinished { line }
            | Self::Columns { line, .. }
            | Self::Fields { line, .. } => Some(*line),
            _ => None,
        }
    }
}

/// Returns a function that wraps an SQLite error with the name of the failed operation.
pub(crate) fn failed(operation: &'static str) -> impl Fn(rusqlite::Error) -> ScriptError {
    move |source| ScriptError::Sqlite { operation, source }
}

/// Returns SQLite's extended result code and message, without the SQL text.
pub(crate) fn code_and_message(error: &rusqlite::Error) -> (i32, String) {
    match error {
        rusqlite::Error::SqliteFailure(error, Some(message)) => {
            (error.extended_code.get(), message.clone())
        }
        rusqlite::Error::SqlInputError { error, msg, .. } => {
            (error.extended_code.get(), msg.clone())
        }
        other => {
            let code = other.sqlite_error().map(|error| error.extended_code.get());
            (code.unwrap_or(ffi::SQLITE_ERROR), other.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_is_not_an_input_error() {
        let of = |code| ScriptError::Statement {
            line: 3,
            statement: "INSERT".to_owned(),
            code,
            message: "no".to_owned(),
        };
        for code in [ffi::SQLITE_FULL, ffi::SQLITE_BUSY, ffi::SQLITE_IOERR_READ] {
            assert!(!of(code).is_input(), "{code}");
        }
        for code in [ffi::SQLITE_ERROR, ffi::SQLITE_CONSTRAINT_UNIQUE] {
            assert!(of(code).is_input(), "{code}");
        }
        assert_eq!(of(1).to_string(), "line 3: INSERT: no");
        assert_eq!(of(1).line(), Some(3));
    }
}
