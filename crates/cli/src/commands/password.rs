//! `sqlrep password`: hashes a password for the users file.

use crate::client::password::read_password;
use crate::exit::Exit;
use crate::output::terminal;
use sqlrep_env::Env;
use std::io;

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
