//! The shared library in other programs: loading, preloading and `fork()`.

use std::io::Write;
use std::process::{Command, Stdio};

use sqlrep_pages_wire::{BeginMode, Level};

use crate::application::{Application, Library};
use crate::stand_in::Node;

/// Returns the command's output, followed by its error output.
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn forked_children_use_their_own_sockets() {
    let (node, library) = (Node::start(), Library::new());
    let marker = node.marker("app.db", |marker| marker.level = Level::Local);
    let mut python = library.preloaded("python3");
    python.args(["-c", include_str!("fork.py")]).arg(marker);
    assert_eq!(output(&mut python), "100\n");
}

#[test]
fn child_does_not_keep_a_dead_parents_writer() {
    let (node, library) = (Node::start(), Library::new());
    let program = "import os, sqlite3, sys\n\
                   connection = sqlite3.connect(sys.argv[1])\n\
                   connection.execute('BEGIN IMMEDIATE')\n\
                   sys.stdin.readline()\n\
                   if os.fork() == 0: sys.stdin.readline()\n\
                   os._exit(0)";
    let mut python = library.preloaded("python3");
    python.args(["-c", program]).arg(node.marker("a", |_| {}));
    let mut parent = python.stdin(Stdio::piped()).spawn().unwrap();
    let mut input = parent.stdin.take().unwrap();
    node.wait_until(|shared| shared.claims() == 1);
    input.write_all(b"\n").unwrap();
    assert!(parent.wait().unwrap().success());
    node.wait_until(|shared| shared.claims() == 0);
}

#[test]
fn listed_path_must_be_a_marker() {
    let (node, library) = (Node::start(), Library::new());
    let directory = node.marker("app.db", |_| {}).with_file_name("");
    std::fs::write(directory.join("empty.db"), "").unwrap();
    let program = "import sqlite3\n\
                   for name in 'app.db', 'other.db', 'absent.db', 'empty.db':\n\
                   \ttry: print(sqlite3.connect(name).execute('CREATE TABLE t (v)') and 'ok')\n\
                   \texcept sqlite3.Error as error: print(error)";
    let mut python = library.preloaded("python3");
    python.args(["-c", program]).current_dir(&directory);
    python.env("SQLREP_MARKERS", "app.db:./absent.db:empty.db");
    let text = output(python.env("SQLREP_LIBRARY_LOG", "1"));
    let rejected = "unable to open database file\n".repeat(2);
    assert!(text.starts_with(&format!("ok\nok\n{rejected}")), "{text}");
    assert!(text.contains("SQLREP_MARKERS lists it"), "{text}");
    assert!(!directory.join("absent.db").exists());
}

/// A function that `dlsym` finds in SQLite itself bypasses the preloaded wrappers.
#[test]
fn system_sqlite_can_be_loaded_with_dlopen() {
    let (node, library) = (Node::start(), Library::new());
    // The name alone would select the SQLite that some builds of Python bring along.
    let system = output(Command::new("cc").arg("-print-file-name=libsqlite3.so.0"));
    let program = "import ctypes, sys\n\
                   c, db = ctypes.CDLL(sys.argv[2]), ctypes.c_void_p()\n\
                   c.sqlite3_open(sys.argv[1].encode(), ctypes.byref(db))\n\
                   print(c.sqlite3_exec(db, b'CREATE TABLE t (v)', None, None, None))";
    let mut python = library.preloaded("python3");
    python.args(["-c", program]).arg(node.marker("a", |_| {}));
    assert_eq!(output(python.arg(system.trim())), "0\n");
}

/// The drivers of Ruby, Perl and Tcl use these functions.
#[test]
fn immediate_mode_leaves_the_deprecated_callbacks_to_an_application_that_uses_them() {
    let (node, library) = (Node::start(), Library::new());
    let marker = node.marker("a", |marker| marker.begin = BeginMode::Immediate);
    let program = "import ctypes, sys\n\
                   ctypes.CDLL('libsqlite3.so.0', ctypes.RTLD_GLOBAL)\n\
                   c, db, seen = ctypes.CDLL(None), ctypes.c_void_p(), []\n\
                   c.sqlite3_open(sys.argv[1].encode(), ctypes.byref(db))\n\
                   note = ctypes.CFUNCTYPE(None)(lambda: seen.append(1))\n\
                   getattr(c, sys.argv[2])(db, note, None)\n\
                   sql = b'BEGIN; SELECT * FROM sqlite_schema; COMMIT; SELECT 1'\n\
                   print(c.sqlite3_exec(db, sql, None, None, None), len(seen))";
    for function in ["sqlite3_trace", "sqlite3_profile"] {
        let mut python = library.preloaded("python3");
        python.args(["-c", program]).arg(&marker).arg(function);
        assert_eq!(output(&mut python), "0 4\n", "{function}");
    }
}

/// Python isn't always built with `load_extension`, so the program calls SQLite through `ctypes`.
/// It restores the default action of SIGPIPE, which a write to a closed socket must not raise.
#[test]
fn library_can_be_loaded_as_an_extension() {
    let (node, library) = (Node::start(), Library::new());
    let program = "import ctypes, signal, sqlite3, sys\n\
                   signal.signal(signal.SIGPIPE, signal.SIG_DFL)\n\
                   c, db = ctypes.CDLL('libsqlite3.so.0'), ctypes.c_void_p()\n\
                   c.sqlite3_open(b':memory:', ctypes.byref(db))\n\
                   c.sqlite3_enable_load_extension(db, 1)\n\
                   for entry in None, b'sqlite3_sqlrep_init':\n\
                   \tassert c.sqlite3_load_extension(db, sys.argv[1].encode(), entry, None) == 0\n\
                   c.sqlite3_close(db)\n\
                   connection = sqlite3.connect(sys.argv[2], isolation_level=None)\n\
                   connection.execute('BEGIN IMMEDIATE')\n\
                   sys.stdin.read()\n\
                   connection.executescript('CREATE TABLE t AS SELECT 7')";
    let marker = node.marker("app.db", |_| {});
    let mut python = Command::new("python3");
    python
        .args(["-c", program])
        .arg(library.path())
        .arg(&marker);
    let mut python = python.stdin(Stdio::piped()).spawn().unwrap();
    node.wait_until(|shared| shared.claims() == 1);
    node.shared().restart();
    assert!(python.wait().unwrap().success());
    let connection = Application::Bundled.open(marker);
    assert_eq!(connection.run("SELECT * FROM t"), "7");
}

#[test]
fn failure_of_an_attached_file_after_the_commit_damages_nothing() {
    let (node, library) = (Node::start(), Library::new());
    let marker = node.marker("app.db", |_| {});
    let mut python = library.preloaded("python3");
    python.args(["-c", include_str!("full_attachment.py")]);
    assert_eq!(output(python.arg(marker)), "[('ok',)] [(4,)]\n");
}

#[test]
fn another_vfs_can_borrow_the_methods_of_the_default() {
    let (node, library) = (Node::start(), Library::new());
    let marker = node.marker("app.db", |_| {});
    let paths = [marker.with_file_name("local.db"), marker];
    let mut python = library.preloaded("python3");
    python.args(["-c", include_str!("derived_vfs.py")]);
    python.env("SQLREP_LIBRARY_LOG", "1");
    let output = python.args(&paths).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let warnings = String::from_utf8(output.stderr).unwrap();
    assert_eq!(warnings.lines().count(), 1, "{warnings}");
    for path in paths {
        assert_eq!(Application::Bundled.open(path).run("SELECT v FROM t"), "1");
    }
}

#[test]
fn file_controls_that_tune_storage_respond_as_for_a_file() {
    let (node, library) = (Node::start(), Library::new());
    let marker = node.marker("app.db", |_| {});
    for path in [marker.with_file_name("local.db"), marker] {
        let mut python = library.preloaded("python3");
        python.args(["-c", include_str!("file_controls.py")]);
        let expected = "0 65536\n0 0\n0 1\n0 1\n0 65536\n";
        assert_eq!(output(python.arg(path)), expected);
    }
}

#[test]
fn thread_can_be_cancelled_while_it_opens_a_file() {
    let library = Library::new();
    let program = library.path().with_file_name("cancel");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/extension/cancel.c");
    let mut compiler = Command::new("cc");
    compiler.args(["-pthread", source, "-o"]).arg(&program);
    assert!(compiler.status().unwrap().success());
    let mut cancel = library.preloaded(program.to_str().unwrap());
    assert_eq!(output(&mut cancel), "cancelled\n");
}
