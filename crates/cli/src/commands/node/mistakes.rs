//! Warnings about a node's surroundings. Earlier releases accepted these mistakes, so none may
//! keep a node from starting.

use super::arguments::NodeArguments;
use clap::Command;
use sqlrep_backup::Destination;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The beginnings of the variables that have no flag: those of clients, of the library and of the
/// tests.
const WITHOUT_FLAG: [&str; 5] = [
    "SQLREP_PASSWORD",
    "SQLREP_LIBRARY",
    "SQLREP_MARKERS",
    "SQLREP_BIN",
    "SQLREP_TEST_",
];

/// Returns a warning for each file with a secret that every user of the host can read.
pub(super) fn readable_secrets(arguments: &NodeArguments) -> Vec<String> {
    let files = [
        ("--node-secret", &arguments.node_secret),
        ("--node-key", &arguments.node_key),
        ("--http-key", &arguments.http_key),
        ("--otlp-key", &arguments.otlp_key),
        ("--backup-key", &arguments.backup_key),
        ("--auth", &arguments.auth),
    ];
    let warnings = files.into_iter().filter_map(|(flag, file)| {
        // A file that can't be read is reported when it is loaded.
        let file = file.as_ref()?.canonicalize().ok()?;
        let allows_others = |path: &Path, bit: u32| {
            (path.metadata()).is_ok_and(|it| it.permissions().mode() & bit != 0)
        };
        let is_reachable = file.ancestors().skip(1).all(|it| allows_others(it, 0o001));
        let file = (is_reachable && allows_others(&file, 0o004)).then(|| file.display())?;
        Some(format!(
            "every user of this host can read the {flag} file; run chmod o-rwx {file}"
        ))
    });
    warnings.collect()
}

/// Returns a warning for each flag that confuses a single file with a continuous backup.
pub(super) fn confused_backups(arguments: &NodeArguments) -> Vec<String> {
    let is_file = |url: &str| Path::new(url.trim_start_matches("file://")).is_file();
    let is_backup = |path: &Path| path.is_dir() || Destination::is_url(&path.to_string_lossy());
    let mistakes = [
        (
            arguments.backup.as_deref().is_some_and(is_file),
            "--backup takes a URL or a directory; to write one file, use sqlrep export",
        ),
        (
            arguments.restore_from.as_deref().is_some_and(is_file),
            "--restore-from takes a continuous backup; to start from a file, use --init-from",
        ),
        (
            arguments.init_from.iter().any(|file| is_backup(file)),
            "--init-from takes a file; to start from a continuous backup, use --restore-from",
        ),
    ];
    let made = mistakes.into_iter().filter(|(is_made, _)| *is_made);
    made.map(|(_, warning)| warning.to_owned()).collect()
}

/// Returns a warning if the data directory is that of a whole trial cluster.
pub(super) fn trial_directory(arguments: &NodeArguments) -> Option<String> {
    let directory = arguments.data_dir.as_ref()?;
    (directory.join("cluster.toml").is_file() && directory.join("1/identity").is_file()).then(
        || {
            format!(
                "this node doesn't use the data of the trial cluster in {0}; for that, run sqlrep \
             cluster --data-dir {0}",
                directory.display()
            )
        },
    )
}

/// Returns a warning for each variable that looks like a setting, but belongs to no command.
pub(super) fn unknown_variables(
    program: &Command,
    names: impl Iterator<Item = String>,
) -> Vec<String> {
    let flags = program.get_subcommands().flat_map(Command::get_arguments);
    let known: BTreeSet<&OsStr> = flags.filter_map(clap::Arg::get_env).collect();
    let is_unknown = |name: &String| {
        // Kubernetes and Docker define such variables for a service that is named sqlrep.
        let is_service = name.contains("_SERVICE_") || name.contains("_PORT");
        name.starts_with("SQLREP_")
            && !known.contains(OsStr::new(name))
            && !is_service
            && !WITHOUT_FLAG.iter().any(|start| name.starts_with(start))
    };
    let warn = |name| format!("ignoring the unknown variable {name}; see sqlrep node --help");
    names.filter(is_unknown).map(warn).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::arguments::Program;
    use clap::CommandFactory;
    use std::fs::{Permissions, set_permissions};

    #[test]
    fn only_a_variable_without_a_meaning_is_reported() {
        let names = "SQLREP_AUTH SQLREP_ADDR SQLREP_AUTH_FILE SQLREP_PASSWORD SQLREP_PORT_4001_TCP \
                     SQLREP_SERVICE_HOST PATH";
        let warnings = unknown_variables(&Program::command(), names.split(' ').map(str::to_owned));
        assert!(matches!(&warnings[..], [only] if only.contains("SQLREP_AUTH_FILE")));
    }

    #[test]
    fn secret_is_reported_only_if_others_can_reach_and_read_it() {
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let file = directory.path().join("secret");
        std::fs::write(&file, "").unwrap();
        let arguments = NodeArguments {
            node_secret: Some(file.clone()),
            ..NodeArguments::default()
        };
        for (outer, inner, count) in [(0o755, 0o644, 1), (0o755, 0o640, 0), (0o750, 0o644, 0)] {
            set_permissions(&directory, Permissions::from_mode(outer)).unwrap();
            set_permissions(&file, Permissions::from_mode(inner)).unwrap();
            assert_eq!(readable_secrets(&arguments).len(), count);
        }
    }

    #[test]
    fn the_directory_of_a_trial_cluster_is_recognized() {
        let directory = tempfile::tempdir().unwrap();
        let arguments = NodeArguments {
            data_dir: Some(directory.path().into()),
            ..NodeArguments::default()
        };
        std::fs::create_dir(directory.path().join("1")).unwrap();
        for (file, is_trial) in [("cluster.toml", false), ("1/identity", true)] {
            std::fs::write(directory.path().join(file), "").unwrap();
            assert_eq!(trial_directory(&arguments).is_some(), is_trial);
        }
    }

    #[test]
    fn files_and_continuous_backups_are_told_apart() {
        for (backup, file, count) in [("src", "Cargo.toml", 0), ("Cargo.toml", "src", 3)] {
            let arguments = NodeArguments {
                backup: Some(backup.into()),
                restore_from: Some(backup.into()),
                init_from: vec![file.into()],
                ..NodeArguments::default()
            };
            assert_eq!(confused_backups(&arguments).len(), count);
        }
    }
}
