//! All terminal output: results go to standard output, and messages to standard error.
//!
//! A closed pipe, as in `sqlrep shell … | head`, is not an error. The remaining output is
//! discarded.
//!
//! Invariant: no control character other than a line feed or a tab reaches a terminal, because
//! stored text could otherwise inject escape sequences. Results in a file or a pipe are unchanged.

use crate::exit::Exit;
use crate::output::{logging, secrets};
use sqlrep_env::Lock;
use std::io::{self, ErrorKind, IsTerminal, Write};

/// Width of the transient line on the screen. The lock is held while a message is written.
static TRANSIENT_COLUMNS: Lock<usize> = Lock::new(0);

pub(crate) fn out(text: &str) -> io::Result<()> {
    ignore_broken_pipe(write(&mut stdout(), text))
}

/// Returns standard output, which escapes control characters if it is a terminal.
pub(crate) fn stdout() -> Box<dyn Write> {
    match io::stdout().is_terminal() {
        true => Box::new(Escaping::new(io::stdout())),
        false => Box::new(io::stdout()),
    }
}

/// Returns whether `output` is a pipe whose reader has exited, without writing to it. Like a write,
/// this waits while the pipe is full.
#[cfg(unix)]
pub(crate) fn is_closed_pipe(output: impl std::os::fd::AsFd) -> bool {
    use tokio::{io::Interest, net::unix::pipe::Sender};
    let probe = async {
        // The checked constructors would make the output non-blocking.
        let pipe = Sender::from_owned_fd_unchecked(output.as_fd().try_clone_to_owned()?)?;
        Ok(pipe.ready(Interest::WRITABLE).await?.is_write_closed())
    };
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_io().build();
    // The probe fails for a regular file, which can't be polled.
    let is_closed = runtime.and_then(|runtime| runtime.block_on(probe));
    is_closed.unwrap_or(false)
}

/// A writer that escapes control characters and replaces invalid UTF-8.
struct Escaping<W> {
    to: W,
    /// The start of a character that the next write may complete.
    pending: Vec<u8>,
}

impl<W> Escaping<W> {
    const fn new(to: W) -> Self {
        Self {
            to,
            pending: Vec::new(),
        }
    }
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.extend_from_slice(bytes);
        let last = self.pending.utf8_chunks().last();
        let complete = self.pending.len() - last.map_or(0, |chunk| chunk.invalid().len());
        let text = escape_control(&String::from_utf8_lossy(&self.pending[..complete]));
        self.pending.drain(..complete);
        self.to.write_all(text.as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Prints a command's output or its error, and returns the exit code.
pub(crate) fn print_result<E: std::fmt::Display>(text: Result<String, E>) -> Exit {
    let failed = match text {
        Ok(text) => out(&text).err().map(|error| error.to_string()),
        Err(error) => Some(error.to_string()),
    };
    let Some(failed) = failed else {
        return Exit::Ok;
    };
    error(failed);
    Exit::Failed
}

/// Writes a message to standard error. A failure is ignored, because there is nowhere to report it.
pub(crate) fn note(text: &str) {
    write_note(&escape_control(text), 0);
}

/// Writes a line to standard error that the next output overwrites.
pub(crate) fn transient_note(line: &str) {
    let line = escape_control(line);
    write_note(&format!("{line}\r"), line.chars().count());
}

pub(crate) fn clear_transient_note() {
    write_note("", 0);
}

/// Confirms a command's success to a person. Scripts and cron jobs rely on silence.
pub(crate) fn closing_note(line: &str) {
    if io::stderr().is_terminal() {
        note(&format!("{line}\n"));
    }
}

fn write_note(text: &str, transient_columns: usize) {
    let mut shown = TRANSIENT_COLUMNS.lock();
    let blank = match std::mem::replace(&mut *shown, transient_columns) {
        0 => String::new(),
        columns => " ".repeat(columns) + "\r",
    };
    logging::write_to_stderr(&(blank + text));
}

/// Prints an error in the same format as clap, with any secrets from the command line redacted.
pub(crate) fn error(text: impl std::fmt::Display) {
    let text = format!("error: {text}\n");
    let text = secrets::redact(&text);
    // A long list, such as one of failed databases, keeps all its lines.
    let lines = text.split_inclusive('\n');
    note(&String::from_iter(lines.map(sqlrep_lexer::shorten_message)));
}

fn write(to: &mut impl Write, text: &str) -> io::Result<()> {
    to.write_all(text.as_bytes())?;
    to.flush()
}

fn ignore_broken_pipe(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        other => other,
    }
}

/// Quotes a word of a command that the user may copy to a shell.
pub(crate) fn quote_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=./:,@+".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// Escapes control characters, so that data can't inject terminal escape sequences.
pub(crate) fn escape_control(text: &str) -> String {
    let shown = |c: char| match c {
        '\n' | '\t' => c.to_string(),
        c if c.is_control() => c.escape_unicode().to_string(),
        c => c.to_string(),
    };
    if text.chars().any(char::is_control) {
        text.chars().map(shown).collect()
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape_control("a\u{1b}[2Jb\n"), "a\\u{1b}[2Jb\n");
        assert_eq!(escape_control("grüße"), "grüße");
    }

    #[test]
    fn control_characters_are_escaped_across_writes() {
        let bytes = b"\xc3\xa9\xc2\x9b2J\x9b\x1b\xe2\x82\xac\n";
        for size in 1..=bytes.len() {
            let mut escaping = Escaping::new(Vec::new());
            for chunk in bytes.chunks(size) {
                escaping.write_all(chunk).unwrap();
            }
            assert_eq!(escaping.to, "é\\u{9b}2J\u{fffd}\\u{1b}€\n".as_bytes());
        }
    }

    #[cfg(unix)]
    #[test]
    fn a_closed_pipe_is_detected_without_a_write() {
        let (reader, writer) = io::pipe().unwrap();
        assert!(!is_closed_pipe(&writer));
        drop(reader);
        assert!(is_closed_pipe(writer));
        assert!(!is_closed_pipe(tempfile::tempfile().unwrap()));
    }

    #[test]
    fn a_broken_pipe_is_not_an_error() {
        assert!(ignore_broken_pipe(Err(ErrorKind::BrokenPipe.into())).is_ok());
        assert!(ignore_broken_pipe(Err(ErrorKind::StorageFull.into())).is_err());
    }
}
