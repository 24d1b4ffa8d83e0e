//! The warnings of the preloaded library about data that isn't where a program believes.

use std::ffi::OsStr;
use std::os::unix::net::UnixListener;

use crate::application::Library;
use crate::stand_in::Node;

/// Runs a program in the directory of the mount `app.db`, and returns its lines of error output.
fn warnings(program: &str, script: &str) -> Vec<String> {
    let (node, library) = (Node::start(), Library::new());
    let marker = node.marker("app.db", |_| {});
    // A real node names its socket after the marker.
    UnixListener::bind(marker.with_file_name("app.db-socket")).unwrap();
    let mut command = library.preloaded(program);
    command
        .args(["-c", script])
        .current_dir(marker.with_file_name(""));
    let output = command.env("SQLREP_LIBRARY_LOG", "1").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stderr).unwrap();
    text.lines().map(String::from).collect()
}

#[test]
fn sqlite_that_bypasses_the_library_names_the_mount_command() {
    let script = "import sqlite3; sqlite3.connect('file:app.db?vfs=unix', uri=True)";
    let lines = warnings("python3", script);
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].contains("`sqlrep mount`"), "{lines:?}");
}

#[test]
fn vacuum_into_a_mount_names_the_page_size_as_the_cause() {
    let (node, library) = (Node::with_page_size(8192), Library::new());
    let script = "import sqlite3, sys\n\
                  db = sqlite3.connect(sys.argv[1], isolation_level=None)\n\
                  db.execute('CREATE TABLE IF NOT EXISTS t(v)')\n\
                  db.execute('VACUUM INTO ?', sys.argv[2:])";
    let marker = node.marker("app.db", |_| {});
    let vacuum = |from: &OsStr, to: &OsStr| {
        let mut python = library.preloaded("python3");
        python.args(["-c", script]).args([from, to]);
        let output = python.env("SQLREP_LIBRARY_LOG", "1").output().unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    let errors = vacuum(":memory:".as_ref(), marker.as_ref());
    assert!(errors.contains("page size is 4096"), "{errors}");
    assert!(errors.contains("MemoryError"), "{errors}");
    let copy = tempfile::tempdir().unwrap();
    assert_eq!(
        vacuum(marker.as_ref(), copy.path().join("copy").as_ref()),
        ""
    );
}

#[test]
fn ordinary_use_prints_nothing() {
    let script = "import os, shutil, sqlite3\n\
                  open('app.db', 'a').close()\n\
                  sqlite3.connect('app.db').executescript(\
                  'PRAGMA journal_mode=WAL; CREATE TABLE t(v)')\n\
                  sqlite3.connect('file:app.db?mode=ro', uri=True).execute('SELECT * FROM t')\n\
                  os.write(os.open('text', os.O_CREAT | os.O_WRONLY, 0o500), b'text')\n\
                  assert os.stat('text').st_mode & 0o777 == 0o500\n\
                  assert open(shutil.copy('text', 'copy')).read() == 'text'\n\
                  os.mkdir('other')\n\
                  local = sqlite3.connect('other/read.db')\n\
                  local.executescript('PRAGMA journal_mode=WAL; CREATE TABLE t(v)')\n\
                  local.close()\n\
                  os.rename('other/read.db', 'read.db')\n\
                  sqlite3.connect('read.db').execute('SELECT * FROM t')";
    assert_eq!(warnings("python3", script), [""; 0]);
}

/// The node reports each inotify event `IN_ACCESS` of its marker as a copy.
#[cfg(target_os = "linux")]
#[test]
fn only_a_copy_causes_the_event_that_the_node_watches_for() {
    let script = r##"
import ctypes, os, select, sqlite3, subprocess
open('.app.db-sqlrep', 'w').close()
libc = ctypes.CDLL(None)
events = libc.inotify_init()
assert libc.inotify_add_watch(events, b'app.db', 1) > 0
was_read = lambda: bool(select.select([events], [], [], 0)[0])

sqlite3.connect('app.db').execute('CREATE TABLE t(v)')
sqlite3.connect('file:app.db?mode=ro', uri=True).execute('SELECT * FROM t')
sqlite3.connect(':memory:').execute("ATTACH 'app.db' AS r")
open('app.db', 'a+').close()
assert not was_read()

# SQLite's shell reads the file before it opens the database.
source = b"""#include <stdio.h>
const char *sqlite3_libversion(void);
int main(void) {
    char line[99];
    sqlite3_libversion();
    return fputs(fgets(line, sizeof line, fopen("app.db", "rb")), stdout) < 0;
}"""
subprocess.run('cc -o sqlite3 -x c - -l:libsqlite3.so.0'.split(), input=source, check=True)
for log in '0', '1':
    environment = dict(os.environ, SQLREP_LIBRARY_LOG=log)
    assert subprocess.check_output('./sqlite3', env=environment) == b'sqlrep marker 1\n'
assert not was_read()

subprocess.check_output(['cat', 'app.db'], env={'PATH': os.environ['PATH']})
assert was_read()
"##;
    assert_eq!(warnings("python3", script), [""; 0]);
}

#[test]
fn each_written_database_beside_a_mount_is_reported_once() {
    let script = "import os, sqlite3\n\
                  os.mkdir('other')\n\
                  sqlite3.connect('other/wal.db').executescript('PRAGMA journal_mode=WAL')\n\
                  os.rename('other/wal.db', 'wal.db')\n\
                  kept = []\n\
                  for round in 1, 2:\n\
                  \tfor mode in 'delete', 'wal', 'off':\n\
                  \t\tkept.append(sqlite3.connect(mode + '.db'))\n\
                  \t\tkept[-1].executescript(\
                  f'PRAGMA journal_mode={mode}; CREATE TABLE t{round}(v)')\n\
                  \tsqlite3.connect('app.db')";
    let lines = warnings("python3", script);
    assert_eq!(lines.len(), 3, "{lines:?}");
    for (line, name) in lines.iter().zip(["/delete.db:", "/wal.db:", "/off.db:"]) {
        assert!(
            line.contains(name) && line.contains("isn't replicated"),
            "{line}"
        );
    }
}

#[test]
fn pragma_without_an_effect_is_reported_once() {
    for (name, value) in [("locking_mode", "EXCLUSIVE"), ("page_size", "8192")] {
        let script = format!(
            "import sqlite3\n\
             for _ in 1, 2: sqlite3.connect('app.db').execute('PRAGMA {name}={value}')"
        );
        let lines = warnings("python3", &script);
        assert!(lines.len() == 1 && lines[0].contains(name), "{lines:?}");
    }
}

#[test]
fn mount_that_inherits_exclusive_mode_is_reported() {
    for (schema, count) in [("", 1), ("main.", 0)] {
        let script = format!(
            "import sqlite3\n\
             sqlite3.connect(':memory:').executescript(\"PRAGMA {schema}locking_mode=EXCLUSIVE; \
             ATTACH 'app.db' AS r; CREATE TABLE r.t(v)\")"
        );
        let lines = warnings("python3", &script);
        assert_eq!(lines.len(), count, "{lines:?}");
        assert!(lines.iter().all(|line| line.contains("stays NORMAL")));
    }
}
