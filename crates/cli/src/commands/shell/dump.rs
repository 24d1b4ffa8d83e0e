//! Recognizes the dumps that `.read` has the node load, because a connection can't run them.

use sqlrep_lexer::tokens;
use sqlrep_script::Script;
use std::fs::File;
use std::path::Path;

/// Size of the largest dump that runs statement by statement. A dump is one transaction, which
/// blocks all other writers during a round trip for each row, and which has size limits.
const DUMP_BYTES_MAX: usize = 1 << 20;

/// Returns whether a file is a large dump or writes the schema table, as a dump of a virtual table
/// does. A load prints nothing, so the result is false for a file with queries or dot commands. It
/// is also false for an unreadable file, whose error is reported when the file is run.
pub(super) fn needs_load(path: &Path) -> bool {
    // A pipe can be read only once.
    path.is_file() && File::open(path).is_ok_and(|file| is_for_load(Script::new(file)))
}

fn is_for_load(script: Script<impl std::io::Read>) -> bool {
    let (mut is_dump, mut writes_schema, mut bytes) = (true, false, 0);
    for (index, statement) in script.enumerate() {
        let Ok(statement) = statement else {
            return false;
        };
        let words: Vec<&str> = tokens(&statement.sql).take(4).collect();
        let starts_with = |expected: &[&str]| {
            let mut pairs = words.iter().zip(expected);
            words.len() >= expected.len() && pairs.all(|(a, b)| a.eq_ignore_ascii_case(b))
        };
        if ["SELECT", "WITH", "VALUES", "EXPLAIN"]
            .iter()
            .any(|word| starts_with(&[word]))
        {
            return false;
        }
        is_dump &= match index {
            0 => starts_with(&["PRAGMA", "foreign_keys", "=", "OFF"]),
            1 => starts_with(&["BEGIN", "TRANSACTION"]),
            _ => true,
        };
        writes_schema |= starts_with(&["PRAGMA", "writable_schema", "=", "ON"]);
        bytes += statement.sql.len();
    }
    writes_schema || (is_dump && bytes > DUMP_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dumps_that_a_connection_cannot_run_are_loaded() {
        let begin = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n";
        let large = format!("INSERT INTO t VALUES ('{}');", "x".repeat(DUMP_BYTES_MAX));
        let schema = "PRAGMA writable_schema=ON;";
        for (parts, expected) in [
            ([begin, "INSERT INTO t VALUES (1);", "COMMIT;"], false),
            ([begin, &large, "COMMIT;"], true),
            ([begin, schema, "COMMIT;"], true),
            (["BEGIN;", &large, "COMMIT;"], false),
            ([begin, &large, "COMMIT; SELECT 1;"], false),
            ([begin, schema, "COMMIT;\n.tables"], false),
        ] {
            let text = parts.concat();
            assert_eq!(
                is_for_load(Script::new(text.as_bytes())),
                expected,
                "{text:.80}"
            );
        }
    }
}
