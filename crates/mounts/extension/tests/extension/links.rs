//! The reuse of a closed connection's link.

use sqlrep_pages_wire::Level;

use crate::application::{Application::Bundled, Library};
use crate::stand_in::Node;

#[test]
fn a_link_is_reused_until_its_node_or_its_marker_changes() {
    let node = Node::start();
    let marker = node.marker("app.db", |_| {});
    let links_after = |sql| {
        Bundled.open(&marker).run(sql);
        node.shared().links().pop()
    };
    assert_eq!(links_after("CREATE TABLE t (v)"), Some(0));
    assert_eq!(links_after("BEGIN; INSERT INTO t VALUES (1)"), Some(0));
    assert_eq!(node.shared().claims(), 0);
    assert_eq!(Bundled.open(&marker).run("SELECT count(*) FROM t"), "0");
    node.marker("app.db", |marker| marker.level = Level::Local);
    assert_eq!(links_after("SELECT * FROM t"), Some(1));

    node.shared().restart();
    node.shared().is_read_only = true;
    let written = Bundled.open(&marker).try_run("INSERT INTO t VALUES (1)");
    assert_eq!(written, Err(rusqlite::ffi::SQLITE_READONLY));
}

#[test]
fn few_links_stay_open() {
    let node = Node::start();
    let marker = node.marker("app.db", |_| {});
    drop([(); 20].map(|()| Bundled.open(&marker)));
    node.wait_until(|shared| shared.links().len() == 8);
}

#[test]
fn a_program_may_fork_and_close_all_descriptors_between_its_connections() {
    let node = Node::start();
    let program = r#"
import os, sqlite3, sys, tempfile
def insert():
    db = sqlite3.connect(sys.argv[1])
    db.executescript("CREATE TABLE IF NOT EXISTS t (v); INSERT INTO t VALUES (1)")
    db.close()
def check(files):
    assert [os.fstat(it.fileno()).st_size for it in files] == [0] * len(files)
for closes in [False, True]:
    insert()
    if closes:
        os.closerange(3, 100)
    files = [tempfile.TemporaryFile() for _ in range(5 * closes)]
    if (child := os.fork()) == 0:
        insert()
        check(files)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    insert()
    check(files)
"#;
    let (library, marker) = (Library::new(), node.marker("app.db", |_| {}));
    let mut python = library.preloaded("python3");
    let status = python.args(["-c", program]).arg(&marker).status().unwrap();
    assert!(status.success());
    assert_eq!(Bundled.open(&marker).run("SELECT count(*) FROM t"), "6");
}
