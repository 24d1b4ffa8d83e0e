//! Toggling foreign keys for one request or session, as needed to rebuild a table
//! (<https://sqlite.org/lang_altertable.html>, section 7).

use crate::fixture::{Fixture, transaction};
use sqlrep_env::UnixMillis;
use sqlrep_sql::{
    ConnectionCounters, Draft, ExecutionContext, OpenTransaction, Outcome, Reply, Request, Rules,
    SqlSettings, Statement, Stop,
};
use sqlrep_store::PinKind;
use std::sync::Arc;

const OFF: &str = "PRAGMA foreign_keys=OFF";
const ON: &str = "PRAGMA foreign_keys=ON";

const REBUILD: [&str; 4] = [
    "CREATE TABLE new_p(id INTEGER PRIMARY KEY, name TEXT NOT NULL DEFAULT '')",
    "INSERT INTO new_p(id) SELECT id FROM p",
    "DROP TABLE p",
    "ALTER TABLE new_p RENAME TO p",
];

/// A statement that makes a later `PRAGMA foreign_keys` of its transaction ineffective.
const USE: &str = "CREATE TABLE migrations(name)";

/// Creates two parent rows with one child row each, with foreign keys enforced.
fn parent_child_fixtures() -> [Fixture; 2] {
    let mut fixtures = Fixture::both(&SqlSettings {
        foreign_keys: true,
        ..SqlSettings::default()
    });
    for fixture in &mut fixtures {
        fixture.run("CREATE TABLE p(id INTEGER PRIMARY KEY); INSERT INTO p VALUES (1), (2)");
        fixture
            .run("CREATE TABLE c(p REFERENCES p ON DELETE CASCADE); INSERT INTO c VALUES (1), (2)");
    }
    fixtures
}

fn separate(statements: &[&str]) -> Request {
    Request {
        transaction: false,
        ..transaction(statements)
    }
}

fn has_failed(reply: &Reply) -> bool {
    let failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
    reply.outcomes.iter().any(failed)
}

/// Runs the rebuild as a list and as a single text, with the request's transaction flag and with
/// its own BEGIN and COMMIT.
#[test]
fn a_rebuilt_table_keeps_the_rows_that_refer_to_it() {
    let list = [&[OFF][..], &REBUILD, &[ON]].concat();
    let own = [
        &[OFF, "BEGIN"][..],
        &REBUILD,
        &["PRAGMA foreign_key_check", "COMMIT", ON],
    ]
    .concat();
    let text = own.join(";\n");
    for request in [
        transaction(&list),
        separate(&list),
        transaction(&own),
        separate(&own),
        separate(&[&text]),
        transaction(&[&text]),
    ] {
        for mut fixture in parent_child_fixtures() {
            let reply = fixture.write(&request);
            assert!(!has_failed(&reply), "{request:?}: {reply:?}");
            assert_eq!(reply.outcomes.len(), request.statements.len());
            assert_eq!(fixture.text("SELECT count(*) FROM c"), "2");
            assert_eq!(fixture.text("SELECT count(name) FROM p"), "2");
            // The next request uses the cluster's setting again.
            assert!(
                fixture
                    .error("INSERT INTO c VALUES (3)")
                    .message
                    .contains("FOREIGN KEY")
            );
            fixture.run("DELETE FROM p WHERE id = 1");
            assert_eq!(fixture.text("SELECT count(*) FROM c"), "1");
        }
    }
}

/// SQLite would ignore the pragma inside a transaction, and the rebuild would lose rows.
#[test]
fn late_or_ineffective_pragma_rejects_the_whole_request() {
    let late = [&["INSERT INTO p VALUES (3)", OFF][..], &REBUILD].concat();
    for (request, words) in [
        (transaction(&late), "no effect within a transaction"),
        (separate(&[OFF]), "nothing stands behind"),
        (separate(&["DELETE FROM p", OFF]), "nothing stands behind"),
        (
            separate(&["DELETE FROM p", "PRAGMA encoding='UTF-16'"]),
            "fixed when the database is made",
        ),
        (
            separate(&["DELETE FROM p", "COMMIT"]),
            "transactions can't be",
        ),
        (
            separate(&["BEGIN", "DELETE FROM p"]),
            "transactions can't be",
        ),
    ] {
        for mut fixture in parent_child_fixtures() {
            let reply = fixture.write(&request);
            let [Outcome::Failed(error)] = &reply.outcomes[..] else {
                panic!("{request:?}: {reply:?}")
            };
            assert!(error.message.contains(words), "{error}");
            assert!(
                error.message.ends_with("Nothing of the request was done"),
                "{error}"
            );
            assert_eq!(fixture.text("SELECT count(*) FROM p"), "2");
            assert_eq!(fixture.text("SELECT count(*) FROM c"), "2");
        }
    }
}

#[test]
fn request_enclosed_in_begin_and_commit_is_atomic() {
    for mut fixture in parent_child_fixtures() {
        let own = [
            "BEGIN",
            "INSERT INTO p VALUES (3)",
            "INSERT INTO p VALUES (1)",
            "COMMIT",
        ];
        let reply = fixture.write(&separate(&own));
        assert_eq!(reply.outcomes.len(), 3, "{reply:?}");
        assert!(matches!(reply.outcomes[2], Outcome::Failed(_)));
        assert_eq!(fixture.text("SELECT count(*) FROM p"), "2");
        let nested = [
            "BEGIN",
            "SAVEPOINT a",
            "DELETE FROM p",
            "ROLLBACK TO a",
            "RELEASE a",
            "END",
        ];
        assert!(!has_failed(&fixture.write(&separate(&nested))));
        assert_eq!(fixture.text("SELECT count(*) FROM p"), "2");
    }
}

#[test]
fn deferral_ends_at_the_next_commit() {
    const DEFER: &str = "PRAGMA defer_foreign_keys=ON";
    let swapped = ["INSERT INTO c VALUES (7)", "INSERT INTO p VALUES (7)"];
    for mut fixture in parent_child_fixtures() {
        let deferred = [DEFER, swapped[0], swapped[1]];
        assert!(!has_failed(&fixture.write(&transaction(&deferred))));
        assert!(has_failed(
            &fixture.write(&transaction(&[DEFER, "INSERT INTO c VALUES (8)"]))
        ));
        assert!(has_failed(
            &fixture.write(&transaction(&["INSERT INTO c VALUES (8)"]))
        ));
        assert!(!has_failed(
            &fixture.write(&separate(&["DELETE FROM c", DEFER]))
        ));
        assert!(has_failed(&fixture.write(&transaction(&[
            "INSERT INTO c VALUES (8)",
            "INSERT INTO p VALUES (8)"
        ]))));
        assert_eq!(fixture.text("SELECT count(*) FROM p"), "3");
    }
}

fn context() -> ExecutionContext {
    ExecutionContext {
        now: UnixMillis(1),
        seed: 1,
    }
}

/// In statement mode, the replay of the transaction repeats the pragma.
#[test]
fn draft_can_disable_foreign_keys_before_its_first_statement() {
    let [mut fixture, _] = parent_child_fixtures();
    let pin = Arc::new(fixture.store.pin(PinKind::Sql));
    let mut draft = Draft::begin(&fixture.store, &fixture.env, &fixture.settings, pin).unwrap();
    let mut run = |statements: &[&str]| draft.run(&transaction(statements), context).unwrap();
    assert!(!has_failed(&run(&["PRAGMA foreign_keys", OFF]).reply));
    assert!(!has_failed(&run(&REBUILD).reply));
    // A late pragma that cannot lose rows is ignored, as in SQLite.
    assert!(!has_failed(&run(&[ON, "INSERT INTO c VALUES (9)"]).reply));
    let committed = draft.commit().unwrap().unwrap().unwrap();
    fixture.reopen();
    assert_eq!(fixture.write(&committed), Reply::default());
    assert_eq!(fixture.text("SELECT count(*) FROM c"), "3");
    assert!(
        fixture
            .error("INSERT INTO c VALUES (8)")
            .message
            .contains("FOREIGN KEY")
    );
}

/// In page mode, the session runs on the writer that later requests also use.
#[test]
fn late_pragma_in_a_session_rejects_the_whole_call() {
    let [_, mut fixture] = parent_child_fixtures();
    let mut open_transaction =
        OpenTransaction::begin(&mut fixture.writer, Stop::default()).unwrap();
    let mut run = |statements: &[&str]| {
        let request = Request {
            statements: statements.iter().map(|sql| Statement::text(*sql)).collect(),
            ..Request::default()
        };
        open_transaction
            .run(&mut fixture.writer, &request, context)
            .unwrap()
    };
    assert!(!has_failed(&run(&["SELECT 1"]).reply));
    let late = run(&[OFF, "DROP TABLE p"]);
    assert!(late.open && late.reply.outcomes.len() == 1 && has_failed(&late.reply));
    open_transaction.roll_back(&mut fixture.writer).unwrap();
    assert_eq!(fixture.text("SELECT count(*) FROM c"), "2");
    let mut open_transaction =
        OpenTransaction::begin(&mut fixture.writer, Stop::default()).unwrap();
    let rebuild = transaction(&[&[OFF][..], &REBUILD].concat());
    assert!(!has_failed(
        &open_transaction
            .run(&mut fixture.writer, &rebuild, context)
            .unwrap()
            .reply
    ));
    open_transaction
        .commit(&mut fixture.writer, &mut fixture.counters)
        .unwrap()
        .unwrap();
    fixture.finish();
    assert_eq!(fixture.text("SELECT count(*) FROM c"), "2");
    assert!(
        fixture
            .error("INSERT INTO c VALUES (8)")
            .message
            .contains("FOREIGN KEY")
    );
}

fn error_text(reply: &Reply) -> &str {
    let mut errors = reply.outcomes.iter().filter_map(|outcome| match outcome {
        Outcome::Failed(error) => Some(&*error.message),
        _ => None,
    });
    errors.next().unwrap_or_default()
}

/// Creates a request as a connection with foreign keys sends it after BEGIN.
fn from_connection(statements: &[&str]) -> Request {
    let statements = statements.iter().map(|sql| match *sql {
        OFF | ON => Statement::foreign_keys_in_transaction(*sql == ON),
        sql => Statement::text(sql),
    });
    let mut request = transaction(&[ON]);
    request.statements.extend(statements);
    request.with_counters(ConnectionCounters::default())
}

#[test]
fn late_pragma_fails_a_rebuild_only_if_rows_would_be_lost() {
    for (key, child, loses_rows) in [
        ("", "1", false),
        ("ON DELETE RESTRICT", "1", false),
        ("DEFERRABLE INITIALLY DEFERRED", "1", false),
        ("ON UPDATE CASCADE", "1", false),
        ("ON DELETE CASCADE", "NULL", false),
        ("ON DELETE CASCADE", "1", true),
        ("ON DELETE SET NULL", "1", true),
        ("ON DELETE SET DEFAULT", "1", true),
    ] {
        // An ON before the rebuild doesn't end the protection.
        let migration = [&[USE, OFF, ON][..], &REBUILD].concat();
        let native = transaction(&[&[ON][..], &migration].concat());
        for request in [native, from_connection(&migration)] {
            for mut fixture in Fixture::both(&SqlSettings::default()) {
                fixture.run(&format!(
                    "CREATE TABLE p(id INTEGER PRIMARY KEY, up REFERENCES p ON DELETE CASCADE);
                     CREATE TABLE \"c\"\"\"(\"p p\" REFERENCES P {key});
                     INSERT INTO p VALUES (1, NULL), (2, 1); INSERT INTO \"c\"\"\" VALUES ({child})"
                ));
                let reply = fixture.write(&request);
                let text = error_text(&reply);
                assert_eq!(
                    text.contains("no effect within"),
                    loses_rows,
                    "{key}: {text}"
                );
                assert_eq!(has_failed(&reply), loses_rows, "{key}: {text}");
                assert_eq!(fixture.text("SELECT quote(\"p p\") FROM \"c\"\"\""), child);
                assert_eq!(fixture.text("SELECT count(*) FROM p"), "2");
            }
        }
    }
}

/// As in SQLite, the pragma doesn't turn enforcement off, even as the first statement.
#[test]
fn pragma_in_a_connections_transaction_affects_only_statements_that_would_lose_rows() {
    let rebuild = [&[OFF][..], &REBUILD].concat();
    let orphan = [&rebuild[..], &["INSERT INTO c VALUES (9)"]].concat();
    for (statements, error, children) in [
        (&rebuild[..], "", "2"),
        (&orphan, "FOREIGN KEY", "2"),
        (&[USE, OFF, "INSERT INTO c VALUES (9)"], "FOREIGN KEY", "2"),
        (&[OFF, "DELETE FROM p"], "no effect within", "2"),
        (
            &[USE, OFF, "REPLACE INTO p VALUES (1)"],
            "no effect within",
            "2",
        ),
        (&[OFF, "DELETE FROM c", "DELETE FROM p"], "", "0"),
        (&[OFF, ON, "DELETE FROM p WHERE id = 1"], "", "1"),
        (&["INSERT INTO c VALUES (1)", OFF], "", "3"),
    ] {
        for mut fixture in parent_child_fixtures() {
            let reply = fixture.write(&from_connection(statements));
            let text = error_text(&reply);
            assert!(text.contains(error), "{statements:?}: {text}");
            assert_eq!(text.is_empty(), error.is_empty(), "{statements:?}: {text}");
            assert_eq!(fixture.text("SELECT count(*) FROM c"), children);
        }
    }
}

/// A row that is added before the COMMIT must not be lost either, under any rules.
#[test]
fn replay_of_a_late_pragma_loses_no_rows() {
    let [mut fixture, _] = parent_child_fixtures();
    fixture.run("DELETE FROM c");
    let pin = Arc::new(fixture.store.pin(PinKind::Sql));
    let mut draft = Draft::begin(&fixture.store, &fixture.env, &fixture.settings, pin).unwrap();
    let migration = transaction(&[&[USE, OFF][..], &REBUILD].concat());
    assert!(!has_failed(&draft.run(&migration, context).unwrap().reply));
    let replay = draft.commit().unwrap().unwrap().unwrap();
    assert_eq!(replay.oldest_rules(&fixture.settings), Rules::V6);
    assert_eq!(replay.oldest_rules(&SqlSettings::default()), Rules::V1);
    fixture.run("INSERT INTO c VALUES (1)");
    assert!(has_failed(&fixture.write(&replay)));
    assert_eq!(fixture.text("SELECT count(*) FROM c"), "1");
    fixture.writer.begin_entry_under(Rules::V5);
    let harmless = transaction(&[USE, OFF, "INSERT INTO c VALUES (1)"]);
    assert!(error_text(&fixture.write(&harmless)).contains("no effect within"));
}

#[test]
fn connection_can_send_a_pragma_after_its_settings() {
    let mut fixture = Fixture::new();
    let request = separate(&[ON, "PRAGMA user_version=3"]);
    let reply = fixture.write(&request.with_counters(ConnectionCounters::default()));
    assert_eq!(error_text(&reply), "");
    assert_eq!(fixture.text("PRAGMA user_version"), "3");
}

#[test]
fn temporary_tables_with_foreign_keys_are_dropped() {
    for mut fixture in parent_child_fixtures() {
        fixture.run(
            "CREATE TEMP TABLE a(id INTEGER PRIMARY KEY); CREATE TEMP TABLE b(a REFERENCES a);
             INSERT INTO a VALUES (1); INSERT INTO b VALUES (1)",
        );
        assert!(fixture.error("DELETE FROM b").message.contains("no such"));
        assert_eq!(fixture.writer.take_internal_error(), None);
    }
}
