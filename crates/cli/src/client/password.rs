//! Reads a password without echo. A password is never accepted as an argument, because other users
//! of the host can read command lines.

use std::io;
use std::io::IsTerminal;

/// Prompts for a password on a terminal, or otherwise reads one line from standard input.
pub(crate) fn read_password(prompt: &str) -> io::Result<String> {
    if io::stdin().is_terminal() {
        return rpassword::prompt_password(prompt);
    }
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    // A password file loses its byte order mark too.
    Ok(line
        .trim_start_matches('\u{feff}')
        .trim_end_matches(['\r', '\n'])
        .to_owned())
}
