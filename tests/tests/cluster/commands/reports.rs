//! The output of the client commands: for a person at a terminal, for a pipe, and as JSON.

use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::waiting::until;
use serde_json::Value;

#[test]
#[cfg(not(target_os = "freebsd"))]
fn only_a_terminal_gets_readable_units_and_closing_lines() {
    use crate::harness::command::program;
    use crate::harness::waiting::LIMIT;
    let cluster = Cluster::start(1);
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let address = format!("--addr={}", cluster.nodes[0].http);
    let directory = tempfile::tempdir().unwrap();
    let [export, script] =
        ["a.db", "a.sql"].map(|name| format!("{}/{name}", directory.path().display()));
    std::fs::write(&script, "DELETE FROM t;").unwrap();
    for (words, expected) in [
        (&[&address, "status"][..], " KiB, SQLite"),
        (&[&address, "export", &export], "Exported the database"),
        (&[&address, "import", &script], "Ran the SQL script"),
    ] {
        let piped = sqlrep(words, "");
        assert_eq!((piped.code, &*piped.err), (Some(0), ""));
        assert!(!piped.out.contains(expected), "{piped:?}");
        let mut command = program();
        command.args(words);
        let terminal = rexpect::session::spawn_command(command, Some(LIMIT.as_secs() * 1000));
        let shown = terminal.unwrap().exp_eof().unwrap();
        assert!(shown.contains(expected), "{shown}");
    }
}

#[test]
fn reports_are_available_as_json() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster::with_flags(1, &[&format!("--backup={}", directory.path().display())]);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let address = format!("--addr={}", cluster.nodes[0].http);
    let json = |words: &[&str]| {
        let run = sqlrep(&[words, &["--json", &address]].concat(), "");
        serde_json::from_str::<Value>(&run.out).map_err(|_| run)
    };
    assert_eq!(
        json(&["nodes", "list"]).unwrap()["nodes"][0]["leader"],
        true
    );
    assert_eq!(
        json(&["settings", "foreign-keys=true"]).unwrap()["foreign_keys"],
        "true"
    );
    assert_eq!(json(&["shell", "-cSELECT 7 AS x"]).unwrap()[0]["x"], 7);
    let rewound = until("the backup has a state", || {
        json(&["rewind", "--to=0 days ago", "--yes"]).ok()
    });
    assert!(rewound["replaced_txid"].is_string(), "{rewound}");
}
