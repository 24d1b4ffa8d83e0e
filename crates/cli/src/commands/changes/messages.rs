//! Reads server-sent events in the form in which nodes send them, with one line of data each.

use serde_json::Value;
use std::io::{self, BufRead, ErrorKind, Read};

/// Maximum length of a line, which keeps a node from exhausting the command's memory.
const LINE_BYTES_MAX: u64 = 2 << 30;

/// One message of a stream.
#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) id: Option<String>,
    pub(super) kind: String,
    pub(super) data: String,
}

impl Message {
    /// Returns the parsed data, or null if it isn't JSON.
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.data).unwrap_or_default()
    }
}

/// Reads the next message. A message that the end of the stream cuts off is an error.
pub(super) fn read_message(from: &mut impl BufRead) -> io::Result<Message> {
    let mut message = Message::default();
    loop {
        let mut line = String::new();
        let length = from.by_ref().take(LINE_BYTES_MAX).read_line(&mut line)?;
        if !line.ends_with('\n') {
            return Err(match length as u64 {
                LINE_BYTES_MAX => io::Error::new(ErrorKind::FileTooLarge, "a message is too long"),
                _ => io::Error::new(ErrorKind::UnexpectedEof, "the stream ended unexpectedly"),
            });
        }
        let line = line.trim_end_matches(['\r', '\n']);
        match line.split_once(": ") {
            Some(("id", id)) => message.id = Some(id.to_owned()),
            Some(("event", kind)) => message.kind = kind.to_owned(),
            Some(("data", data)) => message.data = data.to_owned(),
            None if line.is_empty() && !message.data.is_empty() => return Ok(message),
            _ => {}
        }
    }
}
