//! The messages of a failed import.

use crate::commands::files::suggest_encoding;
use crate::commands::shell::error::ShellError;
use sqlrep_script::ScriptError;

/// Puts a location, such as a file or a line, before the message of an error.
pub(super) fn with_prefix(prefix: &str, error: ShellError) -> ShellError {
    ShellError::Command(format!("{prefix}: {error}"))
}

pub(super) fn file_error(error: ScriptError) -> ShellError {
    let hint = match error {
        ScriptError::Fields { expected: 1, .. } => "; use --skip N if the file begins with a title",
        ScriptError::AmbiguousDelimiter { .. } => {
            "; choose one with --csv or --colsep CHARACTER, or use --skip N if the file begins \
             with a title"
        }
        ScriptError::Open { .. }
        | ScriptError::TextAfterQuote { .. }
        | ScriptError::TooLong { .. } => {
            "; double each \" inside a quoted field, or use --no-quotes if the file doesn't quote \
             its fields"
        }
        _ => "",
    };
    ShellError::Command(suggest_encoding(&error, "pass") + hint)
}
