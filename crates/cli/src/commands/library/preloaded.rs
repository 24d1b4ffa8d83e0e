//! Gives a program the variables with which it loads the library.

use super::arguments::RunArguments;
use super::cache::NODE_HOOK_NAME;
#[cfg(target_os = "linux")]
use crate::supervisor;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::{env, process};

/// A program that loads the library.
pub(super) struct Preloaded<'a> {
    pub(super) arguments: &'a RunArguments,
    pub(super) library: PathBuf,
}

impl Preloaded<'_> {
    pub(super) fn build(&self) -> process::Command {
        let Self { arguments, library } = self;
        let mut require = OsString::from("--require=");
        require.push(library.with_file_name(NODE_HOOK_NAME));
        let log = env::var_os("SQLREP_LIBRARY_LOG").unwrap_or_else(|| "1".into());
        // Some versions of libuv open files through io_uring, which bypasses the library.
        let io_uring = env::var_os("UV_USE_IO_URING").unwrap_or_else(|| "0".into());
        let mut command = process::Command::new(&arguments.command[0]);
        command
            .args(&arguments.command[1..])
            .env("LD_PRELOAD", appended("LD_PRELOAD", library.as_os_str()))
            .env("NODE_OPTIONS", appended("NODE_OPTIONS", &require))
            .env("SQLREP_LIBRARY", library)
            .env("SQLREP_LIBRARY_LOG", log)
            .env("UV_USE_IO_URING", io_uring);
        command
    }
}

#[cfg(target_os = "linux")]
impl supervisor::Subject for Preloaded<'_> {
    fn command(&self, _: Option<u64>) -> Option<process::Command> {
        Some(self.build())
    }
}

/// Returns the value of a variable that is a list of words, with one more word.
fn appended(variable: &str, word: &OsStr) -> OsString {
    let mut value = env::var_os(variable).unwrap_or_default();
    if !value.is_empty() {
        value.push(" ");
    }
    value.push(word);
    value
}
