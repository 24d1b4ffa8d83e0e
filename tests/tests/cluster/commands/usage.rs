//! Usage errors produce an exit code that a supervisor can act on, and a message that says what to
//! do.

use crate::harness::command::{program, run, sqlrep};
use crate::harness::process::free_addresses;

#[test]
fn invalid_flags_exit_with_code_2_and_advice() {
    let node = ["node", "--data-dir=/nonexistent/never"];
    for (flags, expected) in [
        (&["--mode=paper"][..], "invalid value"),
        (&["--bootstrap-expect=3"], "needs --join"),
        (
            &["--bootstrap-expect=3", "--join=a:1,b:1"],
            "--join lists 2",
        ),
        (&["--join=a:1,a:1"], "appears twice"),
        (
            &["--bootstrap-expect=1", "--join=a:1", "--non-voter"],
            "the initial members must be voters",
        ),
        (&["--node-id=9223372036854775808"], "9223372036854775807"),
        (&["--http-addr=localhost"], "add a port"),
        (&["--raft-addr=::1:4002"], "brackets"),
        (
            &["--log-retention-max=67108863"],
            "--log-retention-bytes, which is 67108864",
        ),
        (&["--no-such-flag"], "--no-such-flag"),
    ] {
        let exited = sqlrep(&[&node[..], flags].concat(), "");
        assert_eq!(exited.code, Some(2), "{flags:?}: {exited:?}");
        assert!(exited.err.contains(expected), "{flags:?}: {}", exited.err);
        assert_eq!(exited.out, "", "{flags:?}");
    }
}

#[test]
fn environment_is_validated_unless_a_flag_overrides_it() {
    let bad = [("SQLREP_HTTP_ADDR", "nowhere"), ("SQLREP_MODE", "paper")];
    let node = |bad: &[(&str, &str)], flags: &[&str]| {
        let mut command = program();
        command.args(["node", "--data-dir=/nonexistent/never"]);
        command.args(flags).envs(bad.iter().copied());
        run(command, "")
    };
    let exited = node(&bad[..1], &[]);
    assert_eq!(exited.code, Some(2));
    assert!(exited.err.contains("nowhere"), "{}", exited.err);
    // The flag overrides the invalid address, so only the invalid mode is reported.
    let exited = node(&bad, &["--http-addr=127.0.0.1:1"]);
    assert_eq!(exited.code, Some(2));
    assert!(exited.err.contains("paper"), "{}", exited.err);
}

#[test]
fn unknown_key_in_the_config_file_is_reported() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("sqlrep.toml");
    std::fs::write(
        &path,
        "data-dir = '/nonexistent/never'\nbootstrap-expects = 3\n",
    )
    .unwrap();
    let config = format!("--config={}", path.display());
    let exited = sqlrep(&["node", &config], "");
    assert_eq!(exited.code, Some(2));
    assert!(exited.err.contains("bootstrap-expects"), "{}", exited.err);
    assert!(exited.err.contains("sqlrep.toml"), "{}", exited.err);
}

#[test]
fn help_and_version_succeed_on_standard_output() {
    for arguments in [
        &["--help"][..],
        &["node", "--help"],
        &["--version"],
        &["completions", "bash"],
    ] {
        let exited = sqlrep(arguments, "");
        assert_eq!(exited.code, Some(0), "{arguments:?}");
        assert!(
            exited.out.contains("sqlrep") && exited.err.is_empty(),
            "{exited:?}"
        );
    }
}

#[test]
fn connection_failure_reports_the_address() {
    let address = free_addresses(1).remove(0);
    let flag = format!("--addr={address}");
    for arguments in [
        &["shell", &flag, "-c", "SELECT 1"][..],
        &["status", &flag],
        &["shell", &flag],
    ] {
        let exited = sqlrep(arguments, "SELECT 1;");
        assert_eq!(exited.code, Some(1), "{arguments:?}");
        assert!(exited.err.contains(&address), "{}", exited.err);
        assert_eq!(exited.out, "");
    }
}

#[test]
fn password_in_the_environment_is_never_printed() {
    for (name, words, code) in [
        ("SQLREP_BACKUP", ["node", "--help"], 0),
        ("SQLREP_ADDR", ["nodes", "--help"], 0),
        ("SQLREP_ADDR", ["status", "--json"], 2),
        (
            "SQLREP_OTLP_ENDPOINT",
            ["node", "--data-dir=/nonexistent"],
            2,
        ),
    ] {
        let mut command = program();
        command
            .args(words)
            .env(name, "sftp://ann:hush@127.0.0.1:1/app");
        let exited = run(command, "");
        let printed = exited.out + &exited.err;
        assert_eq!(exited.code, Some(code), "{printed}");
        assert!(!printed.contains("hush"), "{printed}");
    }
}

#[test]
fn a_confused_command_names_the_right_one() {
    let (directory, address) = (tempfile::tempdir().unwrap(), free_addresses(1).remove(0));
    std::fs::write(directory.path().join("a.db"), "").unwrap();
    for (line, code, expected) in [
        ("backup s3://bucket/app", 1, "--backup URL"),
        ("backup .", 1, "--backup URL"),
        ("backup a.db b", 2, "sqlrep replicate"),
        ("load s3://bucket/app", 1, "sqlrep restore"),
        ("restore a.db", 2, "sqlrep load"),
        ("restore .", 2, "sqlrep rewind"),
        ("restore . --addr=a:1", 2, "sqlrep rewind"),
        ("restore . b.db", 2, "-o FILE"),
        ("databases", 2, "sqlrep db list"),
        ("shell a.db", 2, "SQL with -c"),
        ("node data", 2, "--data-dir"),
        ("mount a.db", 2, "--mount"),
        ("check a.db", 3, "data directory"),
        ("nodes add a:1", 2, "--join"),
        ("password bob", 2, "users file"),
        ("backup a.csv", 1, ".mode csv"),
        ("load a.csv", 1, ".import"),
        ("serve", 2, "sqlrep node"),
    ] {
        let mut command = program();
        command
            .args(line.split(' '))
            .current_dir(&directory)
            .env("SQLREP_ADDR", &address);
        let exited = run(command, "");
        assert_eq!(exited.code, Some(code), "{line}: {exited:?}");
        assert!(exited.err.contains(expected), "{line}: {exited:?}");
    }
}
