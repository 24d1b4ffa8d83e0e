//! Selects the replication mode of the nodes that a test starts.

use sqlrep_node::Mode;
use std::cell::Cell;

thread_local! {
    static SELECTED: Cell<Option<Mode>> = const { Cell::new(None) };
}

/// Returns the mode that the current thread has selected.
pub(crate) fn mode() -> Mode {
    SELECTED.get().expect("the test did not select a mode")
}

/// Sets the mode for the rest of the current test.
pub(crate) fn select(mode: Mode) {
    SELECTED.set(Some(mode));
}

/// Declares the test `MODULE::NAME`, which runs in the given mode, for each listed function.
macro_rules! test_in_mode {
    ($module:ident, $mode:ident: $($(#[$attribute:meta])* $name:ident),+ $(,)?) => {
        mod $module {$(
            #[test]
            $(#[$attribute])*
            fn $name() {
                crate::simulated::mode::select(sqlrep_node::Mode::$mode);
                super::$name();
            }
        )+}
    };
}

/// Declares the tests `statement::NAME` and `page::NAME` for each listed function.
macro_rules! test_in_both_modes {
    ($($name:ident),+ $(,)?) => {
        crate::simulated::mode::test_in_mode!(statement, Statement: $($name),+);
        crate::simulated::mode::test_in_mode!(page, Page: $($name),+);
    };
}

pub(crate) use {test_in_both_modes, test_in_mode};
