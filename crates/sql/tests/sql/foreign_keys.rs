//! Toggling foreign keys for one request or session, as needed to rebuild a table
//! (<https://sqlite.org/lang_altertable.html>, section 7).

use crate::fixture::{Fixture, transaction};
use sqlrep_env::UnixMillis;
use sqlrep_sql::{
    Draft, ExecutionContext, OpenTransaction, Outcome, Reply, Request, SqlSettings, Statement, Stop,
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
