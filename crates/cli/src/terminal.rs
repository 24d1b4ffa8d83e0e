//! All terminal output: results go to standard output, and messages to standard error.
//!
//! A closed pipe, as in `sqlrep shell … | head`, is not an error. The remaining output is
//! discarded.

use crate::exit::Exit;
use crate::secrets;
use std::io::{self, ErrorKind, Write};

pub(crate) fn out(text: &str) -> io::Result<()> {
    ignore_broken_pipe(write(&mut io::stdout().lock(), text))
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
    write(&mut io::stderr().lock(), text).ok();
}

/// Prints an error in the same format as clap, with any secrets from the command line redacted.
pub(crate) fn error(text: impl std::fmt::Display) {
    note(&secrets::redact(&format!("error: {text}\n")));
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
    fn a_broken_pipe_is_not_an_error() {
        assert!(ignore_broken_pipe(Err(ErrorKind::BrokenPipe.into())).is_ok());
        assert!(ignore_broken_pipe(Err(ErrorKind::StorageFull.into())).is_err());
    }
}
