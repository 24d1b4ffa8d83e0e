//! `sqlrep rqlited`: runs a node with rqlited's command line. The binary also behaves this way if
//! it is named `rqlited`.
//!
//! Each rqlited flag is translated to a `sqlrep node` flag, ignored because sqlrep doesn't need it,
//! or rejected with a reason. As in Go, a flag starts with one or two dashes, and its value follows
//! `=` or is the next argument. The last argument is the data directory.

use crate::exit::Exit;
use crate::node::{self, NodeCommand};
use crate::{terminal, usage};
use clap::Args;
use sqlrep_http_api::duration;
use std::path::Path;
use std::time::Duration;

/// The translation of one rqlited flag.
#[derive(Clone, Copy)]
enum Translation {
    /// Becomes this flag of `sqlrep node`, with the same value.
    Renamed(&'static str),
    /// Becomes this boolean flag.
    Switch(&'static str),
    /// Becomes this duration flag. The value has Go's syntax, which allows a sign.
    TimeSpan(&'static str),
    /// Becomes this numeric flag, unless the value is 0.
    Count(&'static str),
    /// A Raft timeout, which selects the closest `--profile`.
    Profile,
    Level,
    /// A boolean flag that is ignored.
    IgnoredSwitch,
    /// A flag with a value that is ignored.
    IgnoredValue,
    /// A flag that is rejected, for this reason.
    Rejected(&'static str),
}

use Translation::{
    Count, IgnoredSwitch, IgnoredValue, Level, Profile, Rejected, Renamed, Switch, TimeSpan,
};

const NO_PROFILER: &str = "Go's profiler doesn't apply to sqlrep; use perf";

/// All flags of rqlited.
const FLAGS: [(&str, Translation); 72] = [
    (
        "extensions-path",
        Rejected("loadable extensions would have to be identical on every node"),
    ),
    ("cdc-config", Rejected("there is no change data capture")),
    ("otlp-endpoint", Renamed("otlp-endpoint")),
    ("otlp-interval", TimeSpan("otlp-interval")),
    ("otlp-insecure", Switch("otlp-insecure")),
    ("otlp-no-verify", Switch("otlp-no-verify")),
    ("otlp-ca-cert", Renamed("otlp-ca-cert")),
    ("otlp-cert", Renamed("otlp-cert")),
    ("otlp-key", Renamed("otlp-key")),
    ("http-addr", Renamed("http-addr")),
    ("http-adv-addr", Renamed("http-adv-addr")),
    ("http-allow-origin", Renamed("http-allow-origin")),
    ("auth", Renamed("auth")),
    ("auto-backup", Renamed("auto-backup")),
    ("auto-restore", Renamed("auto-restore")),
    ("http-ca-cert", Renamed("http-ca-cert")),
    ("http-cert", Renamed("http-cert")),
    ("http-key", Renamed("http-key")),
    ("http-verify-client", Switch("http-verify-client")),
    (
        "http-verify-common-name",
        Renamed("http-verify-common-name"),
    ),
    ("node-ca-cert", Renamed("node-ca-cert")),
    ("node-cert", Renamed("node-cert")),
    ("node-key", Renamed("node-key")),
    ("node-no-verify", Switch("node-no-verify")),
    ("node-verify-client", Switch("node-verify-client")),
    (
        "node-verify-server-name",
        Renamed("node-verify-server-name"),
    ),
    (
        "node-verify-common-name",
        Renamed("node-verify-common-name"),
    ),
    ("node-id", Renamed("node-id")),
    ("compress-snap-transport", IgnoredSwitch),
    ("raft-addr", Renamed("raft-addr")),
    ("raft-adv-addr", Renamed("raft-adv-addr")),
    ("join", Renamed("join")),
    ("join-attempts", IgnoredValue),
    ("join-interval", IgnoredValue),
    ("join-as", Renamed("join-as")),
    ("bootstrap-expect", Count("bootstrap-expect")),
    (
        "bootstrap-expect-timeout",
        TimeSpan("bootstrap-expect-timeout"),
    ),
    ("disco-mode", Renamed("disco-mode")),
    (
        "disco-key",
        Rejected("sqlrep doesn't use Consul or etcd for discovery"),
    ),
    ("disco-config", Renamed("disco-config")),
    ("fk", Switch("foreign-keys")),
    ("db-max-ro-conns", Renamed("readers")),
    ("auto-vacuum-int", TimeSpan("auto-vacuum-int")),
    ("auto-optimize-int", TimeSpan("auto-optimize-int")),
    ("raft-log-level", Level),
    ("raft-non-voter", Switch("non-voter")),
    ("raft-snap", IgnoredValue),
    ("raft-snap-wal-size", IgnoredValue),
    ("raft-snap-int", IgnoredValue),
    ("raft-leader-lease-timeout", IgnoredValue),
    ("raft-heartbeat-timeout", Profile),
    ("raft-commit-timeout", IgnoredValue),
    ("raft-election-timeout", Profile),
    ("raft-apply-timeout", TimeSpan("write-timeout")),
    ("raft-remove-shutdown", IgnoredSwitch),
    ("raft-cluster-remove-shutdown", Switch("leave-on-stop")),
    ("raft-shutdown-stepdown", IgnoredSwitch),
    ("raft-reap-node-timeout", TimeSpan("reap-node-timeout")),
    (
        "raft-reap-read-only-node-timeout",
        TimeSpan("reap-read-only-node-timeout"),
    ),
    ("cluster-connect-timeout", IgnoredValue),
    ("write-queue-capacity", Renamed("write-queue-capacity")),
    ("write-queue-batch-size", Renamed("write-queue-batch-size")),
    ("write-queue-timeout", TimeSpan("write-queue-timeout")),
    ("write-queue-tx", Switch("write-queue-tx")),
    ("cpu-profile", Rejected(NO_PROFILER)),
    ("mem-profile", Rejected(NO_PROFILER)),
    ("trace-profile", Rejected(NO_PROFILER)),
    // sqlrep flags that rqlited doesn't have.
    ("mode", Renamed("mode")),
    ("tls-optional", Switch("tls-optional")),
    ("init-from", Renamed("init-from")),
    ("log-format", Renamed("log-format")),
    ("stop-with-stdin", Switch("stop-with-stdin")),
];

/// Runs a node with these arguments, which don't include the program name.
pub(crate) fn run(words: &[String]) -> Exit {
    if let [only] = words
        && only.trim_start_matches('-') == "version"
        && only.starts_with('-')
    {
        let text = format!(
            "sqlrep {} (rqlited compatibility mode)\n",
            env!("CARGO_PKG_VERSION")
        );
        return terminal::print_result(Ok::<_, String>(text));
    }
    let flags = match translate(words) {
        Ok(flags) => with_daily_optimize(flags),
        Err(why) => {
            terminal::error(why);
            return Exit::Usage;
        }
    };
    let command = NodeCommand::augment_args(clap::Command::new("node").bin_name("sqlrep node"));
    let words = ["node".to_owned()].into_iter().chain(flags);
    match usage::parse(command, words.map(Into::into)) {
        Ok(command) => node::run(&command),
        Err(exit) => exit,
    }
}

/// Adds rqlited's default for `-auto-optimize-int`, unless the interval is already set.
fn with_daily_optimize(mut flags: Vec<String>) -> Vec<String> {
    const FLAG: &str = "--auto-optimize-int=";
    let is_set = flags.iter().any(|flag| flag.starts_with(FLAG));
    if !is_set && std::env::var_os("SQLREP_AUTO_OPTIMIZE_INT").is_none() {
        flags.push(format!("{FLAG}24h"));
    }
    flags
}

/// Translates rqlited's arguments to those of `sqlrep node`.
fn translate(words: &[String]) -> Result<Vec<String>, String> {
    let (mut flags, mut words) = (Vec::new(), words.iter());
    let directory = loop {
        let Some(word) = words.next() else {
            return Err("the data directory is missing; it must be the last argument".to_owned());
        };
        let Some(flag) = word.strip_prefix('-') else {
            break word;
        };
        let flag = flag.strip_prefix('-').unwrap_or(flag);
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (flag, None),
        };
        let known = FLAGS.iter().find(|(known, _)| *known == name);
        let (_, translation) = known.ok_or_else(|| format!("rqlited has no flag -{name}"))?;
        let value = match (value, translation) {
            (Some(value), _) => value,
            (None, Switch(_) | IgnoredSwitch) => "true",
            (None, Rejected(_)) => "",
            (None, _) => words
                .next()
                .ok_or_else(|| format!("-{name} needs a value"))?,
        };
        flags.extend(translate_flag(name, *translation, value)?);
    };
    if let Some(more) = words.next() {
        return Err(format!(
            "unexpected argument {more:?} after the data directory {directory:?}, which must be \
             the last argument"
        ));
    }
    // An existing data directory keeps its mode. A new one defaults to page mode.
    let is_new = !sqlrep_server::is_initialized(Path::new(directory));
    let names_mode = flags.iter().any(|flag| flag.starts_with("--mode="));
    if is_new && !names_mode && std::env::var_os("SQLREP_MODE").is_none() {
        flags.push("--mode=page".to_owned());
    }
    flags.push(format!("--data-dir={}", Path::new(directory).display()));
    Ok(flags)
}

fn translate_flag(
    name: &str,
    translation: Translation,
    value: &str,
) -> Result<Option<String>, String> {
    let switch = || match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(format!("invalid -{name} {value:?}: expected true or false")),
    };
    let time = || {
        duration(value).ok_or_else(|| {
            format!("invalid -{name} {value:?}: expected a duration, for example 30s")
        })
    };
    Ok(match translation {
        // In rqlited, an empty string means that the flag is not set.
        Renamed(_) if value.is_empty() => None,
        Renamed(flag) => Some(format!("--{flag}={value}")),
        Switch(flag) => Some(format!("--{flag}={}", switch()?)),
        TimeSpan(flag) => Some(format!("--{flag}={}", format_duration(time()?))),
        Count(flag) => (value != "0").then(|| format!("--{flag}={value}")),
        Profile => Some(format!("--profile={}", closest_profile(time()?))),
        Level => Some(format!("--log-level={}", value.to_lowercase())),
        IgnoredSwitch => switch().map(|_| None)?,
        IgnoredValue => None,
        Rejected(why) => return Err(format!("-{name} isn't supported: {why}")),
    })
}

/// Formats a duration for a flag of `sqlrep node`.
fn format_duration(time: Duration) -> String {
    match time.subsec_micros() {
        0 => format!("{}s", time.as_secs()),
        _ => format!("{}us", time.as_micros()),
    }
}

/// Returns the profile that is closest to a Raft timeout. rqlited's default timeout is one second.
fn closest_profile(time: Duration) -> &'static str {
    match time.as_millis() {
        0..500 => "fast",
        500..2000 => "standard",
        _ => "wide",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::Program;
    use clap::Parser;

    fn line(line: &str) -> Result<String, String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        translate(&words).map(|flags| flags.join(" "))
    }

    #[test]
    fn rqlited_arguments_are_translated_to_node_flags() {
        for (rqlited, node) in [
            ("/none/data", "--mode=page --data-dir=/none/data"),
            (
                "-node-id node1 --http-addr=h:4001 -raft-addr h:4002 \
                 -join a:1,b:1 -fk -mode statement d",
                "--node-id=node1 --http-addr=h:4001 --raft-addr=h:4002 \
                 --join=a:1,b:1 --foreign-keys=true --mode=statement --data-dir=d",
            ),
            (
                "-raft-heartbeat-timeout 100ms -raft-reap-node-timeout 1h30m \
                 -write-queue-timeout 1.5ms -mode=page d",
                "--profile=fast --reap-node-timeout=5400s \
                 --write-queue-timeout=1500us --mode=page --data-dir=d",
            ),
            (
                "-bootstrap-expect 0 -http-adv-addr= -raft-non-voter=f \
                 -raft-log-level INFO -mode=page d",
                "--non-voter=false --log-level=info --mode=page --data-dir=d",
            ),
        ] {
            assert_eq!(line(rqlited).as_deref(), Ok(node), "{rqlited}");
        }
        for (wrong, fragment) in [
            ("-fk", "the data directory is missing"),
            ("-nodeid 1 d", "no flag -nodeid"),
            ("-node-id", "-node-id needs a value"),
            ("d -fk", "after the data directory"),
            ("-fk=maybe d", "true or false"),
            ("-raft-apply-timeout 10 d", "for example 30s"),
            (
                "-cdc-config stdout d",
                "-cdc-config isn't supported: there is no change",
            ),
        ] {
            let error = line(wrong).unwrap_err();
            assert!(error.contains(fragment), "{wrong}: {error}");
        }
    }

    #[test]
    fn page_mode_is_the_default_unless_the_directory_is_initialized() {
        let directory = tempfile::tempdir().unwrap();
        for (file, has_default) in [("raft.db", true), ("identity", false)] {
            std::fs::write(directory.path().join(file), "").unwrap();
            let flags = translate(&[directory.path().display().to_string()]).unwrap();
            assert_eq!(flags[0] == "--mode=page", has_default, "{flags:?}");
        }
    }

    #[test]
    fn optimize_runs_daily_unless_the_interval_is_given() {
        for (words, expected) in [("d", "24h"), ("-auto-optimize-int 0h d", "0s")] {
            let flags = line(words).unwrap();
            let flags = with_daily_optimize(flags.split(' ').map(str::to_owned).collect());
            let values = flags.iter();
            let values = values.filter_map(|flag| flag.strip_prefix("--auto-optimize-int="));
            assert_eq!(values.collect::<Vec<_>>(), [expected]);
        }
    }

    #[test]
    fn the_apply_timeout_accepts_minutes() {
        let flag = translate_flag("raft-apply-timeout", TimeSpan("write-timeout"), "2m").unwrap();
        let parsed = Program::try_parse_from(["sqlrep", "node", &flag.unwrap()]);
        assert!(parsed.is_ok());
    }

    /// Every translated flag must be one that `sqlrep node` accepts.
    #[test]
    fn every_flag_is_accepted_or_rejected_with_a_reason() {
        for (name, translation) in FLAGS {
            let value = match translation {
                Switch(_) | IgnoredSwitch => "true",
                TimeSpan(_) | Profile => "1500ms",
                Level => "WARN",
                Count(_) => "1",
                Renamed("mode") => "page",
                Renamed("disco-mode") => "dns",
                Renamed("log-format") => "json",
                Renamed(flag) if flag.ends_with("addr") || flag == "join" => "a:1",
                _ => "1",
            };
            match translate_flag(name, translation, value) {
                Ok(Some(flag)) => {
                    let parsed = Program::try_parse_from(["sqlrep", "node", &flag]);
                    assert!(parsed.is_ok(), "{name}: {flag}");
                }
                Ok(None) => assert!(matches!(translation, IgnoredSwitch | IgnoredValue)),
                Err(why) => assert!(
                    why.contains(name) && matches!(translation, Rejected(_)),
                    "{why}"
                ),
            }
        }
    }
}
