//! rqlited's flags: their types, and what sqlrep does with each.

/// The type of a flag's value in Go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    Text,
    Bool,
    Int,
    Uint,
    Time,
}

/// What sqlrep does with a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Passes it to `sqlrep node` under the same name.
    Same,
    /// Passes it to `sqlrep node` under this name.
    Renamed(&'static str),
    /// Uses it to select the closest `--profile`.
    Profile,
    /// Ignores it, because sqlrep doesn't need it.
    Ignored,
    /// Ignores it, with a warning that gives this reason.
    Warned(&'static str),
}

use Action::{Ignored, Profile, Renamed, Same, Warned};
use Type::{Bool, Int, Text, Time, Uint};

const NO_PROFILER: Action = Warned("Go's profiler doesn't apply to sqlrep; use perf");

/// All flags of rqlited.
#[rustfmt::skip]
pub(super) const FLAGS: &[(&str, Type, Action)] = &[
    ("version", Bool, Ignored),
    ("node-id", Text, Same),
    ("http-addr", Text, Same),
    ("http-adv-addr", Text, Same),
    ("http-allow-origin", Text, Same),
    ("http-ca-cert", Text, Same),
    ("http-cert", Text, Same),
    ("http-key", Text, Same),
    ("http-verify-client", Bool, Same),
    ("http-verify-common-name", Text, Same),
    ("auth", Text, Same),
    ("node-ca-cert", Text, Same),
    ("node-cert", Text, Same),
    ("node-key", Text, Same),
    ("node-no-verify", Bool, Same),
    ("node-verify-client", Bool, Same),
    ("node-verify-server-name", Text, Same),
    ("node-verify-common-name", Text, Same),
    ("raft-addr", Text, Same),
    ("raft-adv-addr", Text, Same),
    ("join", Text, Same),
    ("join-attempts", Int, Ignored),
    ("join-interval", Time, Ignored),
    ("join-as", Text, Same),
    ("bootstrap-expect", Int, Same),
    ("bootstrap-expect-timeout", Time, Same),
    ("cluster-connect-timeout", Time, Ignored),
    ("compress-snap-transport", Bool, Ignored),
    ("disco-mode", Text, Same),
    ("disco-key", Text, Ignored),
    ("disco-config", Text, Same),
    ("fk", Bool, Renamed("foreign-keys")),
    ("db-max-ro-conns", Int, Renamed("readers")),
    ("auto-vacuum-int", Time, Same),
    ("auto-optimize-int", Time, Same),
    ("auto-backup", Text, Same),
    ("auto-restore", Text, Same),
    ("extensions-path", Text, Same),
    ("raft-log-level", Text, Renamed("log-level")),
    ("raft-non-voter", Bool, Renamed("non-voter")),
    ("raft-snap", Uint, Ignored),
    ("raft-snap-wal-size", Uint, Ignored),
    ("raft-snap-int", Time, Ignored),
    ("raft-leader-lease-timeout", Time, Ignored),
    ("raft-heartbeat-timeout", Time, Profile),
    ("raft-commit-timeout", Time, Ignored),
    ("raft-election-timeout", Time, Profile),
    ("raft-apply-timeout", Time, Renamed("write-timeout")),
    // This stops Raft on a removed leader, not the process. A removed node is always inactive here.
    ("raft-remove-shutdown", Bool, Ignored),
    ("raft-cluster-remove-shutdown", Bool, Renamed("leave-on-stop")),
    ("raft-shutdown-stepdown", Bool, Ignored),
    ("raft-reap-node-timeout", Time, Renamed("reap-node-timeout")),
    ("raft-reap-read-only-node-timeout", Time, Renamed("reap-read-only-node-timeout")),
    ("write-queue-capacity", Int, Same),
    ("write-queue-batch-size", Int, Same),
    ("write-queue-timeout", Time, Same),
    ("write-queue-tx", Bool, Same),
    ("otlp-endpoint", Text, Same),
    ("otlp-interval", Time, Same),
    ("otlp-insecure", Bool, Same),
    ("otlp-no-verify", Bool, Same),
    ("otlp-ca-cert", Text, Same),
    ("otlp-cert", Text, Same),
    ("otlp-key", Text, Same),
    ("cpu-profile", Text, NO_PROFILER),
    ("mem-profile", Text, NO_PROFILER),
    ("trace-profile", Text, NO_PROFILER),
    ("cdc-config", Text, Same),
    // sqlrep flags that rqlited doesn't have.
    ("mode", Text, Same),
    ("change-feed-size", Text, Same),
    ("tls-optional", Bool, Same),
    ("init-from", Text, Same),
    ("log-format", Text, Same),
    ("stop-with-stdin", Bool, Same),
];

/// Returns the flag with this name.
pub(super) fn find(name: &str) -> Option<(&'static str, Type)> {
    let name = match name {
        // Releases of rqlited differ in the name of this flag.
        "otlp-metrics-interval" => "otlp-interval",
        name => name,
    };
    let (name, kind, _) = FLAGS.iter().find(|(known, ..)| *known == name)?;
    Some((name, *kind))
}

/// Returns the text that `-help` prints.
pub(super) fn help() -> String {
    let describe = |(name, kind, action): &(&str, Type, Action)| {
        let value = match kind {
            Text => " TEXT",
            Bool => "",
            Int | Uint => " NUMBER",
            Time => " DURATION",
        };
        let meaning = match action {
            _ if *name == "version" => "prints the version".to_owned(),
            Same => format!("--{name}"),
            Renamed(flag) => format!("--{flag}"),
            Profile => "the closest --profile".to_owned(),
            Ignored | Warned(_) => "ignored".to_owned(),
        };
        format!("  {:<44}{meaning}\n", format!("-{name}{value}"))
    };
    let flags: String = FLAGS.iter().map(describe).collect();
    format!(
        "Run a sqlrep node with rqlited's flags\n\nUsage: rqlited [FLAGS] DATA_DIRECTORY\n\n\
         Flags, and their equivalents in `sqlrep node --help`:\n{flags}"
    )
}
