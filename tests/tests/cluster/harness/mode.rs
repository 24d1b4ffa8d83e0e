//! Selects the replication mode of the nodes that a test starts.
//!
//! A test that depends on the mode is listed in [`test_in_both_modes`]. A plain `#[test]` runs
//! once, in the mode that `SQLREP_TEST_MODE` names, or in page mode by default.

use std::cell::Cell;

thread_local! {
    static SELECTED: Cell<Option<&'static str>> = const { Cell::new(None) };
    static DATABASE: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Returns the mode of the current test, as a value of `--mode`. Call it on the test's own thread.
pub(crate) fn mode() -> &'static str {
    SELECTED
        .get()
        .unwrap_or_else(|| match std::env::var("SQLREP_TEST_MODE").as_deref() {
            Ok("page") | Err(std::env::VarError::NotPresent) => "page",
            Ok("statement") => "statement",
            other => panic!("invalid SQLREP_TEST_MODE {other:?}: expected page or statement"),
        })
}

/// Returns the mode that the current test does not use.
pub(crate) fn other_mode() -> &'static str {
    match mode() {
        "page" => "statement",
        _ => "page",
    }
}

/// Sets the mode for the rest of the current test.
pub(crate) fn select(mode: &'static str) {
    SELECTED.set(Some(mode));
}

/// Declares the tests `statement::NAME` and `page::NAME` for each listed function.
macro_rules! test_in_both_modes {
    ($($(#[$attribute:meta])* $name:ident),+ $(,)?) => {
        crate::harness::mode::test_in_both_modes!(@module statement: $($(#[$attribute])* $name),+);
        crate::harness::mode::test_in_both_modes!(@module page: $($(#[$attribute])* $name),+);
    };
    (@module $mode:ident: $($(#[$attribute:meta])* $name:ident),+) => {
        mod $mode {$(
            #[test]
            $(#[$attribute])*
            fn $name() {
                crate::harness::mode::select(stringify!($mode));
                super::$name();
            }
        )+}
    };
}

/// Returns the named database that the current test's clusters create and its clients select.
pub(crate) fn database() -> Option<&'static str> {
    DATABASE.get()
}

/// Makes the rest of the current test use the database that dqlite's test clients open.
pub(crate) fn select_named_database() {
    DATABASE.set(Some("app"));
}

/// Like [`test_in_both_modes`], and also declares `named::NAME`, which uses a named database.
macro_rules! test_protocol {
    ($($(#[$attribute:meta])* $name:ident),+ $(,)?) => {
        crate::harness::mode::test_in_both_modes!($($(#[$attribute])* $name),+);
        mod named {$(
            #[test]
            $(#[$attribute])*
            fn $name() {
                crate::harness::mode::select_named_database();
                super::$name();
            }
        )+}
    };
}

pub(crate) use {test_in_both_modes, test_protocol};
