//! Runs commands to completion and captures their output.

use crate::harness::waiting::LIMIT;
use sqlrep_launcher::{Process, clean_command};
use std::env;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

/// Returns the path of the binary under test. `SQLREP_TEST_PROGRAM` substitutes another build.
pub(crate) fn binary() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| match env::var("SQLREP_TEST_PROGRAM") {
        Err(env::VarError::NotPresent) => env!("CARGO_BIN_EXE_sqlrep").to_owned(),
        // Tests change their directory, and the manual's commands find the binary by its name.
        Ok(path) if path.starts_with('/') && path.ends_with("/sqlrep") => path,
        other => panic!("invalid SQLREP_TEST_PROGRAM {other:?}: expected /DIRECTORY/sqlrep"),
    });
    &PATH
}

/// Settings that make the tests faster.
pub(crate) const TEST_ENVIRONMENT: [(&str, &str); 2] = [
    // A single node would start 1.5 s later. Tests of that wait pass the flag.
    ("SQLREP_REJOIN_WAIT", "0s"),
    // Zero-filling segments of the default size would be a third of the CPU time of these tests.
    ("SQLREP_LOG_SEGMENT_SIZE", "4MiB"),
];

/// The exit code and output of a finished command.
#[derive(Debug)]
pub(crate) struct Run {
    /// `None` if a signal terminated the process.
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

/// Returns a command for `sqlrep` that has [`TEST_ENVIRONMENT`] and inherits no other setting.
pub(crate) fn program() -> Command {
    let mut command = clean_command(binary());
    command.envs(TEST_ENVIRONMENT);
    command
}

pub(crate) fn is_root() -> bool {
    let file = tempfile::tempfile().unwrap();
    std::os::unix::fs::MetadataExt::uid(&file.metadata().unwrap()) == 0
}

/// Returns `command` without root's `capabilities`, which are in the notation of `setpriv`.
#[cfg(target_os = "linux")]
pub(crate) fn without(capabilities: &str, command: Command) -> Command {
    if !is_root() {
        return command;
    }
    let mut limited = clean_command("setpriv");
    limited.args(["--bounding-set", capabilities]);
    limited.arg(command.get_program()).args(command.get_args());
    limited.envs((command.get_envs()).filter_map(|(name, value)| Some((name, value?))));
    limited
}

/// Runs `sqlrep` with `arguments`, and with `input` as its standard input.
pub(crate) fn sqlrep(arguments: &[&str], input: &str) -> Run {
    let mut command = program();
    command.args(arguments);
    run(command, input)
}

/// Runs a command, and panics if it doesn't exit in time. Output is captured in files, because a
/// full pipe would block the process.
pub(crate) fn run(mut command: Command, input: &str) -> Run {
    let (mut out, mut err) = (temporary_file(""), temporary_file(""));
    command
        .stdin(temporary_file(input))
        .stdout(out.try_clone().unwrap())
        .stderr(err.try_clone().unwrap());
    let mut process = Process::spawn(&mut command).unwrap();
    let status = (0..LIMIT.as_secs()).find_map(|_| {
        crate::harness::exits::assert_none();
        process.wait_timeout(Duration::from_secs(1)).unwrap()
    });
    let Some(status) = status else {
        process.kill().unwrap();
        panic!(
            "{command:?} timed out; standard error: {}",
            read_all(&mut err)
        );
    };
    let err = read_all(&mut err);
    crate::harness::exits::assert_no_panic(&err);
    Run {
        code: status.code(),
        out: read_all(&mut out),
        err,
    }
}

fn temporary_file(text: &str) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file.seek(SeekFrom::Start(0)).unwrap();
    file
}

fn read_all(file: &mut File) -> String {
    let mut text = String::new();
    file.seek(SeekFrom::Start(0)).unwrap();
    file.read_to_string(&mut text).unwrap();
    text
}
