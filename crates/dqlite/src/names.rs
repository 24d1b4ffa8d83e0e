//! Tracks the database names that clients have opened since this node started. A DUMP of any other
//! name is probably a typo, and is rejected as it is in dqlite.

use std::collections::BTreeSet;
use std::sync::Mutex;

/// Maximum length of a database name.
pub(crate) const BYTES_MAX: usize = 512;

/// Maximum number of names that are tracked. At the limit, every name counts as known.
const NAMES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Names(Mutex<BTreeSet<String>>);

impl Names {
    /// Records that a client opened `name`. If the name is new but not the first, returns one of
    /// the earlier names.
    pub(crate) fn add(&self, name: &str) -> Option<String> {
        let mut names = self
            .0
            .lock()
            .expect("no code panics while holding this lock");
        if names.len() >= NAMES_MAX || names.contains(name) {
            return None;
        }
        let other = names.first().cloned();
        names.insert(name.to_owned());
        other
    }

    /// Returns whether a client has opened `name`. Until the first name is opened, every name
    /// counts as known.
    pub(crate) fn is_known(&self, name: &str) -> bool {
        let names = self
            .0
            .lock()
            .expect("no code panics while holding this lock");
        names.is_empty() || names.len() >= NAMES_MAX || names.contains(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_new_name_is_reported_once() {
        let names = Names::default();
        let reported = ["app", "app", "logs", "logs"].map(|name| names.add(name));
        assert_eq!(reported, [None, None, Some("app".to_owned()), None]);
    }

    #[test]
    fn a_name_is_known_once_it_was_opened() {
        let names = Names::default();
        assert!(names.is_known("app"));
        assert_eq!(names.add("app"), None);
        assert!(names.is_known("app") && !names.is_known("ap"));
        for number in 0..NAMES_MAX {
            names.add(&number.to_string());
        }
        assert!(names.is_known("ap"));
    }
}
