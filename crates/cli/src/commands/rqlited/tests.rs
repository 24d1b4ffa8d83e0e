//! Tests of the translation of whole command lines.

use super::flags::Type;
use super::*;
use crate::command_line::arguments::{Command, Program};
use clap::Parser;

fn parse(text: &str) -> Result<Parsed, String> {
    line::parse(&text.split(' ').map(str::to_owned).collect::<Vec<_>>())
}

fn translate_with(text: &str, elsewhere: IsSetElsewhere<'_>) -> Result<Translation, String> {
    match parse(text)? {
        Parsed::Node(line) => translate(line, elsewhere),
        other => panic!("{text}: {other:?}"),
    }
}

fn translate_alone(text: &str) -> Result<Translation, String> {
    translate_with(text, &|_| false)
}

fn node_command(flags: &[String]) -> NodeCommand {
    let words = ["sqlrep", "node"].into_iter();
    match Program::try_parse_from(words.chain(flags.iter().map(String::as_str))) {
        Ok(Program {
            command: Command::Node(command),
        }) => command,
        other => panic!("{flags:?}: {other:?}"),
    }
}

/// Each row has rqlited's flags, the flags of `sqlrep node`, and a part of the warning.
#[rustfmt::skip]
const VALID: &[(&str, &str, &str)] = &[
    ("--", "", ""),
    ("-node-id node1 --http-addr=h:4001 -raft-addr h:4002 -join a:1,b:1 -fk",
     "--node-id=node1 --http-addr=h:4001 --raft-addr=h:4002 --join=a:1,b:1 --foreign-keys=true", ""),
    ("-raft-heartbeat-timeout 100ms -raft-reap-node-timeout 1h30m -write-queue-timeout 1.5ms",
     "--reap-node-timeout=5400s --write-queue-timeout=1500000ns --profile=fast", ""),
    ("-raft-heartbeat-timeout 2s -raft-election-timeout 1s", "--profile=wide", ""),
    ("-raft-apply-timeout 2m", "--write-timeout=120s", ""),
    ("-bootstrap-expect 0 -http-adv-addr= -raft-non-voter=f -raft-log-level INFO",
     "--log-level=info --non-voter=false", ""),
    ("-raft-log-level ERROR -version=false", "", ""),
    ("-raft-log-level loud", "", "unknown -raft-log-level"),
    ("-fk -fk=false -node-id a -node-id b -auth x -auth=", "--node-id=b --foreign-keys=false", ""),
    ("-cdc-config= -extensions-path= -disco-key rqlite -cpu-profile=", "", ""),
    ("-cdc-config stdout -change-feed-size 1GiB", "--cdc-config=stdout --change-feed-size=1GiB", ""),
    ("-cpu-profile out", "", "ignoring -cpu-profile"),
    ("-db-max-ro-conns 0 -write-queue-batch-size -1 -write-queue-capacity 0",
     "--write-queue-capacity=1", ""),
    ("-db-max-ro-conns 100_000 -write-queue-capacity 0x10 -write-queue-batch-size +010",
     "--readers=256 --write-queue-capacity=16 --write-queue-batch-size=8", ""),
    ("-write-queue-timeout 2h -raft-snap 18446744073709551615", "--write-queue-timeout=3600s", ""),
    ("-http-addr :1 -raft-addr :2 -raft-adv-addr [::1]:2 -join :3",
     "--http-addr=[::0.0.0.0]:1 --http-adv-addr=localhost:1 --raft-addr=[::0.0.0.0]:2 \
      --raft-adv-addr=[::1]:2 --join=localhost:3", ""),
    ("-http-allow-origin example.com", "", "no other origin is allowed"),
    ("-http-ca-cert ca -http-verify-client", "", "-http-ca-cert has no effect without -http-cert"),
    ("-node-verify-server-name n", "", "no effect without -node-cert"),
    ("-join-as ann", "", "no effect without -auth"),
    ("-disco-config {}", "", "no effect without -disco-mode"),
    ("-otlp-metrics-interval 0s", "", "no effect without -otlp-endpoint"),
    ("-bootstrap-expect 1", "", ""),
    ("-bootstrap-expect 3", "", "forms a cluster by itself"),
    ("-bootstrap-expect 3 -join all:1", "--join=all:1 --bootstrap-expect=3", ""),
    ("-bootstrap-expect 2 -join all:1", "--join=all:1 --bootstrap-expect=2", ""),
    ("-raft-addr a:1 -bootstrap-expect 3 -join b:1,c:1,b:1",
     "--raft-addr=a:1 --join=b:1,c:1,a:1 --bootstrap-expect=3", ""),
    ("-raft-addr a:1 -bootstrap-expect 2 -join a:1,b:1,c:1",
     "--raft-addr=a:1 --join=a:1,b:1,c:1 --bootstrap-expect=3", "waits for all 3 nodes"),
    ("-disco-mode dns -raft-non-voter", "--disco-mode=dns --non-voter=true", ""),
];

#[test]
fn valid_command_lines_become_valid_node_settings() {
    for (rqlited, node, warning) in VALID {
        let line = format!("-mode statement -auto-optimize-int 0h {rqlited} d");
        let Translation {
            flags, warnings, ..
        } = translate_alone(&line).unwrap();
        let fixed = ["--mode=statement", "--auto-optimize-int=0s", "--data-dir=d"];
        let (same, own): (Vec<&str>, _) =
            (flags.iter().map(String::as_str)).partition(|flag| fixed.contains(flag));
        assert_eq!((same.len(), &*own.join(" ")), (3, *node), "{rqlited}");
        assert_eq!(node::check(&node_command(&flags)), Ok(()), "{rqlited}");
        let warnings = warnings.join("\n");
        assert_eq!(warnings.is_empty(), warning.is_empty(), "{rqlited}");
        assert!(warnings.contains(warning), "{rqlited}: {warnings}");
    }
}

#[test]
fn invalid_command_lines_are_rejected_with_the_cause() {
    #[rustfmt::skip]
    let invalid = [
        ("-fk", "the data directory is missing"),
        ("-fk \t", "the data directory is missing"),
        ("-nodeid 1 d", "no flag -nodeid"),
        ("---fk d", "no flag --fk"),
        ("-node-id", "-node-id needs a value"),
        ("d -fk", "after the data directory"),
        ("-fk true d", "after the data directory"),
        ("-fk=maybe d", "true or false"),
        ("-raft-apply-timeout 10 d", "for example 30s"),
        ("-join-interval soon d", "invalid -join-interval"),
        ("-join-attempts many d", "expected an integer"),
        ("-join-attempts 9223372036854775808 d", "expected an integer"),
        ("-join-attempts 08 d", "expected an integer"),
        ("-raft-snap -1 d", "isn't negative"),
        ("-cdc-config stdout -raft-non-voter d", "-cdc-config can't be combined"),
        ("-disco-mode etcd-kv d", "-disco-mode etcd-kv isn't supported"),
        ("-disco-mode dns d", "on a voter requires -bootstrap-expect"),
        ("-disco-mode dns -join a:1 -bootstrap-expect 1 d", "can't be combined with -join"),
        ("-join localhost:4002 d", "own address requires -bootstrap-expect"),
        ("-join a:1 -auto-restore f d", "-auto-restore with -join"),
        ("-raft-non-voter -bootstrap-expect 1 d", "can't be combined"),
        ("-raft-reap-node-timeout 0s d", "must be positive"),
        ("-raft-reap-read-only-node-timeout -1h d", "must be positive"),
        ("-http-verify-common-name n d", "requires -http-verify-client"),
        ("-http-adv-addr a:1 -raft-adv-addr a:1 d", "must differ"),
        ("-otlp-insecure d", "requires -otlp-endpoint"),
        ("-otlp-endpoint http://a:1 d", "without a scheme"),
        ("-otlp-endpoint a:1 -otlp-insecure -otlp-no-verify d", "can't be combined"),
        ("-write-queue-capacity -1 d", "must not be negative"),
    ];
    for (wrong, fragment) in invalid {
        let error = translate_alone(wrong).unwrap_err();
        assert!(error.contains(fragment), "{wrong}: {error}");
    }
}

#[test]
fn node_without_a_raft_address_has_rqliteds_default_id() {
    let id = |line, is_set| translate_with(line, &|_| is_set).unwrap().default_id;
    assert_eq!(id("d", false), Some("localhost:4002"));
    assert_eq!(id("d", true), None);
    assert_eq!(id("-raft-addr 127.0.0.1:4002 d", false), None);
    assert_eq!(id("-raft-adv-addr a:1 d", false), None);
}

#[test]
fn help_and_version_need_no_data_directory() {
    for words in ["-h", "--help", "-fk -help d"] {
        assert!(matches!(parse(words), Ok(Parsed::Help)), "{words}");
    }
    for words in ["-version", "-node-id a --version=true d"] {
        assert!(matches!(parse(words), Ok(Parsed::Version)), "{words}");
    }
    assert!(flags::help().lines().all(|line| line.len() <= 100));
}

#[test]
fn a_flag_is_kept_if_the_environment_may_set_the_flag_that_it_needs() {
    let line = "-http-verify-client -bootstrap-expect 3 d";
    let flags = translate_with(line, &|_| true).unwrap().flags;
    let expected = ["--http-verify-client=true", "--bootstrap-expect=3"];
    assert_eq!(flags[..2], expected);
}

#[test]
fn optimize_runs_daily_by_default() {
    let flags = translate_alone("d").unwrap().flags;
    assert_eq!(flags[0], "--auto-optimize-int=24h");
}

#[test]
fn every_translated_flag_exists_in_sqlrep_node() {
    for (name, kind, action) in FLAGS {
        let flag = match action {
            Action::Same => name,
            Action::Renamed(flag) => flag,
            _ => continue,
        };
        let value = match (*flag, kind) {
            ("mode", _) => "page",
            ("disco-mode", _) => "dns",
            ("log-format", _) => "json",
            ("change-feed-size", _) => "1GiB",
            (_, Type::Text) => "a:1",
            (_, Type::Bool) => "true",
            (_, Type::Int | Type::Uint) => "1",
            (_, Type::Time) => "1500000000ns",
        };
        node_command(&[format!("--{flag}={value}")]);
    }
}
