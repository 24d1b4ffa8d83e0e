//! Compares the guarded sqlite-vec with the unmodified library.

mod generated_filters;
mod search;

use super::*;
use rusqlite::types::Value;
use rusqlite::{Error, MAIN_DB};
use xxhash_rust::xxh3::xxh3_64;

fn guarded() -> Connection {
    let sqlite = Connection::open_in_memory().unwrap();
    add_built_in_extensions(&sqlite).unwrap();
    sqlite
}

/// Returns the values of all rows, or the error.
fn outcome(sqlite: &Connection, sql: &str) -> std::result::Result<Vec<Value>, String> {
    let run = || {
        let mut statement = sqlite.prepare(sql)?;
        let (columns, mut values) = (statement.column_count(), Vec::new());
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next()? {
            values.extend((0..columns).map(|at| row.get_unwrap::<_, Value>(at)));
        }
        Ok(values)
    };
    run().map_err(|error: Error| error.to_string())
}

/// Returns a vector of 16 pseudorandom numbers between -1 and 1, as an SQL literal.
fn vector(seed: u64) -> String {
    let element = |at: u64| {
        let number = u32::try_from(xxh3_64(&(seed * 16 + at).to_le_bytes()) % 2_000_000).unwrap();
        f64::from(number) / 999_983.0 - 1.0
    };
    format!("'{:?}'", (0..16).map(element).collect::<Vec<_>>())
}

/// A failure means that an updated dependency needs a new version of the execution rules.
#[test]
fn the_probe_has_its_frozen_result() {
    assert_eq!(deviation(), None);
}

#[test]
fn all_functions_and_modules_are_registered_on_that_connection_only() {
    let sql = "SELECT name || narg FROM pragma_function_list WHERE name GLOB 'vec*'
        UNION SELECT name FROM pragma_module_list WHERE name GLOB 'vec*'";
    let names = outcome(&guarded(), sql);
    assert_eq!(names, outcome(&library::open().unwrap(), sql));
    assert_eq!(names.unwrap().len(), 20);
    let plain = Connection::open_in_memory().unwrap();
    assert_eq!(outcome(&plain, sql), Ok(Vec::new()));
}

#[test]
fn functions_return_the_results_and_errors_of_the_library() {
    let (guarded, plain) = (guarded(), library::open().unwrap());
    let mut calls = vec![
        "vec_add(A, B)",
        "vec_sub(A, B)",
        "vec_bit(A)",
        "vec_int8(A)",
        "vec_f32(A)",
        "vec_length(A)",
        "vec_distance_l1(A, B)",
        "vec_distance_hamming(A, B)",
        "vec_quantize_binary(A)",
        "vec_quantize_int8(A, 'unit')",
        "vec_to_json(vec_slice(A, 8, 16))",
        "vec_type(vec_add(A, B))",
        "json_array(vec_to_json(A))",
        "(SELECT group_concat(value) FROM vec_each(A))",
    ];
    // Elsewhere the library may fuse multiplications and additions.
    if cfg!(target_arch = "x86_64") {
        calls.extend([
            "vec_distance_l2(A, B)",
            "vec_distance_cosine(A, B)",
            "vec_normalize(A)",
        ]);
    }
    let forms = [
        "V",
        "vec_f32(V)",
        "vec_quantize_int8(V, 'unit')",
        "vec_quantize_binary(V)",
        "json(V)",
        "vec_slice(V, 0, 3)",
        "NULL",
        "x'010203'",
        "'text'",
    ];
    let mut succeeded = 0;
    for (seed, call) in (0..).step_by(2).zip(calls.repeat(3)) {
        for (a, b) in forms.iter().flat_map(|a| [(a, a), (a, &"V")]) {
            let (a, b) = (
                a.replace('V', &vector(seed)),
                b.replace('V', &vector(seed + 1)),
            );
            let sql = format!("SELECT {}", call.replace('A', &a).replace('B', &b));
            let expected = outcome(&plain, &sql);
            assert_eq!(outcome(&guarded, &sql), expected, "{sql}");
            succeeded += usize::from(expected.is_ok());
        }
    }
    assert!(succeeded > 300, "{succeeded}");
}

#[test]
fn tables_have_the_rows_and_the_bytes_of_the_library() {
    let (mut guarded, mut plain) = (guarded(), library::open().unwrap());
    let mut statements = vec![
        "CREATE VIRTUAL TABLE v USING vec0(id integer primary key, shard integer partition key,
            label text, a float[16] distance_metric=cosine, b bit[16], +note text, chunk_size=8)"
            .to_owned(),
    ];
    for seed in 0..300 {
        let random = xxh3_64(&u64::to_le_bytes(seed));
        let (id, vector) = (random / 8 % 40, vector(seed));
        statements.push(match random % 8 {
            0..=2 => format!(
                "INSERT INTO v VALUES ({id}, {id} % 2, '[not a vector {id}]', {vector},
                    vec_quantize_binary({vector}), 'note')"
            ),
            3 => format!("UPDATE v SET a = {vector}, label = 'short' WHERE id = {id}"),
            4 => format!("DELETE FROM v WHERE id = {id}"),
            5 => {
                format!("SELECT *, distance FROM v WHERE a MATCH {vector} AND k = 3 AND shard = 1")
            }
            6 => format!(
                "SELECT id FROM v WHERE b MATCH vec_quantize_binary({vector}) AND k = 5
                    AND label IN ('short', '[not a vector {id}]')"
            ),
            _ => "SELECT * FROM v".to_owned(),
        });
    }
    for sql in &statements {
        let expected = outcome(&plain, sql);
        assert!(
            expected.is_ok() || sql.starts_with("INSERT"),
            "{expected:?}"
        );
        assert_eq!(outcome(&guarded, sql), expected, "{sql}");
    }
    assert!(outcome(&guarded, "SELECT id FROM v").unwrap().len() > 16);
    assert!(*guarded.serialize(MAIN_DB).unwrap() == *plain.serialize(MAIN_DB).unwrap());
}

#[test]
fn a_failed_write_leaves_no_blob_open() {
    let sqlite = guarded();
    let setup = "CREATE VIRTUAL TABLE v USING vec0(a float[1], label text);
        INSERT INTO v_metadatatext00 VALUES (1, 'in the way'); BEGIN";
    sqlite.execute_batch(setup).unwrap();
    let insert = "INSERT INTO v(rowid, a, label) VALUES (1, '[1]', 'longer than twelve bytes')";
    outcome(&sqlite, insert).unwrap_err();
    sqlite.execute_batch("COMMIT").unwrap();
    sqlite.close().unwrap();
}

#[test]
fn a_table_is_not_used_after_a_failed_drop() {
    let sqlite = guarded();
    let setup = "CREATE VIRTUAL TABLE v USING vec0(a float[1]); INSERT INTO v(a) VALUES ('[1]');
        DROP TABLE v_chunks; BEGIN";
    sqlite.execute_batch(setup).unwrap();
    for sql in ["DROP TABLE v", "SELECT * FROM v", "DROP TABLE v"] {
        outcome(&sqlite, sql).unwrap_err();
    }
    sqlite.execute_batch("ROLLBACK").unwrap();
}

#[test]
fn an_integer_key_is_compared_as_in_an_ordinary_table() {
    for (column, key) in [("id integer primary key,", "id"), ("", "rowid")] {
        let sqlite = guarded();
        let setup = format!(
            "CREATE VIRTUAL TABLE v USING vec0({column} a float[1]);
            CREATE TABLE t ({column} a);
            INSERT INTO t({key}, a) VALUES (0, '[1]'), (2, '[2]'), (20, '[3]');
            INSERT INTO v({key}, a) SELECT {key}, a FROM t"
        );
        sqlite.execute_batch(&setup).unwrap();
        for value in "NULL '2abc' 'a' x'32' 2.5 2.0 '2' '2e1' 2".split(' ') {
            let [found, expected] = ["v", "t"].map(|table| {
                let sql = format!("SELECT {key} FROM {table} WHERE {key} = {value}");
                outcome(&sqlite, &sql).unwrap()
            });
            assert_eq!(found, expected, "{value}");
        }
        let update = |new: i64| format!("UPDATE v SET {key} = {new}, a = '[5]' WHERE {key} = 2");
        outcome(&sqlite, &update(2)).unwrap();
        let error = outcome(&sqlite, &update(9)).unwrap_err();
        assert!(error.contains("primary key"), "{error}");
        outcome(&sqlite, "UPDATE v SET a = '[6]'").unwrap();
    }
}

/// The unmodified library writes the rows, as it may have in a file that is loaded.
#[test]
fn a_vector_without_a_distance_is_never_found() {
    let nan = "x'0000c07f0000803f'";
    for (metric, vector) in [
        ("cosine", "'[0, 0]'"),
        ("cosine", "'[1e-30, 0]'"),
        ("cosine", nan),
        ("cosine", "x'0000807f0000803f'"),
        ("l1", nan),
        ("l2", nan),
    ] {
        let mut sqlite = library::open().unwrap();
        let setup = format!(
            "CREATE VIRTUAL TABLE v USING vec0(e float[2] distance_metric={metric}, chunk_size=8);
            INSERT INTO v(rowid, e) VALUES (1, {vector}), (2, '[0, 7]'), (3, '[1, 0]');
            INSERT INTO v(e) SELECT {vector} FROM v, v AS other"
        );
        sqlite.execute_batch(&setup).unwrap();
        let image = sqlite.serialize(MAIN_DB).unwrap();
        let mut loaded = guarded();
        let read = loaded.deserialize_read_exact(MAIN_DB, &image[..], image.len(), true);
        read.unwrap();
        for (limit, expected) in [("AND k = 1", "3"), ("ORDER BY distance LIMIT 5", "3,2")] {
            let search = format!("SELECT rowid FROM v WHERE e MATCH '[1, 0]' {limit}");
            assert_eq!(keys(&loaded, &search).unwrap(), expected, "{setup}");
        }
    }
}

/// Returns the integers that a query selects, separated by commas.
fn keys(sqlite: &Connection, sql: &str) -> std::result::Result<String, String> {
    let text = |value: &Value| match value {
        Value::Integer(key) => key.to_string(),
        other => panic!("{other:?}"),
    };
    Ok(Vec::from_iter(outcome(sqlite, sql)?.iter().map(text)).join(","))
}
