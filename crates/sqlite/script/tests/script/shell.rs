//! Compatibility with the `sqlite3` shell: it loads this crate's dumps, and this crate loads the
//! shell's dumps.

use crate::databases::{ALL, contents, create, dump_text, memory};
use rusqlite::Connection;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// Databases that the shell's own dump does not preserve in version 3.40. It loses NUL characters,
/// the sign of -0.0, rowids, and whitespace after an index definition.
const LOSSY_DATABASES: [&str; 7] = [
    "values",
    "control characters",
    "no characters",
    "comments",
    "row numbers",
    "FTS and R-trees",
    "UTF-16le",
];

fn shell(file: &Path, arguments: &[&str], input: &str) -> Output {
    let mut command = Command::new("sqlite3");
    command.arg("-batch").arg(file).args(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let child = command.stderr(Stdio::piped()).spawn();
    let mut child = child.expect("failed to start the sqlite3 shell");
    let mut stdin = child.stdin.take().unwrap();
    // The write may fail, because the shell ignores its input if a command is given as an argument.
    drop(stdin.write_all(input.as_bytes()));
    drop(stdin);
    child.wait_with_output().unwrap()
}

#[test]
#[ignore = "needs the sqlite3 shell"]
fn shell_loads_dumps_exactly() {
    let directory = tempfile::tempdir().unwrap();
    for (name, sql) in ALL {
        let first = create(sql);
        let text = dump_text(&first);
        let file = directory.path().join(name);
        let output = shell(&file, &[], &text);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && stderr.is_empty(),
            "{name}: {stderr}"
        );
        let second = Connection::open(&file).unwrap();
        assert_eq!(contents(&second), contents(&first), "{name}");
        assert_eq!(dump_text(&second), text, "{name}");
    }
}

#[test]
#[ignore = "needs the sqlite3 shell"]
fn dumps_of_the_shell_load() {
    let directory = tempfile::tempdir().unwrap();
    for (name, sql) in ALL {
        let file = directory.path().join(name);
        let first = Connection::open(&file).unwrap();
        first.execute_batch(sql).unwrap();
        let output = shell(&file, &[".dump"], "");
        let mut second = memory();
        sqlrep_script::run(&mut second, &output.stdout[..], |_| {}).expect(name);
        if !LOSSY_DATABASES.contains(&name) {
            assert_eq!(contents(&second), contents(&first), "{name}");
        }
    }
}
