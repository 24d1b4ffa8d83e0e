//! Checks which conditions a search applies, and which it rejects.

use super::*;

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
fn a_comparison_that_the_library_gets_wrong_selects_the_rows_of_a_scan() {
    let sqlite = with_metadata();
    let setup = "UPDATE v SET at = 'twelve bytes' WHERE id = 9;
        INSERT INTO v (id, shard, e, flag, n, x, at)
        VALUES (12, 'b', '[12]', 0, 4, 0.1, 'b'), (13, 'c', '[13]', 1, 4, 9e999, 'c')";
    sqlite.execute_batch(setup).unwrap();
    for filter in [
        "at > 'b'",
        "at > 'b' AND shard IN ('a', 'c') AND id != 7",
        "at = 'a' || char(0)",
        "n IN (NULL, 4)",
        "n IN (3.5, 4)",
        "at IN (NULL, 'a', '')",
        "x = 9007199254740993",
        "x IN (0.1, 2, 9e999)",
        "flag IN (0, 2)",
        "flag > 0",
        "shard IN ('c', 'b')",
        "shard IN ('c', 'a', NULL) AND shard IN ('b', 'c', 'a') AND n = 4",
        "id IN (3)",
        "id = 12",
        "id > 4",
        "id != 1 AND id != 2",
        "id BETWEEN 5 AND 12 AND flag = 0",
        "(id = 5 OR id = 9)",
        "(id = 5 OR id = 7 OR id = 8) AND id != 5",
        "id = (SELECT max(id) FROM v)",
    ] {
        assert_rows_of_a_scan(&sqlite, filter);
    }
    let sql = "SELECT at || distance FROM v WHERE e MATCH ? AND k = ? AND id IN (?) AND at != ?";
    let found = sqlite.query_row(sql, ("[1]", 1, 5, "b"), |row| row.get::<_, String>(0));
    assert_eq!(found.unwrap(), "a4.0");
}

#[test]
fn a_value_of_another_type_is_rejected() {
    let sqlite = with_metadata();
    for filter in [
        "at = 3",
        "at = x'61'",
        "n = '3'",
        "shard = 3",
        "shard > x'61'",
        "flag = 'true'",
        "n IN ('abc', 4)",
        "id > '3'",
        "id IN ('2', '3')",
        "distance < '3'",
    ] {
        let error = search_with(&sqlite, filter, 3).unwrap_err();
        assert!(error.contains("CAST"), "{filter}: {error}");
    }
}

#[test]
fn a_condition_that_would_apply_after_the_search_is_rejected_and_works_in_a_subquery() {
    let sqlite = with_metadata();
    let setup = "CREATE TABLE d (size); INSERT INTO d VALUES (4), (7)";
    sqlite.execute_batch(setup).unwrap();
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
        "EXISTS (SELECT 1 FROM d WHERE size = n)",
        "n + 0 IN (SELECT size FROM d WHERE size > x)",
        "n + 0 = (SELECT count(*) FROM d) + 2",
        "at = 'a' COLLATE NOCASE",
        "shard = 'A' COLLATE NOCASE",
        "at IN (SELECT 'A' COLLATE NOCASE)",
        "at != 'b' AND lower(at) != 'a'",
        "n = 4 AND n != 3 AND +x != 2",
        "(n, at) IN (VALUES (4, '2024-03-01'), (-4, 'a'))",
        "(n, id) > (3, 1)",
        "id % 2 = 0",
        "+id = 4",
        "id NOT IN (1, 2)",
        "id = 4 OR id > 9",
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
        CREATE VIEW nested AS SELECT * FROM near;
        CREATE VIEW flagged AS SELECT id, e, k FROM v WHERE flag;
        CREATE TEMP VIEW temporary AS SELECT id FROM v WHERE e MATCH '[0]' AND k = 2 AND flag;
        CREATE TRIGGER searches AFTER INSERT ON q BEGIN
            SELECT id FROM v WHERE e MATCH new.e AND k = 2 AND (SELECT count(*) FROM q WHERE flag);
        END";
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
        "SELECT id FROM v WHERE at != 'a' COLLATE NOCASE AND e MATCH '[0]' LIMIT 2",
        "SELECT id FROM flagged WHERE e MATCH '[0]' AND k = 2",
        "SELECT * FROM temp.temporary",
        "INSERT INTO q VALUES (2, '[0]', 'b')",
        "; SELECT id FROM (SELECT * FROM v WHERE e MATCH '[0]' AND k = 2) WHERE flag",
        "SELECT id FROM v WHERE e MATCH '[0]' AND k = 2 AND distance * 2 > n",
        "SELECT v.id FROM v JOIN q USING (id) WHERE v.e MATCH '[0]' AND k = 2
         AND EXISTS (SELECT 1 FROM q AS other WHERE other.name = at)",
        "WITH c AS (SELECT id FROM v WHERE e MATCH '[0]' AND k = 2)
         SELECT c.id FROM q LEFT JOIN c USING (id) WHERE q.id = 1",
        "SELECT v.id FROM v JOIN q USING (id) WHERE v.e MATCH '[0]' AND k = 2 AND q.id = 1",
        "SELECT id FROM v WHERE e MATCH '[0]' AND flag ORDER BY distance LIMIT 2",
        "SELECT (SELECT n FROM v WHERE e MATCH '[0]' AND k = 1 AND id = q.id) FROM q",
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
        CREATE INDEX sizes ON d (size);
        CREATE TABLE tags (id INT, tag); INSERT INTO tags VALUES (2, 'a'), (3, 'b');
        CREATE INDEX tagged ON tags (tag, id);
        CREATE VIEW unused AS SELECT id FROM v WHERE e MATCH '[0]' AND k = 2 AND flag";
    sqlite.execute_batch(setup).unwrap();
    for (sql, expected) in [
        ("SELECT abs(n) + flag AS unused FROM v WHERE NEAR", "4,0,4"),
        ("SELECT id FROM v WHERE NEAR AND distance > 1", "2,3,4"),
        ("SELECT id FROM v WHERE NEAR AND 1 - distance > -1.5", "1,2"),
        (
            "SELECT id FROM v WHERE NEAR AND (random() IS NULL OR distance < 2)",
            "1",
        ),
        (
            "SELECT v.n FROM v JOIN d USING (id) WHERE NEAR
             AND EXISTS (SELECT 1 FROM d AS other WHERE other.size = d.size AND other.id != 2)",
            "3,-3",
        ),
        (
            "SELECT d.id FROM v JOIN d ON d.id = v.id WHERE NEAR
             AND EXISTS (SELECT 1 FROM tags WHERE tags.id = d.id)",
            "2,3",
        ),
        (
            "SELECT d.id FROM v JOIN d ON d.id = v.id WHERE NEAR
             AND EXISTS (SELECT 1 FROM tags WHERE tags.id = d.id AND tag = 'a')",
            "2",
        ),
        ("SELECT n + 1 AS n FROM v WHERE NEAR AND n = 4", "5"),
        (
            "SELECT id FROM (SELECT * FROM v WHERE NEAR LIMIT 3) WHERE flag",
            "1,3",
        ),
        (
            "WITH c AS MATERIALIZED (SELECT * FROM v WHERE NEAR) SELECT id FROM c WHERE n % 2 = 0",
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
        (
            "SELECT id FROM v WHERE n != 0 AND e MATCH '[0]' LIMIT 2",
            "1,3",
        ),
        ("SELECT id, min(n) FROM v WHERE NEAR", "3,-3"),
        ("SELECT count(DISTINCT flag) FROM v WHERE NEAR", "2"),
        ("SELECT DISTINCT flag FROM v WHERE NEAR", "1,0"),
        ("SELECT count(*) FROM v WHERE NEAR GROUP BY flag", "1,2"),
        ("SELECT id FROM v WHERE NEAR ORDER BY n LIMIT 1", "3"),
        ("SELECT id FROM v WHERE NEAR LIMIT 5 OFFSET 1", "2,3"),
        (
            "SELECT rank() OVER (ORDER BY distance) FROM v WHERE NEAR",
            "1,2,3",
        ),
        (
            "SELECT (SELECT size FROM d WHERE d.id = v.id) FROM v WHERE NEAR",
            "3,9,3",
        ),
        (
            "SELECT id FROM d WHERE id IN (SELECT n FROM v WHERE NEAR)",
            "3",
        ),
        ("SELECT d.id FROM d JOIN v ON size = n WHERE NEAR", "1,3"),
        (
            "SELECT ifnull(c.id, 0) FROM (SELECT id FROM v WHERE e MATCH '[0]' AND k = 2) AS c
             RIGHT JOIN d USING (id)",
            "1,2,0",
        ),
        (
            "WITH c AS (SELECT id FROM v WHERE e MATCH '[0]' AND k = 2)
             SELECT ifnull(c.id, 0) FROM d LEFT JOIN c USING (id) ORDER BY d.id",
            "1,2,0",
        ),
        (
            "SELECT v.id FROM d JOIN v ON e MATCH json_array(d.id) AND k = 1 AND v.id != d.id
                AND v.flag = d.flag AND v.id < 4",
            "2,1,1",
        ),
    ] {
        let sql = sql.replace("NEAR", "e MATCH '[0]' AND k = 3");
        assert_eq!(keys(&sqlite, &sql).as_deref(), Ok(expected), "{sql}");
    }
}

#[test]
fn a_list_of_integer_keys_selects_the_rows_of_a_scan() {
    let sqlite = guarded();
    let setup = "CREATE VIRTUAL TABLE v USING vec0(id integer primary key, e float[1]);
        INSERT INTO v VALUES (0, '[1]'), (2, '[2]'), (3, '[3]'), (5, '[4]'), (6, '[5]')";
    let distant = "INSERT INTO v VALUES (3000000000, '[6]'), (3000000001, '[7]'),
        (4294967301, '[8]'), (9223372036854775807, '[9]')";
    for rows in [setup, distant] {
        sqlite.execute_batch(rows).unwrap();
        for list in [
            "5, 6",
            "4294967298, 4294967301",
            "2, 3, 1500000000, 3000000000, 3000000001, 9223372036854775807",
            "NULL, 3",
            "2, 3.0, 5.5",
        ] {
            assert_rows_of_a_scan(&sqlite, &format!("id IN ({list})"));
        }
    }
}

#[test]
fn a_list_of_text_keys_may_contain_missing_keys() {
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
    assert_eq!(search("'c', 'gone'"), nearest);
    assert_eq!(search("'gone', 'lost'"), Ok(Vec::new()));
}

#[test]
fn a_scan_has_the_distances_and_the_errors_of_the_library() {
    for (column, stored) in [
        ("float[16]", "V"),
        ("float[16] distance_metric=L1", "V"),
        ("float[16] distance_metric=cos", "V"),
        ("int8[16]", "vec_quantize_int8(V, 'unit')"),
        ("i8[16] distance_metric=l1", "vec_quantize_int8(V, 'unit')"),
        ("bit[16]", "vec_quantize_binary(V)"),
    ] {
        let sqlite = guarded();
        let create = format!("CREATE VIRTUAL TABLE v USING vec0(other float[1], e {column})");
        sqlite.execute_batch(&create).unwrap();
        let vector = |seed| stored.replace('V', &vector(seed));
        for seed in 0..9 {
            let insert = format!("INSERT INTO v (other, e) VALUES ('[1]', {})", vector(seed));
            sqlite.execute_batch(&insert).unwrap();
        }
        for (sought, k, is_valid) in [
            (vector(9), 4, true),
            (vector(9), 0, true),
            (vector(9), -1, false),
            (vector(9), 5000, false),
            ("'[1]'".to_owned(), 4, false),
        ] {
            let search = format!("SELECT round(distance, 4) FROM v WHERE e MATCH {sought}");
            let expected = outcome(&sqlite, &format!("{search} AND k = {k}"));
            assert_eq!(expected.is_ok(), is_valid, "{expected:?}");
            for filter in ["rowid > 0", "rowid != 0"] {
                let found = outcome(&sqlite, &format!("{search} AND k = {k} AND {filter}"));
                assert_eq!(found, expected, "{column}: {filter}");
            }
        }
    }
}

#[test]
fn a_search_selects_the_rows_of_a_write_also_in_a_trigger() {
    let sqlite = with_metadata();
    let writes = "CREATE TABLE q (id, e); CREATE TABLE found (id);
        CREATE TRIGGER searches AFTER INSERT ON q BEGIN
            INSERT INTO found SELECT v.id FROM v JOIN q ON q.id < v.id
            WHERE v.e MATCH new.e AND k = 2 AND v.id > new.id;
        END;
        DELETE FROM v WHERE e MATCH '[0]' AND k = 2 AND id > 3;
        UPDATE v SET n = 99 WHERE e MATCH '[0]' AND k = 1 AND id > 3;
        INSERT INTO q VALUES (2, '[0]')";
    sqlite.execute_batch(writes).unwrap();
    assert_eq!(keys(&sqlite, "SELECT id FROM found").unwrap(), "3,6");
    assert_eq!(keys(&sqlite, "SELECT id FROM v WHERE n = 99").unwrap(), "6");
}

#[test]
fn no_distance_compares_with_null() {
    let found = search_with(&with_metadata(), "distance > NULL", 3);
    assert_eq!(found.as_deref(), Ok(""));
}
