//! Shadow tables, tables that only have their names, and schemas that can't be opened.

use crate::fixture::{Fixture, only, transaction};
use sqlrep_sql::{
    Functions, OpenTransaction, Outcome, Request, Rules, SchemaCheck, SqlFailure, SqlSettings, Stop,
};
use sqlrep_store::PinKind;
use sqlrep_vfs::PageSource;
use std::sync::Arc;

const CONTENT: &str = "CREATE TABLE recipe_content (id INTEGER PRIMARY KEY, body)";
const INDEX: &str =
    "CREATE VIRTUAL TABLE recipe USING fts5(body, content=recipe_content, content_rowid=id)";
const TRIGGER: &str = "CREATE TRIGGER indexed AFTER INSERT ON recipe_content BEGIN
    INSERT INTO recipe (rowid, body) VALUES (new.id, new.body); END";
const UNREADABLE: &str = "the schema of this database can't be opened";

fn call_with(arguments: usize) -> String {
    format!("max({})", vec!["1"; arguments].join(", "))
}

fn find_problem(fixture: &Fixture, rules: Rules) -> Option<String> {
    let check = SchemaCheck {
        store: &fixture.store,
        env: &fixture.env,
        settings: &fixture.settings,
        functions: &Functions::default(),
        is_replayed: true,
        rules,
    };
    let pages: Arc<dyn PageSource> = Arc::new(fixture.store.pin(PinKind::Sql));
    check.find_problem(&pages).unwrap()
}

#[test]
fn a_table_of_external_content_is_an_ordinary_table() {
    for order in [[CONTENT, INDEX, TRIGGER], [INDEX, CONTENT, TRIGGER]] {
        for mut fixture in Fixture::both(&SqlSettings::default()) {
            for sql in order {
                fixture.run(sql);
            }
            fixture.run("INSERT INTO recipe_content (body) VALUES ('plum jam')");
            fixture.run("VACUUM");
            fixture.reopen();
            fixture.run("ALTER TABLE recipe_content ADD COLUMN author");
            fixture.run("UPDATE recipe_content SET author = 'a'");
            assert_eq!(fixture.text("SELECT body FROM recipe('plum')"), "plum jam");
            assert_eq!(find_problem(&fixture, Rules::V11), None);
            let problem = find_problem(&fixture, Rules::V10).unwrap();
            assert!(problem.contains("shadow tables"), "{problem}");
            fixture.run("DROP TABLE recipe_content");
        }
    }
}

#[test]
fn the_options_of_a_virtual_table_decide_which_shadow_tables_it_has() {
    for (module, suffix, is_shadow) in [
        ("fts5(a)", "content", true),
        ("fts5(content)", "content", true),
        ("fts5(a, content='')", "content", false),
        ("fts5(a, CONT = \"x\")", "content", false),
        (
            "fts5(a UNINDEXED, b, content='', contentless_unindexed=1)",
            "content",
            true,
        ),
        ("fts5(a)", "docsize", true),
        ("fts5(a, columnsize=0)", "docsize", false),
        ("fts5(a, columnsize=0, col=1)", "docsize", true),
        ("fts5(a)", "tags", false),
        ("fts4(a)", "content", true),
        ("fts4(a, content=x)", "content", false),
        ("fts4(a)", "docsize", true),
        ("fts4(a, matchinfo=fts3)", "docsize", false),
        ("fts3(a, content=x)", "content", true),
        ("fts3(a)", "docsize", false),
        ("rtree(id, a, b)", "parent", true),
        ("vec0(e float[2], m integer)", "metadatachunks00", true),
        ("vec0(e float[2])", "notes", false),
    ] {
        let mut fixture = Fixture::new();
        fixture.run(&format!("CREATE VIRTUAL TABLE \"V w\" USING {module}"));
        let table = format!("\"v W_{suffix}\"");
        if !is_shadow {
            fixture.run(&format!("CREATE TABLE {table} (a)"));
        }
        match fixture.execute(&format!("DELETE FROM {table}")) {
            Outcome::Failed(error) => assert!(
                is_shadow && error.message.ends_with("may not be modified"),
                "{module} {suffix}: {error:?}"
            ),
            _ => assert!(!is_shadow, "{module} {suffix}"),
        }
    }
}

#[test]
fn shadow_tables_stay_protected() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        fixture.run(&format!("{CONTENT}; {INDEX}; {TRIGGER}"));
        fixture.run(
            "CREATE TABLE t (a); CREATE TRIGGER w AFTER INSERT ON t BEGIN DELETE FROM recipe_idx; END;
             CREATE VIRTUAL TABLE old USING fts3(a);
             CREATE TABLE new_stat (id INTEGER PRIMARY KEY, value);
             CREATE TRIGGER s AFTER INSERT ON new_stat BEGIN SELECT 1; END",
        );
        let before = fixture.checksum();
        let on_data = "TRIGGER x AFTER INSERT ON recipe_data BEGIN SELECT 1; END";
        for (sql, expected) in [
            (
                "INSERT INTO recipe_data VALUES (77, x'00')",
                "not be modified",
            ),
            ("UPDATE main.RECIPE_CONFIG SET v = 9", "not be modified"),
            ("DELETE FROM recipe_docsize", "not be modified"),
            ("INSERT INTO t VALUES (1)", "recipe_idx may not be modified"),
            ("DROP TABLE recipe_data", "not be dropped"),
            ("ALTER TABLE recipe_data ADD COLUMN c", "not be altered"),
            ("ALTER TABLE recipe_data RENAME TO d", "not be altered"),
            (
                "ALTER TABLE recipe_data ALTER COLUMN block TO block",
                "not be altered",
            ),
            (&format!("CREATE {on_data}"), "triggers on shadow tables"),
            (
                &format!("CREATE TEMP {on_data}"),
                "triggers on shadow tables",
            ),
            ("CREATE TABLE old_stat (a)", "reserved for internal use"),
            (
                "ALTER TABLE new_stat RENAME TO old_stat",
                "can't have triggers",
            ),
            (
                "CREATE VIRTUAL TABLE new USING fts3(a)",
                "can't have triggers",
            ),
            (
                "ALTER TABLE t RENAME TO sqlrep_counters",
                "reserved for the server",
            ),
            ("DELETE FROM sqlite_schema", "not be modified"),
            ("PRAGMA writable_schema = ON", "writable_schema"),
            ("PRAGMA schema_version = 1", "schema_version"),
        ] {
            let error = fixture.error(sql);
            assert!(error.message.contains(expected), "{sql}: {error:?}");
        }
        assert_eq!(fixture.checksum(), before);
    }
}

#[test]
fn a_shadow_table_is_protected_again_when_its_drop_is_undone() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE VIRTUAL TABLE f USING fts5(a)");
    let mut reply = fixture.write(&transaction(&[
        "SAVEPOINT s",
        "DROP TABLE f",
        "CREATE TABLE f_data (a)",
        "DELETE FROM f_data",
        "ROLLBACK TO s",
        "DELETE FROM f_data",
    ]));
    assert_eq!(reply.outcomes.len(), 6, "{reply:?}");
    let Some(Outcome::Failed(error)) = reply.outcomes.pop() else {
        panic!("{reply:?}");
    };
    assert_eq!(error.message, "table f_data may not be modified");
}

/// The module compiles its own writes while SQLite compiles the first statement that uses it.
#[test]
fn the_first_use_of_an_r_tree_is_not_taken_for_a_change_of_its_shadow_tables() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE VIRTUAL TABLE r USING rtree(id, a, b); CREATE TABLE t (a)");
    for sql in [
        "INSERT INTO r VALUES (1, 2, 3)",
        "INSERT INTO t SELECT id FROM r",
        "DELETE FROM r",
    ] {
        fixture.reopen();
        assert_eq!(fixture.run(sql).rows_affected, 1);
    }
    fixture.reopen();
    let error = fixture.error("DELETE FROM r_node WHERE nodeno NOT IN (SELECT id FROM r)");
    assert_eq!(error.message, "table r_node may not be modified");
}

#[test]
fn a_function_takes_as_many_arguments_as_in_sqlite() {
    let mut fixture = Fixture::new();
    let view = |arguments| format!("CREATE VIEW v AS SELECT {}", call_with(arguments));
    fixture.writer.begin_entry_under(Rules::V10);
    assert!(fixture.error(&view(128)).message.contains("too many"));
    fixture.writer.begin_entry_under(Rules::V11);
    assert!(fixture.error(&view(1001)).message.contains("too many"));
    fixture.run(&view(1000));
    assert_eq!(fixture.text("SELECT * FROM v"), "1");
    assert_eq!(find_problem(&fixture, Rules::V11), None);
    let problem = find_problem(&fixture, Rules::V10).unwrap();
    assert!(problem.contains("too many arguments"), "{problem}");
}

#[test]
fn earlier_rules_keep_their_errors_and_fail_requests_on_a_schema_that_they_cant_open() {
    let mut fixture = Fixture::new();
    fixture.writer.begin_entry_under(Rules::V10);
    fixture.run(&format!("{CONTENT}; {INDEX}"));
    let error = fixture.error(TRIGGER);
    assert_eq!(error.message, "cannot create triggers on shadow tables");
    let insert = "INSERT INTO recipe_content (body) VALUES ('a')";
    let error = fixture.error(insert);
    assert_eq!(error.message, "table recipe_content may not be modified");

    fixture.writer.begin_entry_under(Rules::V11);
    fixture.run(TRIGGER);
    let before = fixture.checksum();
    fixture.writer.begin_entry_under(Rules::V10);
    for _ in 0..3 {
        assert_eq!(
            fixture.error("CREATE TABLE t (a)").message,
            "the schema of this database can't be opened: malformed database schema (indexed) - \
             cannot create triggers on shadow tables; load a corrected database, or raise any \
             limit that the schema exceeds, or finish upgrading the cluster"
        );
    }
    let begun = OpenTransaction::begin(&mut fixture.writer, Stop::default());
    assert!(matches!(begun, Err(SqlFailure::Schema { .. })), "{begun:?}");
    assert_eq!(fixture.writer.take_internal_error(), None);
    assert_eq!(fixture.checksum(), before);
    fixture.writer.begin_entry_under(Rules::V11);
    fixture.run(insert);
}

#[test]
fn a_schema_above_a_lowered_limit_fails_requests_with_an_sql_error() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t (a)");
    fixture.run(&format!("CREATE VIEW v AS SELECT {}", call_with(9)));
    fixture.settings.function_arguments_max = 8;
    fixture.reopen();
    let error = fixture.query_error("SELECT 1");
    assert!(error.message.starts_with(UNREADABLE), "{error:?}");
    assert!(error.message.contains("too many arguments"), "{error:?}");
    let mut reader = fixture.reader();
    assert!(reader.is_read_only(&Request::query("SELECT 1")).unwrap());
    assert!(!reader.is_read_only(&Request::query("DROP VIEW v")).unwrap());
    assert!(find_problem(&fixture, Rules::V11).is_some());

    // The writer applies the limit only when it reads the schema again, as after this rollback.
    fixture.write(&transaction(&["CREATE TABLE u (a)", "nonsense"]));
    let Outcome::Failed(error) = only(fixture.write(&Request::execute("DROP VIEW v"))) else {
        panic!("the schema wasn't read again");
    };
    assert!(error.message.starts_with(UNREADABLE), "{error:?}");
    fixture.run("DROP VIEW v");
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "0");
}
