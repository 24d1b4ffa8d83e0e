//! Tests of the steps that let a long WAL restart.

use super::*;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use tempfile::TempDir;

/// Returns an application's connection, and a capture that has caught up with a long WAL.
fn long_wal(directory: &TempDir) -> (Connection, Capture) {
    let path = directory.path().join("app.db");
    let application = Connection::open(&path).unwrap();
    let create = "PRAGMA journal_mode = wal; PRAGMA wal_autocheckpoint = 0; CREATE TABLE t (x);
                  INSERT INTO t VALUES (zeroblob(5000000))";
    application.execute_batch(create).unwrap();
    let mut capture = Capture::open(&path, &Tuning::default()).unwrap();
    let (mut whole, end) = capture.whole(None).unwrap().unwrap();
    let hashes = PageHashes::read(&mut whole).unwrap();
    capture.mark_whole_uploaded(end, whole.pages, hashes);
    assert!(capture.needs_wal_restart(Duration::ZERO));
    (application, capture)
}

#[test]
fn an_idle_wal_is_checkpointed_only_once() {
    let directory = TempDir::new().unwrap();
    let (_application, mut capture) = long_wal(&directory);
    assert!(capture.restart_wal().unwrap().is_none());
    assert!(!capture.needs_wal_restart(Duration::ZERO));
}

#[test]
fn a_failed_checkpoint_loses_no_commit_and_is_retried() {
    let directory = TempDir::new().unwrap();
    let (application, mut capture) = long_wal(&directory);
    let deny = |context: AuthContext<'_>| match context.action {
        AuthAction::Pragma { .. } => Authorization::Deny,
        _ => Authorization::Allow,
    };
    for connection in [&mut capture.reader, &mut capture.spare] {
        connection.authorizer(Some(deny)).unwrap();
    }
    application.execute("INSERT INTO t VALUES (1)", []).unwrap();
    assert!(!capture.checkpoint_captured());
    let last = capture.restart_wal().unwrap().unwrap();
    capture.mark_uploaded(&last);
    assert!(!capture.reader.is_autocommit(), "the WAL must stay pinned");
    assert!(capture.needs_wal_restart(Duration::ZERO));

    let allow = |_: AuthContext<'_>| Authorization::Allow;
    capture.reader.authorizer(Some(allow)).unwrap();
    assert!(capture.restart_wal().unwrap().is_none());
    assert!(!capture.needs_wal_restart(Duration::ZERO));
}
