//! Compares the guarded sqlite-vec with the unmodified library.

use super::*;
use rusqlite::MAIN_DB;
use rusqlite::types::Value;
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

#[test]
fn a_missing_text_key_does_not_silently_empty_a_search() {
    let sqlite = guarded();
    let setup = "CREATE VIRTUAL TABLE v USING vec0(id TEXT PRIMARY KEY, a float[1]);
        INSERT INTO v VALUES ('a', '[1]'), ('b', '[2]'), ('c', '[3]');
        UPDATE v SET a = '[4]' WHERE id = 'a'";
    sqlite.execute_batch(setup).unwrap();
    let search = |keys: &str| {
        let sql = format!("SELECT id FROM v WHERE a MATCH '[0]' AND k = 1 AND id IN ({keys})");
        outcome(&sqlite, &sql)
    };
    let nearest = Ok(vec![Value::Text("c".to_owned())]);
    assert_eq!(search("'a', 'c'"), nearest);
    assert_eq!(search("'gone', 'lost'"), Ok(Vec::new()));
    assert!(search("'c', 'gone'").unwrap_err().contains("subquery"));
    let existing = "SELECT id FROM v WHERE id IN ('c', 'gone')";
    assert_eq!(search(existing), nearest);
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

/// Returns a table in which the distance from zero rises with the key.
fn with_metadata() -> Connection {
    let sqlite = guarded();
    let setup = "CREATE VIRTUAL TABLE v USING vec0(id integer primary key, +note text,
            shard text partition key, e float[1], flag bool, n int, x double, at text,
            chunk_size=8);
        INSERT INTO v (id, shard, e, flag, n, x, at)
        SELECT column1, 'a', json_array(column1), column1 % 2, column2, column2 / 2.0, column3
        FROM (VALUES (1, 3, '2024-03-01 10:00'), (2, 0, ''), (3, -3, '2024-03-01 10:00:30'),
            (4, 4, '2024-03-01'), (5, -4, 'a'), (6, 9223372036854775807, 'A'), (7, 1, 'é'),
            (8, -9223372036854775808, '2024-03-01 10:00:31'), (9, 2, '3'),
            (10, 18014398509481984, '2024-03-01 10:00:29.999'), (11, 7, 'a' || char(1)))";
    sqlite.execute_batch(setup).unwrap();
    sqlite
}

fn search_with(sqlite: &Connection, filter: &str, k: u8) -> std::result::Result<String, String> {
    let sql = format!("SELECT id FROM v WHERE e MATCH '[0]' AND k = {k} AND {filter}");
    keys(sqlite, &sql)
}

fn assert_rows_of_a_scan(sqlite: &Connection, filter: &str) {
    for k in [1, 3, 20] {
        let scan = format!("SELECT id FROM v WHERE {filter} ORDER BY id LIMIT {k}");
        let expected = keys(sqlite, &scan).unwrap();
        assert_eq!(search_with(sqlite, filter, k), Ok(expected), "{filter}");
    }
}

#[test]
fn a_filter_on_metadata_selects_the_rows_of_a_scan() {
    let numbers = "NULL|0|1|2|3|3.0|3.5|-3.5|0.5|-0.5|4294967296|1e19|-1e19|9e999|\
        9223372036854775808.0|-9223372036854775808.0";
    let texts = "NULL|''|'a'|concat('a', char(1))|'b'|'é'|'2024-03-01'|'2024-03-01 1'|\
        '2024-03-01 10:00'|'2024-03-01 10:00:30'|'2024-03-01 10:00:30.5'";
    let all = ["=", "!=", "<", "<=", ">", ">="];
    let sqlite = with_metadata();
    for (column, operators, operands) in [
        ("flag", &all[..2], numbers),
        ("n", &all[..], numbers),
        ("x", &all[..], numbers),
        ("at", &all[..], texts),
    ] {
        for operand in operands.split('|') {
            for operator in operators {
                assert_rows_of_a_scan(&sqlite, &format!("{column} {operator} {operand}"));
            }
        }
    }
    for filter in [
        "n IN (4, 7.0, -3)",
        "at IN ('a', '2024-03-01 10:00:30')",
        "n BETWEEN 0.5 AND 3.5 AND at >= '2024-03-01 10:00:30' AND flag != 2 AND shard = 'a'",
    ] {
        assert_rows_of_a_scan(&sqlite, filter);
    }
}

#[test]
fn a_filter_that_a_search_cannot_apply_is_rejected_and_works_in_a_subquery() {
    let sqlite = with_metadata();
    let twelve = "UPDATE v SET at = 'twelve bytes' WHERE id = 9";
    sqlite.execute_batch(twelve).unwrap();
    for (filter, cause) in [
        ("at > 'b'", "exactly 12 bytes"),
        ("at = 'a' COLLATE NOCASE", "collation NOCASE"),
        ("shard = 'A' COLLATE NOCASE", "collation NOCASE"),
        ("at = 'a' || char(0)", "NUL"),
        ("at = 3", "CAST"),
        ("at = x'61'", "CAST"),
        ("n = '3'", "CAST"),
        ("shard = 3", "CAST"),
        ("shard > x'61'", "CAST"),
        ("flag = 'true'", "CAST"),
        ("n IN ('abc', 4)", "CAST"),
        ("n IN (NULL, 4)", "IN list"),
        ("n IN (3.5, 4)", "IN list"),
        ("at IN (NULL, 'a')", "IN list"),
        ("x = 9007199254740993", "no float equals"),
    ] {
        let error = search_with(&sqlite, filter, 3).unwrap_err();
        assert!(error.contains(cause), "{filter}: {error}");
        assert_rows_of_a_scan(&sqlite, &format!("id IN (SELECT id FROM v WHERE {filter})"));
    }
}

#[test]
fn a_condition_that_would_apply_after_the_search_is_rejected_and_works_in_a_subquery() {
    let sqlite = with_metadata();
    for filter in [
        "flag",
        "NOT flag",
        "v.\"FLAG\" IS TRUE",
        "(n > 0 AND (main.v.flag))",
        "n NOT IN (3, 0)",
        "n NOT BETWEEN 0 AND 3",
        "n % 2 = 0",
        "+n = 4",
        "n = 4 = 0",
        "n < x",
        "n = 4 OR at = 'a'",
        "n = 4 OR n > 6",
        "n = 4 OR 1",
        "n IN (4, 7) IS NOT TRUE",
        "CASE WHEN 1 AND 1 THEN n END = 4",
        "lower(at) = 'a'",
        "at NOT LIKE '2024%'",
        "at != 'a' COLLATE NOCASE",
        "at COLLATE NOCASE <> 'a'",
        "shard != ('A' COLLATE NOCASE)",
        "shard LIKE 'b%'",
        "length(note) > 0",
        "EXISTS (SELECT 1 WHERE v.n = 4)",
    ] {
        let found = search_with(&sqlite, &format!("({filter})"), 3);
        assert!(
            found.as_ref().is_err_and(|it| it.contains("IN (SELECT")),
            "{filter}: {found:?}"
        );
        assert_rows_of_a_scan(&sqlite, &format!("id IN (SELECT id FROM v WHERE {filter})"));
    }
}

#[test]
fn such_a_condition_is_found_wherever_the_search_is() {
    let sqlite = with_metadata();
    let setup = "CREATE TABLE q AS SELECT 1 AS id, '[0]' AS e, 'a' AS name;
        CREATE VIEW near AS SELECT id FROM v WHERE e MATCH '[0]' AND k = 2 AND flag;
        CREATE VIEW nested AS SELECT * FROM near";
    sqlite.execute_batch(setup).unwrap();
    for sql in [
        "SELECT id FROM v WHERE flag AND (k = 2 AND e MATCH '[0]') ORDER BY distance",
        "SELECT w.id FROM main.v w WHERE w.e MATCH '[0]' AND k = 2 AND w.flag",
        "SELECT id, lower(at) AS low FROM v WHERE e MATCH '[0]' AND k = 2 AND low = 'a'",
        "SELECT v.id FROM q JOIN v ON v.e MATCH q.e AND k = 2 WHERE lower(at) = q.name",
        "SELECT v.id FROM q LEFT JOIN v ON v.e MATCH q.e AND k = 2 AND flag",
        "SELECT v.id FROM v JOIN q ON q.id = v.id AND flag WHERE v.e MATCH '[0]' AND k = 2",
        "SELECT (SELECT id FROM v WHERE e MATCH q.e AND k = 1 AND lower(at) = q.name) FROM q",
        "WITH c AS (SELECT id FROM v WHERE e MATCH '[0]' AND k = 2 AND flag) SELECT * FROM c",
        "SELECT 1 UNION ALL SELECT id FROM v WHERE e MATCH '[0]' AND k = 2 AND flag",
        "SELECT * FROM nested",
        "DELETE FROM v WHERE e MATCH '[0]' AND k = 2 AND flag",
        "UPDATE v SET n = 1 WHERE e MATCH '[0]' AND k = 2 AND flag",
    ] {
        let found = outcome(&sqlite, sql);
        assert!(
            found.as_ref().is_err_and(|it| it.contains("IN (SELECT")),
            "{sql}: {found:?}"
        );
    }
}

#[test]
fn every_form_of_a_comparison_is_applied_by_the_search() {
    let sqlite = with_metadata();
    for filter in [
        "4 <= n",
        "(n) == (2 + 2)",
        "main.v.\"n\" <> 1 + 2",
        "n > 1 << 1",
        "n = '[4]' ->> 0",
        "n = CASE WHEN 1 = 1 AND 2 THEN 4 END",
        "n = (SELECT max(n) FROM v WHERE v.flag AND n % 2 = 1)",
        "n IN (SELECT w.n FROM v AS w WHERE NOT flag)",
        "(n = 4 OR n = -4 OR 7 = n)",
        "(n BETWEEN 1 AND 2 AND flag = true)",
        "at != '2024-03-01 10:00' COLLATE BINARY",
        "at = 'a' /* AND flag */ AND 'flag' != ''",
        "at = CAST(x'61' AS text)",
    ] {
        assert_rows_of_a_scan(&sqlite, filter);
    }
}

#[test]
fn joins_and_filters_around_a_search_apply_to_its_result() {
    let sqlite = with_metadata();
    let setup = "CREATE TABLE d (id INTEGER PRIMARY KEY, flag, size);
        INSERT INTO d VALUES (1, 0, 3), (2, 1, 9), (3, 1, 3);
        CREATE VIEW unused AS SELECT id FROM v WHERE e MATCH '[0]' AND k = 2 AND flag";
    sqlite.execute_batch(setup).unwrap();
    for (sql, expected) in [
        ("SELECT abs(n) + flag AS unused FROM v WHERE NEAR", "4,0,4"),
        ("SELECT id FROM v WHERE NEAR AND distance * 2 < 5", "1,2"),
        ("SELECT id FROM v WHERE NEAR AND distance > 1", "2,3,4"),
        ("SELECT n + 1 AS n FROM v WHERE NEAR AND n = 4", "5"),
        (
            "SELECT id FROM (SELECT * FROM v WHERE NEAR) WHERE flag",
            "1,3",
        ),
        (
            "WITH c AS (SELECT * FROM v WHERE NEAR) SELECT id FROM c WHERE n % 2 = 0",
            "2",
        ),
        (
            "SELECT v.id FROM v JOIN d ON d.id = v.id WHERE NEAR AND d.flag",
            "2,3",
        ),
        (
            "SELECT v.id FROM v, d WHERE NEAR AND d.id = v.id AND d.size = abs(v.n)",
            "1,3",
        ),
        (
            "SELECT v.id FROM v LEFT JOIN d ON d.id = v.id AND v.flag WHERE NEAR",
            "1,2,3",
        ),
        (
            "SELECT id FROM v WHERE NEAR UNION ALL SELECT id FROM v WHERE n % 7 = 0 AND x = 3.5",
            "1,2,3,11",
        ),
        ("SELECT sum(flag) FROM v WHERE NEAR HAVING sum(flag)", "2"),
    ] {
        let sql = sql.replace("NEAR", "e MATCH '[0]' AND k = 3");
        assert_eq!(keys(&sqlite, &sql).as_deref(), Ok(expected), "{sql}");
    }
}

#[test]
fn a_list_of_integer_keys_selects_the_rows_of_a_scan_or_is_rejected() {
    let sqlite = guarded();
    let setup = "CREATE VIRTUAL TABLE v USING vec0(id integer primary key, e float[1]);
        INSERT INTO v VALUES (0, '[1]'), (2, '[2]'), (3, '[3]'), (5, '[4]'), (6, '[5]'),
            (3000000000, '[6]'), (3000000001, '[7]'), (4294967301, '[8]')";
    sqlite.execute_batch(setup).unwrap();
    for (list, cause) in [
        ("5, 6", "32 bits"),
        ("2, 3, 1500000000, 3000000000, 3000000001", "32 bits"),
        ("NULL, 3", "integer"),
        ("'abc', 3", "integer"),
        ("2.5, 3", "integer"),
    ] {
        let found = search_with(&sqlite, &format!("id IN ({list})"), 9);
        let is_rejected = found.as_ref().is_err_and(|it| it.contains(cause));
        assert!(is_rejected, "{list}: {found:?}");
    }
    for list in ["2, 6", "3000000000, 3000000001", "2, 3.0, 4.5", "NULL, 0"] {
        assert_rows_of_a_scan(&sqlite, &format!("id IN ({list})"));
    }
}

#[test]
fn no_distance_compares_with_null() {
    let found = search_with(&with_metadata(), "distance > NULL", 3);
    assert_eq!(found.as_deref(), Ok(""));
}
