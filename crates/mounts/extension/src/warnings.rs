//! Messages on standard error, which `sqlrep run` enables.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::process;

/// Maximum number of warnings that a process remembers. Beyond it, a warning can be repeated.
const REMEMBERED_MAX: usize = 4096;

/// Returns whether messages are enabled. They stay enabled if a program such as PHP-FPM clears its
/// environment.
pub(crate) fn are_enabled() -> bool {
    static ENABLED: AtomicBool = AtomicBool::new(false);
    if std::env::var_os("SQLREP_LIBRARY_LOG").is_some_and(|value| value == "1") {
        ENABLED.store(true, Ordering::Relaxed);
    }
    ENABLED.load(Ordering::Relaxed)
}

pub(crate) fn print(message: &str) {
    if are_enabled() {
        // There is nowhere to report a failure to write a log message.
        drop(std::io::stderr().write_all(format!("libsqlrep: {message}\n").as_bytes()));
    }
}

/// Prints a warning unless the process has printed it before. Returns whether it is new.
pub(crate) fn print_once(message: &str) -> bool {
    let is_new = {
        let warnings = &mut process::lock().warnings;
        if warnings.len() == REMEMBERED_MAX {
            warnings.clear();
        }
        warnings.insert(message.to_owned())
    };
    if is_new {
        print(&format!("warning: {message}"));
    }
    is_new
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_still_takes_new_warnings() {
        process::lock().warnings = (0..REMEMBERED_MAX)
            .map(|number| number.to_string())
            .collect();
        assert!(print_once("new"));
        assert!(!print_once("new"));
        assert!(process::lock().warnings.len() < REMEMBERED_MAX);
    }
}
