//! Remembers the statements that a thread has normalized recently. Applications repeat a few
//! statements with different parameters, and tokenizing them is the main cost of the statistics.

use super::normalize::normalize;
use std::cell::RefCell;
use std::sync::Arc;

const SLOTS: usize = 64;

/// Length above which a statement isn't remembered.
const SQL_BYTES_MAX: usize = 2000;

/// A statement and its normalized text.
type Slot = Option<(String, Arc<str>)>;

thread_local! {
    static RECENT: RefCell<[Slot; SLOTS]> = const { RefCell::new([const { None }; SLOTS]) };
}

/// Returns the same text as [`normalize`].
pub(super) fn normalized(sql: &str) -> Arc<str> {
    if sql.len() > SQL_BYTES_MAX {
        return normalize(sql).into();
    }
    // The length is a sufficient hash, because a collision only costs time.
    RECENT.with_borrow_mut(|recent| match &mut recent[sql.len() % SLOTS] {
        Some((known, text)) if known == sql => text.clone(),
        slot => {
            let (_, text) = slot.insert((sql.to_owned(), normalize(sql).into()));
            text.clone()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_statement_is_reused_and_never_confused_with_another() {
        assert!(Arc::ptr_eq(
            &normalized("SELECT a"),
            &normalized("SELECT a")
        ));
        for sql in ["SELECT 1", "SELECT a", "SELECT b"] {
            assert_eq!(*normalized(sql), normalize(sql));
        }
    }
}
