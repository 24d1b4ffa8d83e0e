//! Ordinary SQLite files that look replicated are reported.

use super::directory::{directory, start};
use super::named::db;
use crate::harness::command::sqlrep;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use rusqlite::{Connection, OpenFlags};
use std::fs;
use std::path::Path;

/// Creates a database as a program without the library does.
pub(super) fn create_local(path: &Path) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let sqlite = Connection::open_with_flags_and_vfs(path, OpenFlags::default(), "unix").unwrap();
    sqlite.execute_batch("CREATE TABLE t (x)").unwrap();
}

/// Waits until the problem names these files, or until there is none.
pub(super) fn wait_for_report(node: &NodeProcess, names: &[&str]) {
    until("the node reports the unreplicated files", || {
        let (_, problems) = node.get("/v1/problems")?;
        let has_all = names.iter().all(|name| problems.contains(name));
        (has_all && problems.contains("unreplicated_file") != names.is_empty()).then_some(())
    });
}

#[test]
fn the_files_of_a_mounted_directory_are_reported_until_they_are_imported_or_declared() {
    let cluster = start(1);
    let (node, directory) = (&cluster.nodes[0], directory(&cluster, 0));
    let names = ["idle.db", "cache.db", "sub/deep.db"];
    for name in names {
        create_local(&directory.join(name));
    }
    wait_for_report(node, &names);
    until("the log names the files", || {
        node.stderr().find("\"idle.db\"")
    });

    fs::write(directory.join(".sqlrep-local"), "cache.db").unwrap();
    let ran = until("no forked test has the file open", || {
        let ran = sqlrep(&["db", "import", directory.to_str().unwrap()], "");
        (!ran.err.contains("in use")).then_some(ran)
    });
    assert!(
        ran.code == Some(1) && ran.err.contains("sub/deep.db"),
        "{ran:?}"
    );
    let list = db(&cluster, 0, &["list"]);
    assert!(
        list.contains("idle.db") && !list.contains("cache.db"),
        "{list}"
    );
    fs::write(directory.join(".sqlrep-local"), "cache.db\nsub").unwrap();
    wait_for_report(node, &[]);
}
