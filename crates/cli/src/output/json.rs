//! Shows the values of a JSON response as text.

use super::terminal::escape_control;
use serde_json::Value;

/// Returns the value at a JSON pointer as text, or `-` if it is absent or empty.
pub(crate) fn text_at(value: &Value, pointer: &str) -> String {
    match value.pointer(pointer) {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::String(text)) if text.is_empty() => "-".to_owned(),
        Some(Value::String(text)) => escape_control(text),
        Some(other) => escape_control(&other.to_string()),
    }
}
