//! Compares the statement splitter of `sqlrep-lexer` with `sqlite3_complete`. The test is in this
//! crate because calling that function requires unsafe code.

use proptest::prelude::*;
use sqlrep_lexer::StatementSplitter;
use std::ffi::CString;

fn is_complete(sql: &[u8]) -> bool {
    let sql = CString::new(sql).unwrap();
    // SAFETY: `sql` is NUL-terminated and outlives the call, which only reads it.
    unsafe { rusqlite::ffi::sqlite3_complete(sql.as_ptr()) != 0 }
}

proptest! {
    #[test]
    fn splitter_agrees_with_sqlite3_complete_on_every_prefix(
        sql in "([x;;'\"`\\[\\]/*\n -]|é|\u{feff}|explain |create |temp |create trigger |; end){0,30}"
    ) {
        let mut splitter = StatementSplitter::default();
        let mut has_statement = false;
        for (index, byte) in sql.bytes().enumerate() {
            has_statement |= splitter.is_end(byte);
            let expected = is_complete(&sql.as_bytes()[..=index]);
            prop_assert_eq!(has_statement && splitter.is_idle(), expected, "at byte {}", index);
        }
    }
}
