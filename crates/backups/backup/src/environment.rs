//! Reads the environment variables through a function, which tests replace.

use std::path::PathBuf;

/// A function that looks up an environment variable.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Expands a leading `~/` to the user's home directory.
pub(crate) fn expand_home(path: &str, variables: Variables<'_>) -> PathBuf {
    match (path.strip_prefix("~/"), variables("HOME")) {
        (Some(rest), Some(home)) => PathBuf::from(home).join(rest),
        _ => path.into(),
    }
}
