//! Lets the connection flags appear anywhere, by moving them to the command that takes them.
//!
//! Global flags of clap would apply to every command, although `--profile` means something else to
//! `sqlrep node`. They are also validated at each level, where a flag wouldn't override a variable.

use crate::client::remote::DatabaseAddress;
use clap::{Arg, Args, Command};
use std::ffi::{OsStr, OsString};

/// Returns `words` in the order that `program` expects. They begin with the program's name.
pub(crate) fn normalize(program: &Command, words: Vec<OsString>) -> Vec<OsString> {
    reorder(program, &words).unwrap_or(words)
}

/// Returns `None` if no command takes the flags or a value is missing, which clap then reports.
fn reorder(mut command: &Command, words: &[OsString]) -> Option<Vec<OsString>> {
    let connection = DatabaseAddress::augment_args(Command::new("connection"));
    let mut words = words.iter().cloned();
    let (mut kept, mut moved, mut position) = (vec![words.next()?], Vec::new(), None);
    while let Some(word) = words.next() {
        if let Some(flag) = find_flag(&connection, &word) {
            let has_value = word.as_encoded_bytes().contains(&b'=');
            moved.push(word);
            if flag.get_action().takes_values() && !has_value {
                moved.push(words.next()?);
            }
            continue;
        }
        let (subcommand, is_last) = (command.find_subcommand(&word), word == "--");
        kept.push(word);
        if let Some(subcommand) = subcommand {
            command = subcommand;
            let connects = |flag: &Arg| matches!(flag.get_long(), Some("addr" | "database"));
            if command.get_arguments().any(connects) {
                position = Some(kept.len());
            }
        }
        if is_last || (position == Some(kept.len()) && !command.has_subcommands()) {
            break;
        }
    }
    let after = kept.split_off(position?);
    Some([kept, moved, after, words.collect()].concat())
}

fn find_flag<'a>(command: &'a Command, word: &OsStr) -> Option<&'a Arg> {
    let word = word.to_string_lossy();
    let name = word.strip_prefix("--")?.split('=').next();
    command.get_arguments().find(|flag| flag.get_long() == name)
}
