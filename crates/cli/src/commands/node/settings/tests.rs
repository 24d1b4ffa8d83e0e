//! Tests of the precedence and validation of settings, using the real command-line parser.

use super::*;
use crate::command_line::arguments::{Command, Program};
use clap::{CommandFactory, Parser};

fn parse(flags: &[&str]) -> NodeCommand {
    let all = ["sqlrep", "node"].iter().chain(flags);
    match Program::try_parse_from(all).unwrap().command {
        Command::Node(command) => command,
        other => panic!("{other:?}"),
    }
}

fn settings(flags: &[&str]) -> Result<NodeSettings, String> {
    let mut all = vec!["--data-dir", "data"];
    all.extend(flags);
    NodeSettings::read(&parse(&all))
}

#[test]
fn defaults_are_on_loopback() {
    let settings = settings(&[]).unwrap();
    let (server, node) = (&settings.server, &settings.server.node);
    assert_eq!(server.http_address, "127.0.0.1:4001");
    assert_eq!(node.raft_address, "127.0.0.1:4002");
    assert_eq!(node.http_advertised, server.http_address);
    assert_eq!((node.mode, node.node_id), (None, None));
    assert!(node.voter && settings.warnings.is_empty());
    assert_eq!(settings.log_level, LEVEL_DEFAULT);
}

#[test]
fn only_the_default_writer_timeout_is_extended_by_work() {
    let seconds = |flags: &[&str]| {
        let mount = settings(flags).unwrap().server.mounts.remove(0);
        [mount.writer_timeout, mount.working_timeout].map(|time| time.as_secs())
    };
    assert_eq!(seconds(&["--mount=a"]), [30, 600]);
    assert_eq!(
        seconds(&["--mount=a", "--mount-writer-timeout=30s"]),
        [30, 0]
    );
}

#[test]
fn the_allowed_origin_reaches_the_http_options() {
    for origin in ["*", "https://example.com:8443"] {
        let flag = format!("--http-allow-origin={origin}");
        let settings = settings(&[&flag]).unwrap();
        let http = settings.server.http;
        assert_eq!(http.allow_origin.as_deref(), Some(origin));
    }
    let http = settings(&[]).unwrap().server.http;
    assert_eq!(http.allow_origin, None);
}

#[test]
fn clients_may_use_the_allowed_host_names() {
    let read = settings(&["--http-allow-host=a.test,b.test"]).unwrap();
    assert_eq!(read.server.allowed_hosts, ["a.test", "b.test"]);
}

#[test]
fn invalid_settings_are_rejected_with_advice() {
    for (flags, fragment) in [
        (&["--bootstrap-expect=3"][..], "needs --join"),
        (
            &["--bootstrap-expect=3", "--join=a:1,b:1"],
            "--join lists 2",
        ),
        (&["--bootstrap-expect=1", "--join=a:1,b:1"], "list all 1"),
        (&["--join=a:1,b:1,a:1"], "a:1 appears twice"),
        (
            &["--bootstrap-expect=1", "--join=a:1", "--non-voter"],
            "must be voters",
        ),
        (&["--http-addr=a:1", "--raft-addr=a:1"], "its own port"),
        (&["--raft-addr=0.0.0.0:4002"], "add --raft-adv-addr"),
        (&["--http-addr=[::]:4001"], "add --http-adv-addr"),
        (
            &["--dqlite-addr=a:1", "--auth-jwt-key-file=k"],
            "can't be combined with --auth-jwt-key-file",
        ),
        (&["--readers=0"], "--readers is 0; it must be at least 1"),
        (&["--log-segment-size=4095"], "expected 4KiB to 1GiB"),
        (&["--log-segment-size=2GiB"], "expected 4KiB to 1GiB"),
        (&["--cdc-config=ftp://h"], "--cdc-config: invalid endpoint"),
        (&["--cdc-config=stdout", "--ready-fd=1"], "another file"),
        (&["--change-feed-size=1"], "--change-feed-size"),
        (&["--readers=100000000"], "it must be at most 4096"),
        (&["--write-queue-capacity=4294967295"], "it must be at most"),
        (&["--queue=0"], "--queue is 0"),
        (&["--read-queue=0"], "--read-queue is 0"),
        (&["--connections=0"], "--connections is 0"),
        (&["--http-allow-host=http://a"], "or a host name"),
        (&["--http-allow-origin=example.com"], "without a path"),
        (&["--http-allow-origin=https://a/"], "without a path"),
        (&["--http-allow-origin=https://a\n"], "without a path"),
        (&["--log-level=a=loud"], "invalid log level"),
        (
            &["--page-size=4096", "--setting=page_bytes=512"],
            "given twice",
        ),
        (&["--config=/nonexistent"], "check --config"),
    ] {
        let error = settings(flags).unwrap_err();
        assert!(error.contains(fragment), "{flags:?}: {error}");
    }
    let error = NodeSettings::read(&parse(&[])).unwrap_err();
    assert!(error.contains("--data-dir is missing"), "{error}");
}

#[test]
fn errors_for_invalid_values_name_the_flag() {
    for (flag, fragment) in [
        ("--node-id=9223372036854775808", "0 to 9223372036854775807"),
        ("--node-id=", "choose a number"),
        ("--http-addr=localhost", "add a port"),
        ("--join=a:1,b", "add a port"),
        ("--mode=paper", "statement"),
        ("--setting=steps", "NAME=VALUE"),
        ("--page-size=-1", "--page-size"),
        ("--sync-floor=4", "500us, 1.5s"),
    ] {
        let error = Program::try_parse_from(["sqlrep", "node", flag]).unwrap_err();
        let text = error.to_string();
        assert_eq!(error.exit_code(), 2);
        let name = flag.split('=').next().unwrap();
        assert!(
            text.contains(fragment) && text.contains(name),
            "{flag}: {text}"
        );
    }
}

#[test]
fn passwords_on_a_network_without_tls_cause_a_warning() {
    let warnings = |address| settings(&["--auth=users.json", address]).unwrap().warnings;
    assert!(warnings("--http-addr=127.0.0.1:4001").is_empty());
    assert!(warnings("--http-addr=10.0.0.1:4001")[0].contains("clear text"));
}

#[test]
fn a_log_segment_above_half_of_the_memory_causes_a_warning() {
    let warnings = |segment| settings(&["--memory=128MiB", segment]).unwrap().warnings;
    assert!(warnings("--log-segment-size=64MiB").is_empty());
    let warnings = warnings("--log-segment-size=65MiB").join("\n");
    assert!(warnings.contains("a restart may exceed --memory"));
}

#[test]
fn the_change_feed_flags_reach_the_server_options() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("cdc.json");
    std::fs::write(&path, r#"{"endpoint": "stdout", "batch": 1}"#).unwrap();
    let webhook = format!("--cdc-config={}", path.display());
    let read = settings(&[&webhook, "--change-feed", "--change-feed-size=1MiB"]).unwrap();
    assert!(read.server.webhook.unwrap().writes_to_stdout());
    assert_eq!(read.server.node.cluster_settings["change_feed"], "true");
    assert_eq!(read.server.node.change_feed_bytes_max, 1 << 20);
    let warning = r#"--cdc-config: ignoring the unknown key "batch""#;
    assert_eq!(read.warnings, [warning]);
    let empty = settings(&["--cdc-config="]).unwrap();
    assert!(empty.server.webhook.is_none());
}

#[test]
fn flags_take_precedence_over_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("sqlrep.toml");
    std::fs::write(
        &path,
        "http-addr = 'file:1'\nreaders = 2\nsync-floor = '4ms'\nnon-voter = true\njoin = ['f:1']",
    )
    .unwrap();
    let config = format!("--config={}", path.display());
    let read = settings(&[&config, "--http-addr=localhost:9", "--non-voter=false"]).unwrap();
    assert_eq!(read.server.http_address, "localhost:9");
    let read = read.server.node;
    assert_eq!(read.readers, 2);
    assert_eq!(read.sync_floor, Some(Duration::from_millis(4)));
    assert!(read.voter);
    assert_eq!(read.join.len(), 1);
    let replaced = settings(&[&config, "--join=a:1,b:1"]).unwrap().server.node;
    assert_eq!(replaced.join, ["a:1", "b:1"]);
    assert!(!replaced.voter);
}

#[test]
fn flags_are_mapped_to_cluster_setting_names() {
    let read = settings(&[
        "--page-size=8192",
        "--foreign-keys",
        "--driver-foreign-keys=false",
        "--writers-wait",
        "--pipelined-transactions",
        "--setting=steps_max=9,x=true",
    ])
    .unwrap();
    let shown: Vec<String> = read
        .server
        .node
        .cluster_settings
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    assert_eq!(
        shown,
        [
            "driver_foreign_keys=false",
            "foreign_keys=true",
            "page_bytes=8192",
            "pipelined_transactions=true",
            "steps_max=9",
            "writers_wait=true",
            "x=true"
        ]
    );
}

#[test]
fn every_setting_has_a_default_in_its_help_and_a_variable() {
    let program = Program::command();
    let node = program.find_subcommand("node").unwrap();
    for argument in node.get_arguments().filter(|one| !one.is_hide_set()) {
        let id = argument.get_id().as_str();
        if matches!(id, "help" | "version") {
            continue;
        }
        let help = argument
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        assert!(help.contains("efault"), "{id}: {help}");
        let variable = format!("SQLREP_{}", id.to_uppercase());
        assert_eq!(
            argument.get_env().and_then(|name| name.to_str()),
            Some(variable.as_str())
        );
    }
}

/// Environment variables need no separate test, because clap parses a variable in the same way as
/// the flag's value.
#[test]
fn every_duration_and_size_takes_units_as_a_flag_and_in_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("sqlrep.toml");
    let from_flag = |flag: &str, value: &str| parse(&[&format!("--{flag}={value}")]).merge();
    let from_file = |flag: &str, value: &str| {
        std::fs::write(&path, format!("{flag} = {value}")).unwrap();
        let merged = parse(&[&format!("--config={}", path.display())]).merge();
        merged.map(|merged| NodeArguments {
            config: None,
            ..merged
        })
    };
    let program = Program::command();
    let mut checked = 0;
    for argument in program.find_subcommand("node").unwrap().get_arguments() {
        let flag = argument.get_long().unwrap();
        let kind = argument.get_value_names().map(|names| names[0].as_str());
        let pairs: &[_] = match kind {
            Some("DURATION") => &[("1m30s", "90s"), ("1.5s", "1500ms")],
            Some("SIZE") if flag == "memory" => &[("256MiB", "268435456")],
            Some("SIZE") => &[("64MiB", "67108864")],
            _ => continue,
        };
        for (value, plain) in pairs {
            let expected = Ok(from_flag(flag, plain).unwrap());
            assert_ne!(expected, Ok(NodeArguments::default()), "{flag}");
            assert_eq!(from_flag(flag, value), expected, "{flag}");
            assert_eq!(from_file(flag, &format!("'{value}'")), expected, "{flag}");
            if kind == Some("SIZE") {
                assert_eq!(from_file(flag, plain), expected, "{flag}");
            }
        }
        checked += 1;
    }
    assert!(checked >= 24, "only {checked} flags were checked");
}

#[test]
fn an_individual_limit_overrides_the_memory_total() {
    let flags = [
        "--memory=256MiB",
        "--version-memory=1MiB",
        "--log-segment-size=1MiB",
    ];
    let node = settings(&flags).unwrap().server.node;
    assert_eq!(node.version_bytes_max, 1 << 20);
    assert_eq!(node.log_segment_bytes, 1 << 20);
    assert_eq!(node.transaction_bytes_max, 10 << 20);
}
