//! `sqlrep exec`, which runs a command in a transient unit that resembles the service's.
//!
//! The unit has the service's user, directories and variables, but not its sandbox, because a task
//! often writes elsewhere. The companion keeps this machine's turn for as long as the task runs.

use super::arguments::ExecArguments;
use super::{environment, installed, turn};
use crate::output::waiting;
use crate::services::{Application, Runtime, look_up, suitability};
use crate::supervisor::stop_requested;
use crate::systemd::{self, Unit};
use std::error::Error;
use std::path::Path;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::runtime::Builder;

/// The properties that describe the service's own user. systemd would give the directories to any
/// other.
const OF_USER: [&str; 11] = [
    "User",
    "Group",
    "SupplementaryGroups",
    "StateDirectory",
    "StateDirectoryMode",
    "CacheDirectory",
    "CacheDirectoryMode",
    "LogsDirectory",
    "LogsDirectoryMode",
    "ConfigurationDirectory",
    "ConfigurationDirectoryMode",
];

/// Returns the command's exit code.
pub(super) fn run(arguments: &ExecArguments) -> Result<i32, Box<dyn Error>> {
    let (service, layout) = installed::find(&arguments.service)?;
    let application = &service.application;
    let unit = Unit::show(&application.unit())?;
    if let Some(why) = suitability::absence(&unit) {
        return Err(why.into());
    }
    arguments.user.as_deref().map(look_up).transpose()?;
    let names = Runtime::of(application);
    environment::write(&service, &layout)?;
    systemd::control(&["start", &names.companion_unit()])?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let admit = || runtime.block_on(turn::wait(&names));
    let turn = waiting::show("waiting for the databases", admit)?;

    let name = names.task_unit(&std::process::id().to_string());
    let mut command = Command::new("systemd-run");
    command.args(["--quiet", "--collect", "--wait", "--pipe", "--pty"]);
    command.args(["--service-type=exec", "--unit", &name]);
    command.args(flags(application, &unit, arguments.user.as_deref()));
    // systemd would expand variables in the arguments.
    let words = arguments.command.iter().map(|it| it.replace('$', "$$"));
    command.arg("--").args(words);
    runtime.block_on(supervise(command, &name, turn))
}

/// Returns the flags of `systemd-run` that copy the service's properties.
fn flags(application: &Application, unit: &Unit, user: Option<&str>) -> Vec<String> {
    let copy = |key: &str| {
        let value = Some(unit.property(key)).filter(|it| !it.is_empty());
        value.map(|value| format!("{key}={value}"))
    };
    let mut properties = Vec::from_iter(copy("UMask"));
    match user.or(application.user.as_deref()) {
        Some(user) if user != unit.user() => properties.push(format!("User={user}")),
        _ => {
            properties.extend(OF_USER.into_iter().filter_map(copy));
            if unit.is_on("DynamicUser") {
                // That always makes the other directories read-only.
                properties.extend(
                    ["DynamicUser", "ReadWritePaths"]
                        .into_iter()
                        .filter_map(copy),
                );
            }
        }
    }
    properties.push(match unit.property("WorkingDirectory") {
        // The dash lets the task start although its user can't enter the directory.
        "" => {
            let here = std::env::current_dir().unwrap_or_else(|_| Path::new("/").into());
            format!("WorkingDirectory=-{}", here.display())
        }
        // `systemctl show` marks an optional directory differently.
        own => format!("WorkingDirectory=-{}", own.trim_start_matches('!')),
    });
    let files = unit.environment_files().into_iter();
    properties.extend(files.map(|file| format!("EnvironmentFile={file}")));
    // The commits of a task that has lost its turn fail, so it gets little time to end.
    properties.extend(["TimeoutStopSec=10", "IgnoreSIGPIPE=no"].map(str::to_owned));

    let mut flags = Vec::from_iter(properties.iter().map(|it| format!("--property={it}")));
    let variables = unit.words("Environment");
    flags.extend(variables.iter().map(|it| format!("--setenv={it}")));
    flags
}

/// Runs the task, and stops its `unit` at a signal or at the end of the turn.
async fn supervise(
    mut command: Command,
    unit: &str,
    mut turn: BufReader<UnixStream>,
) -> Result<i32, Box<dyn Error>> {
    let stop = stop_requested()?;
    let child = command.spawn();
    let mut child = child.map_err(|error| format!("failed to run systemd-run: {error}"))?;
    let why = tokio::select! {
        biased;
        () = stop => "a signal arrived",
        status = child.wait() => return Ok(status?.code().unwrap_or(1)),
        _ = turn.read_u8() => "this machine has lost the service's databases",
    };
    // A unit that has ended by itself no longer exists.
    if !Unit::show(unit)?.is_down() {
        systemd::control(&["stop", unit])?;
    }
    child.wait().await?;
    Err(format!("the command was stopped, because {why}; check its result before you retry").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_user_gets_the_variables_but_not_the_directories() {
        let shown = "User=notes\nStateDirectory=notes\nWorkingDirectory=!/opt/notes\n\
                     Environment=\"A=1 2\" B=3\nEnvironmentFiles=/etc/notes (ignore_errors=yes)";
        let unit = Unit::new("notes.service", shown);
        let own = flags(&Application::default(), &unit, None).join("|");
        let root = flags(&Application::default(), &unit, Some("root")).join("|");
        assert!(own.contains("=User=notes|--property=StateDirectory=notes|"));
        assert!(root.contains("=User=root|") && !root.contains("StateDirectory"));
        for common in [
            "Directory=-/opt/notes|",
            "File=-/etc/notes|",
            "--setenv=A=1 2|",
        ] {
            assert!(own.contains(common) && root.contains(common), "{common}");
        }
    }
}
