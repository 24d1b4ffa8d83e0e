//! Usage errors produce an exit code that a supervisor can act on, and a message that says what to
//! do.

use crate::command::{program, run, sqlrep};
use crate::process::free_addresses;

#[test]
fn wrong_flags_end_with_code_2_and_say_what_to_do() {
    let node = ["node", "--data-dir=/nonexistent/never"];
    for (flags, says) in [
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
        let ended = sqlrep(&[&node[..], flags].concat(), "");
        assert_eq!(ended.code, Some(2), "{flags:?}: {ended:?}");
        assert!(ended.err.contains(says), "{flags:?}: {}", ended.err);
        assert_eq!(ended.out, "", "{flags:?}");
    }
}

#[test]
fn the_environment_counts_and_a_flag_wins_over_it() {
    let bad = [("SQLREP_HTTP_ADDR", "nowhere"), ("SQLREP_MODE", "paper")];
    let node = |bad: &[(&str, &str)], flags: &[&str]| {
        let mut command = program();
        command.args(["node", "--data-dir=/nonexistent/never"]);
        command.args(flags).envs(bad.iter().copied());
        run(command, "")
    };
    let ended = node(&bad[..1], &[]);
    assert_eq!(ended.code, Some(2));
    assert!(ended.err.contains("nowhere"), "{}", ended.err);
    // The flag overrides the invalid address, so only the invalid mode is reported.
    let ended = node(&bad, &["--http-addr=127.0.0.1:1"]);
    assert_eq!(ended.code, Some(2));
    assert!(ended.err.contains("paper"), "{}", ended.err);
}

#[test]
fn a_misspelt_key_in_the_file_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("sqlrep.toml");
    std::fs::write(
        &path,
        "data-dir = '/nonexistent/never'\nbootstrap-expects = 3\n",
    )
    .unwrap();
    let config = format!("--config={}", path.display());
    let ended = sqlrep(&["node", &config], "");
    assert_eq!(ended.code, Some(2));
    assert!(ended.err.contains("bootstrap-expects"), "{}", ended.err);
    assert!(ended.err.contains("sqlrep.toml"), "{}", ended.err);
}

#[test]
fn help_and_version_are_results() {
    for arguments in [&["--help"][..], &["node", "--help"], &["--version"]] {
        let ended = sqlrep(arguments, "");
        assert_eq!(ended.code, Some(0), "{arguments:?}");
        assert!(
            ended.out.contains("sqlrep") && ended.err.is_empty(),
            "{ended:?}"
        );
    }
}

#[test]
fn nobody_listening_is_a_failure_with_the_address() {
    let address = free_addresses(1).remove(0);
    let flag = format!("--addr={address}");
    for arguments in [
        &["shell", &flag, "-c", "SELECT 1"][..],
        &["status", &flag],
        &["shell", &flag],
    ] {
        let ended = sqlrep(arguments, "SELECT 1;");
        assert_eq!(ended.code, Some(1), "{arguments:?}");
        assert!(ended.err.contains(&address), "{}", ended.err);
        assert_eq!(ended.out, "");
    }
}

#[test]
fn a_password_in_the_environment_is_in_neither_help_nor_errors() {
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
        let ended = run(command, "");
        let printed = ended.out + &ended.err;
        assert_eq!(ended.code, Some(code), "{printed}");
        assert!(!printed.contains("hush"), "{printed}");
    }
}
