//! Reading passwords without echo, and hashing them for the users file. A password is never
//! accepted as an argument, because other users of the host can read command lines.

use crate::exit::Exit;
use crate::output::terminal;
use sqlrep_env::Env;
use std::io::{self, IsTerminal};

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

/// Runs `sqlrep password`, which prints the hash to put in the users file.
pub(crate) fn run() -> Exit {
    let hashed = read_password("Password: ").and_then(|password| match password.as_str() {
        "" => Err(io::Error::other("the password is empty")),
        password => Ok(sqlrep_access::hash_password(
            password,
            &*Env::real().entropy,
        )),
    });
    terminal::print_result(hashed.map(|hash| format!("{hash}\n")))
}
