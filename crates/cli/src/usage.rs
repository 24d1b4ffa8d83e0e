//! The presentation of help texts and usage errors.

use crate::exit::Exit;
use crate::{secrets, terminal};
use clap::{Command, FromArgMatches};
use std::ffi::OsString;

/// Help texts are wrapped at this column, or earlier on a narrower terminal.
const HELP_COLUMNS_MAX: usize = 100;

/// Parses `words`, which start with the program name. If they are invalid or ask for help, prints
/// the message and returns the exit code.
pub(crate) fn parse<T: FromArgMatches>(
    command: Command,
    words: impl IntoIterator<Item = OsString>,
) -> Result<T, Exit> {
    let mut command = configure(command);
    let matches = command.try_get_matches_from_mut(words);
    let mut matches = matches.map_err(|error| report(&error))?;
    T::from_arg_matches_mut(&mut matches).map_err(|error| report(&error.format(&mut command)))
}

/// Applies the help settings that all commands share.
pub(crate) fn configure(command: Command) -> Command {
    secrets::hide_environment(command).max_term_width(HELP_COLUMNS_MAX)
}

/// Prints a message from clap and returns the exit code. Help and version output count as success,
/// and anything else as a usage error.
fn report(error: &clap::Error) -> Exit {
    let message = error.to_string();
    let redacted = secrets::redact(&message);
    if error.use_stderr() && redacted != message {
        terminal::note(&redacted);
        return Exit::Usage;
    }
    let printed = error.print();
    match (error.use_stderr(), printed) {
        (true, _) => Exit::Usage,
        (false, Ok(())) => Exit::Ok,
        (false, Err(_)) => Exit::Failed,
    }
}
