//! Tests of `.cargo/runner` and its watchdog, with shell scripts in place of test binaries.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Output};

const TEST_BINARY: &str = "out/tests-0123456789abcdef";

/// Starts an orphan that ignores Ctrl-C. It inherits standard error, so [`run`] can't return while
/// the orphan lives.
const ORPHAN: &str = "( (sleep 300; echo survived >&2) & )";

/// Runs `script` as a program with the given path below cargo's output directory.
fn run(path: &str, timeout: &str, script: &str) -> (Output, String) {
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join(path);
    std::fs::create_dir_all(program.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("/bin/bash", &program).unwrap();
    let mut runner = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.cargo/runner"));
    runner.arg(program).args(["-c", script]);
    runner.env("SQLREP_TEST_SET", "all");
    let output = runner.env("SQLREP_TEST_TIMEOUT", timeout).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!errors.contains("survived"));
    (output, errors)
}

#[test]
fn a_hung_test_is_named_even_if_it_keeps_printing() {
    let script = format!(
        "printf 'test %s has been running for over 60 seconds\n' a::hung b::slow
         echo 'test b::slow - should panic ... ok'
         {ORPHAN}
         while echo waiting; do sleep 0.2; done"
    );
    let (output, errors) = run(TEST_BINARY, "3", &script);
    assert_eq!(output.status.code(), Some(124));
    assert!(errors.contains("still running: a::hung\n"), "{errors}");
}

#[test]
fn a_hung_test_is_named_with_one_thread() {
    let (_, errors) = run(
        TEST_BINARY,
        "3",
        "printf 'test a ... ok\ntest b ... '; sleep 300",
    );
    assert!(errors.contains("latest test: b\n"), "{errors}");
}

#[test]
fn output_and_exit_code_are_preserved() {
    let (output, _) = run(
        TEST_BINARY,
        "0",
        &format!("{ORPHAN}; printf %200000s; exit 101"),
    );
    assert_eq!(
        (output.status.code(), output.stdout.len()),
        (Some(101), 200_000)
    );
}

#[test]
fn a_signal_to_either_process_ends_all_processes() {
    for (kill, signal) in [("kill -KILL $$", 9), ("kill -TERM $PPID", 15)] {
        let (output, _) = run(TEST_BINARY, "0", &format!("{ORPHAN}; {kill}; sleep 300"));
        assert_eq!(output.status.signal(), Some(signal));
    }
}

#[test]
fn only_tests_have_a_timeout() {
    for path in [TEST_BINARY, "rust_out"] {
        assert!(
            run(path, "soon", "true")
                .1
                .contains("invalid SQLREP_TEST_TIMEOUT")
        );
    }
    for path in ["sqlrep", "examples/xtask", "examples/sqlrep-sim"] {
        assert!(run(path, "soon", "true").0.status.success(), "{path}");
    }
}
