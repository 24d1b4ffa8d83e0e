//! Vector search with sqlite-vec.

use crate::fixture::{Fixture, transaction, untimed};
use crate::sessions::{attempt, commit, draft, run};
use sqlrep_sql::{Outcome, ReadLimits, Request, Rules, SqlSettings, Value};
use sqlrep_vfs::MemoryPool;
use xxhash_rust::xxh3::xxh3_64;

const CREATE: &str = "CREATE VIRTUAL TABLE v USING vec0(
    id integer primary key, e float[2], label text, +note text, chunk_size=8)";

const SEARCH: &str = "SELECT group_concat(id) FROM v WHERE e MATCH '[0.9, 0]' AND k = 2";

fn filled(mut fixture: Fixture) -> Fixture {
    fixture.run(CREATE);
    fixture.run(
        "INSERT INTO v VALUES (1, '[0, 0]', 'longer than twelve bytes', 'a'),
             (2, '[1, 0]', 'short', 'b'), (3, '[5, 5]', 'short', 'c')",
    );
    fixture
}

fn random_request(seed: u64) -> Request {
    let random = xxh3_64(&seed.to_le_bytes());
    let (id, e) = (
        random / 16 % 50,
        "json_array(random() / 3e17, random() / 7e18)",
    );
    let insert = format!("INSERT INTO v VALUES ({id}, {e}, hex(randomblob({id} % 12)), 'n')");
    let delete = format!("DELETE FROM v WHERE id BETWEEN {id} AND {id} + 3");
    Request::execute(match random % 16 {
        0 => {
            return transaction(&[
                "SAVEPOINT s",
                &delete,
                "ROLLBACK TO s",
                "RELEASE s",
                &insert,
            ]);
        }
        1 => return transaction(&[&delete, &insert, "SELECT nothing"]),
        2 => delete,
        3 => format!("UPDATE v SET e = vec_normalize({e}), label = '{seed}' WHERE id = {id}"),
        4 => format!("UPDATE v SET e = vec_normalize('[0, 0]') WHERE id = {id}"),
        5 => format!("INSERT INTO v VALUES ({id}, {e}, 'wrong type of note', 1)"),
        6 => format!(
            "INSERT INTO t SELECT vec_distance_cosine(e, {e}), label REGEXP '^[0-7]' FROM v
             ORDER BY vec_distance_l2(e, '[1, 1]') NULLS LAST LIMIT 2"
        ),
        7 if id < 10 => "VACUUM".to_owned(),
        8 if id < 20 => "CREATE VIRTUAL TABLE w USING vec0(e int8[4]); DROP TABLE w".to_owned(),
        _ => insert,
    })
}

/// Rule 33: neither the history of a connection nor its thread's private connection matters.
#[test]
fn replicas_stay_identical_even_if_one_is_reopened() {
    let [mut steady, mut reopened] = [Fixture::new(), Fixture::new()].map(|fixture| {
        let mut fixture = filled(fixture);
        fixture.run("CREATE TABLE t (distance, matches)");
        fixture
    });
    for seed in 0..400 {
        if seed % 7 == 0 {
            reopened.reopen();
        }
        let request = random_request(seed);
        let replies = [&mut steady, &mut reopened].map(|one| untimed(one.write(&request)));
        assert_eq!(replies[0], replies[1], "{request:?}");
        assert_eq!(steady.checksum(), reopened.checksum(), "{request:?}");
        assert_eq!(steady.writer.take_internal_error(), None, "{request:?}");
    }
    let sql = "SELECT (SELECT count(note) FROM v) > 16 AND (SELECT count(distance) FROM t) > 16";
    assert_eq!(steady.text(sql), "1");
    assert_eq!(steady.text("PRAGMA integrity_check"), "ok");
}

/// These values must be the same on every processor.
#[test]
fn computed_floats_have_frozen_bits() {
    let sql = "SELECT concat_ws(' ', hex(vec_normalize('[0, 0]')), hex(vec_sub(i, i)),
            hex(vec_normalize(a)), hex(vec_f32(json_array(vec_distance_l2(a, b),
            vec_distance_cosine(a, b)))))
        FROM (SELECT '[0.1, 0.7, -0.3]' AS a, '[0.9, 0.2, 0.6]' AS b, x'0000807F' AS i)";
    assert_eq!(
        Fixture::new().text(sql),
        "0000C07F0000C07F 0000C07F 3E50053E6C4C693F5EF8C7BE 3FE4A63FCBD9703F"
    );
}

#[test]
fn only_statement_mode_rejects_a_search_in_a_write() {
    let [mut statement, mut page] = Fixture::both(&SqlSettings::default()).map(filled);
    for (sql, name) in [
        (SEARCH, "MATCH on a vec0 table"),
        ("SELECT vec_debug()", "vec_debug"),
    ] {
        let write = format!("DROP TABLE IF EXISTS t; CREATE TABLE t AS {sql}");
        let error = statement.error(&write).message;
        assert!(error.contains(&format!("{name} isn't allowed in a request that writes")));
        page.run(&write);
        assert_eq!(page.text("SELECT * FROM t"), statement.text(sql));
    }
    assert_eq!(statement.text(SEARCH), "2,1");
    let null = format!("SELECT count(*) FROM ({SEARCH} AND label > NULL GROUP BY id + 0)");
    assert_eq!(statement.text(&null), "0");
}

/// The check compiles the statement again while it runs, under the authorizer.
#[test]
fn a_filter_applies_before_k_or_is_rejected_on_every_kind_of_connection() {
    let [statement, mut page] = Fixture::both(&SqlSettings::default()).map(filled);
    let filtered = format!("{SEARCH} AND id != 2 AND label IN ('short', NULL)");
    assert_eq!(statement.text(&filtered), "3");
    page.run(&format!("CREATE TABLE t AS {filtered}"));
    assert_eq!(page.text("SELECT * FROM t"), "3");
    let late =
        format!("CREATE TEMP VIEW late AS {SEARCH} AND id % 2; INSERT INTO t SELECT * FROM late");
    let error = page.error(&late).message;
    assert!(error.contains("IN (SELECT"), "{error}");
}

#[test]
fn invalid_statements_are_rejected_and_change_nothing() {
    let wide: String = (0..16).map(|at| format!("+c{at} text, ")).collect();
    let wide = format!("CREATE VIRTUAL TABLE w USING vec0({wide} e float[2])");
    for mut fixture in Fixture::both(&SqlSettings::default()).map(filled) {
        let before = fixture.checksum();
        for (sql, message) in [
            (
                "INSERT INTO v VALUES (4, '[1, 2]', 'a', 5)",
                "Auxiliary column type",
            ),
            (
                "INSERT INTO v VALUES (4, '[1, 2]', 5, 'a')",
                "Expected text",
            ),
            (
                "INSERT INTO v VALUES (4, '[1]', 'a', 'a')",
                "Dimension mismatch",
            ),
            (
                "INSERT INTO v VALUES (4, '[1, nan]', 'a', 'a')",
                "decimal numbers",
            ),
            ("UPDATE v SET e = '[]'", "decimal numbers"),
            ("SELECT * FROM vec_each('[0x1]')", "decimal numbers"),
            (
                "SELECT vec_bit(zeroblob(2000000))",
                "longer than 1048576 bytes",
            ),
            ("ALTER TABLE v RENAME TO w", "can't be renamed"),
            ("DELETE FROM v_chunks", "may not be modified"),
            ("DELETE FROM v_vector_chunks00", "may not be modified"),
            ("DROP TABLE V_VECTOR_CHUNKS00", "may not be modified"),
            (
                "CREATE VIRTUAL TABLE w USING vec0(\"e\" float[2])",
                "can't be quoted",
            ),
            (
                "CREATE VIRTUAL TABLE w USING vec0(e float[4294967298])",
                "too large",
            ),
            (&wide, "first 16 columns"),
        ] {
            let error = fixture.error(sql);
            assert!(error.message.contains(message), "{sql}: {error:?}");
            assert_eq!(fixture.checksum(), before, "{sql}");
        }
        fixture.run("DROP TABLE v");
        let left = "SELECT group_concat(name) FROM sqlite_schema";
        assert_eq!(fixture.text(left), "sqlite_sequence");
    }
}

#[test]
fn version_10_stores_only_finite_vectors() {
    let (nan, infinity) = ("x'0000c07f00000000'", "x'00000000000080ff'");
    for mut fixture in Fixture::both(&SqlSettings::default()).map(filled) {
        for vector in [nan, infinity, "'[0, 1e39]'", "vec_normalize('[0, 0]')"] {
            for sql in [
                format!("INSERT INTO v VALUES (4, {vector}, 'a', 'a')"),
                format!("UPDATE v SET e = {vector}"),
            ] {
                let message = fixture.error(&sql).message;
                assert_eq!(message, "invalid vector: it contains NaN or infinity");
            }
        }
        fixture.run("INSERT INTO v VALUES (4, '[3.4e38, -1e-45]', 'a', 'a')");
        fixture.run("CREATE VIRTUAL TABLE w USING vec0(a int8[8], b bit[64])");
        fixture.run(&format!(
            "INSERT INTO w (a, b) VALUES (vec_int8({nan}), vec_bit({nan}))"
        ));
    }

    let mut fixture = filled(Fixture::new());
    for (id, rules) in [(7, Rules::V7), (9, Rules::V9)] {
        fixture.writer.begin_entry_under(rules);
        fixture.run(&format!("INSERT INTO v VALUES ({id}, {nan}, 'a', 'a')"));
    }
    fixture.writer.begin_entry_under(Rules::V10);
    fixture.run("UPDATE v SET label = 'old' WHERE id = 9; DELETE FROM v WHERE id = 7");
    assert_eq!(fixture.text("SELECT id FROM v WHERE label = 'old'"), "9");
}

#[test]
fn a_session_is_replayed_and_never_commits_part_of_a_row() {
    let mut fixture = filled(Fixture::new());
    let mut session = draft(&fixture);
    let texts = [
        "INSERT INTO v VALUES (4, '[0.9, 0]', 'new', 'd')",
        "INSERT INTO v VALUES (4, '[7, 7]', 'duplicate', 'd')",
        "UPDATE v SET label = 'changed', e = '[1]' WHERE id = 4",
        "SELECT id FROM v ORDER BY vec_distance_l2(e, '[0, 0]')",
    ];
    run(&mut session, &texts);
    assert_eq!(fixture.write(&commit(&mut session)).outcomes, []);
    assert_eq!(fixture.text(SEARCH), "4,2");
    assert_eq!(fixture.text("SELECT label FROM v WHERE id = 4"), "new");
    let partial = ["INSERT INTO v VALUES (5, '[1, 2]', NULL, 'e')"];
    let (reply, open) = attempt(&mut draft(&fixture), &partial);
    assert!(!open && reply.all_failed(), "{reply:?}");
}

/// Rule 45: sqlite-vec doesn't check all of its allocations, so each of them must be survivable.
#[test]
fn any_allocation_may_reach_the_memory_limit() {
    let spaces = "'[1,' || printf('%.*c', 3000, ' ') || '2]'";
    for sql in [
        format!("SELECT vec_add({spaces}, {spaces})"),
        format!("SELECT * FROM vec_each({spaces})"),
        format!("INSERT INTO v VALUES (4, {spaces}, 'longer than twelve bytes', 'd')"),
        format!("{SEARCH} AND label IN ('short', 'other')"),
        format!("{SEARCH} AND id != 1"),
        format!("{SEARCH} AND id > 1"),
        "DELETE FROM v".to_owned(),
        "DROP TABLE v".to_owned(),
    ] {
        let mut fixture = filled(Fixture::page_mode(SqlSettings::default()));
        let before = fixture.checksum();
        let mut limit = 0;
        while let Outcome::Failed(error) = {
            fixture.writer.set_memory_limit(limit);
            fixture.writer.begin_entry();
            fixture.execute(&sql)
        } {
            assert!(
                error.message.contains("bytes of memory"),
                "{sql}: {error:?}"
            );
            assert_eq!(fixture.checksum(), before, "{sql}");
            limit += 300;
        }
        assert!(limit > 3000, "{sql}");
    }
}

#[test]
fn a_search_that_exceeds_the_memory_pool_fails() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE VIRTUAL TABLE v USING vec0(e float[4096])");
    let mut reader = fixture.reader().with_memory_pool(&MemoryPool::new(1 << 20));
    let search = Request::query("SELECT rowid FROM v WHERE e MATCH zeroblob(16384) AND k = 1");
    let reply = reader.run(&search, &ReadLimits::default()).unwrap();
    let message = |error: &sqlrep_sql::SqlError| error.message.contains("--memory");
    assert!(matches!(&reply.outcomes[..], [Outcome::Failed(error)] if message(error)));
    assert_eq!(fixture.values("SELECT * FROM v"), Vec::<Vec<Value>>::new());
}
