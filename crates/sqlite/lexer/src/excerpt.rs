//! Shortens error messages that quote a huge value.

use std::borrow::Cow;

/// Maximum length of a message that is shown in full.
const MESSAGE_BYTES_MAX: usize = 4096;

const START_BYTES: usize = 1024;

/// The end is kept because the cause often follows the value, as in `near "…": syntax error`.
const END_BYTES: usize = 256;

/// Omits the middle of a long message. It is only for text that is shown and not stored.
#[must_use]
pub fn shorten_message<'a>(message: impl Into<Cow<'a, str>>) -> Cow<'a, str> {
    let message = message.into();
    if message.len() <= MESSAGE_BYTES_MAX {
        return message;
    }
    let start = &message[..message.floor_char_boundary(START_BYTES)];
    let end = &message[message.ceil_char_boundary(message.len() - END_BYTES)..];
    let omitted = message.len() - start.len() - end.len();
    format!("{start}… ({omitted} bytes omitted) …{end}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_message_loses_its_middle() {
        let longest = "a".repeat(MESSAGE_BYTES_MAX);
        assert_eq!(shorten_message(&longest), longest);
        let shown = shorten_message(format!("<{}>", "é".repeat(5000)));
        let (start, end) = ("é".repeat(511), "é".repeat(127));
        assert_eq!(shown, format!("<{start}… (8724 bytes omitted) …{end}>"));
    }
}
