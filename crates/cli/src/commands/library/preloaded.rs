//! Gives a program the variables with which it loads the library.

use super::arguments::RunArguments;
use super::cache::NODE_HOOK_NAME;
#[cfg(target_os = "linux")]
use crate::supervisor;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::{env, process};

/// A program that loads the library.
pub(super) struct Preloaded<'a> {
    pub(super) arguments: &'a RunArguments,
    pub(super) library: PathBuf,
}

impl Preloaded<'_> {
    pub(super) fn build(&self) -> process::Command {
        let Self { arguments, library } = self;
        let mut command = process::Command::new(&arguments.command[0]);
        command
            .args(&arguments.command[1..])
            .envs(variables(library, |name| env::var_os(name)));
        command
    }
}

#[cfg(target_os = "linux")]
impl supervisor::Subject for Preloaded<'_> {
    fn command(&self, _: Option<u64>) -> Option<process::Command> {
        Some(self.build())
    }
}

/// Returns the variables that load `library`, for a program that already has those of `own`.
pub(crate) fn variables(
    library: &Path,
    own: impl Fn(&str) -> Option<OsString>,
) -> [(&'static str, OsString); 5] {
    let appended = |name, word: &OsStr| {
        let mut value = own(name).unwrap_or_default();
        if !value.is_empty() {
            value.push(" ");
        }
        value.push(word);
        (name, value)
    };
    let unless_set = |name, value: &str| (name, own(name).unwrap_or_else(|| value.into()));
    let mut require = OsString::from("--require=");
    require.push(library.with_file_name(NODE_HOOK_NAME));
    [
        appended("LD_PRELOAD", library.as_os_str()),
        appended("NODE_OPTIONS", &require),
        ("SQLREP_LIBRARY", library.into()),
        unless_set("SQLREP_LIBRARY_LOG", "1"),
        // Some versions of libuv open files through io_uring, which bypasses the library.
        unless_set("UV_USE_IO_URING", "0"),
    ]
}
