//! `sqlrep replicate --exec`: the command keeps running whatever happens to the backup.

use crate::harness::command::program;
use crate::harness::waiting::{LIMIT, until};
use rusqlite::Connection;
use sqlrep_launcher::Process;
use std::fs::{self, File};

#[test]
fn the_command_outlives_a_backup_that_another_writer_took() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let application = Connection::open(path("app.db")).unwrap();
    application.execute_batch("CREATE TABLE t (x)").unwrap();
    let script = "sh -c 'until [ -e finish ]; do sleep 0.05; done; touch finished'";
    let mut command = program();
    command
        .args(["replicate", "--exec", script, "app.db"])
        .arg(path("backup"))
        .current_dir(directory.path())
        .stderr(File::create(path("log")).unwrap());
    let mut replicate = Process::spawn(&mut command).unwrap();
    let change = |txid: u64| path(&format!("backup/ltx/0/{txid:016x}-{txid:016x}.ltx"));
    until("the database is stored", || {
        change(2).exists().then_some(())
    });

    fs::copy(change(2), change(3)).unwrap();
    application.execute("INSERT INTO t VALUES (1)", []).unwrap();
    let log = || fs::read_to_string(path("log")).unwrap();
    until("the end of the backup is logged", || {
        log().contains("no longer backed up").then_some(())
    });
    fs::write(path("finish"), "").unwrap();
    let status = replicate.wait_timeout(LIMIT).unwrap().unwrap();
    assert!(path("finished").exists(), "{}", log());
    assert_eq!(status.code(), Some(1));
    assert!(log().contains("another writer"), "{}", log());
}
