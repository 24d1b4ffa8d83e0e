//! The systemd files of a service: a drop-in for each of its units, and two units of sqlrep's.
//!
//! Nothing here wants `sqlrep.service`, so that no restart revives a node that was stopped.

use crate::commands::init::{node_unit, unit_files};
use crate::services::{Account, Application, DROP_IN, Layout, Runtime};
use crate::systemd::{self, Unit, quote};
use sqlrep_pages_wire::singleton::GENERATION_VARIABLE;
use std::collections::BTreeSet;
use std::path::Path;

const HEADING: &str = "# Written by `sqlrep init`, and removed by `sqlrep init move-out`.";

/// With the second that the fence takes, this is below the 8.5 s in which a singleton must be dead.
const WATCHDOG_SECONDS: u32 = 6;

/// A unit that gets a drop-in.
pub(super) struct Target {
    pub(super) name: String,
    /// Whether its sandbox makes the service's local directory read-only.
    pub(super) is_read_only: bool,
    /// Whether it would stay down after a crash, so that each crash would be a handover.
    pub(super) needs_restart: bool,
}

pub(super) struct Files<'a> {
    pub(super) application: &'a Application,
    pub(super) layout: &'a Layout,
    pub(super) account: &'a Account,
    pub(super) binary: &'a Path,
}

fn name_of(unit: &str) -> String {
    format!("{unit}.d/{DROP_IN}")
}

fn quote_path(path: &Path) -> String {
    quote(&path.to_string_lossy())
}

impl Files<'_> {
    /// Writes the files, and returns what the operator has to know about them.
    pub(super) fn install(&self, targets: &[Target]) -> Result<Vec<String>, String> {
        let runtime = Runtime::of(self.application);
        unit_files::install(&runtime.companion_unit(), &self.companion())?;
        unit_files::install(&runtime.intent_unit(), &self.intent())?;
        for target in targets {
            unit_files::install(&name_of(&target.name), &self.drop_in(target))?;
        }
        let names = Vec::from_iter(targets.iter().map(|it| it.name.as_str()));
        let mut notes = vec![format!(
            "{} decides when {} may run.",
            runtime.companion_unit(),
            names.join(", ")
        )];
        if targets.iter().any(|it| it.is_read_only) {
            notes.push(format!(
                "The service may now write in {}, which its sandbox made read-only.",
                self.layout.0.display()
            ));
        }
        if targets.iter().any(|it| it.needs_restart) {
            notes.push("The service now restarts after a failure.".to_owned());
        }
        Ok(notes)
    }

    fn command(&self, step: &str) -> String {
        let binary = quote_path(self.binary);
        format!("{binary} companion {step} {}", self.application.service)
    }

    fn required_mounts(&self) -> String {
        let parents = self.application.files.iter().filter_map(|it| it.parent());
        let directories = BTreeSet::from_iter(parents.chain([&*self.layout.0]).map(quote_path));
        let directories = Vec::from_iter(directories).join(" ");
        format!("RequiresMountsFor={directories}")
    }

    /// It has no sandbox, because that would hide its FUSE mounts from the service.
    fn companion(&self) -> String {
        [
            HEADING,
            "[Unit]",
            &format!(
                "Description=sqlrep's companion of {}",
                self.application.service
            ),
            &format!("After={}", node_unit::UNIT),
            &self.required_mounts(),
            "StartLimitIntervalSec=0",
            "\n[Service]",
            "Type=notify",
            &format!("ExecStart={}", self.command("run")),
            &format!("ExecStopPost={}", self.command("fence")),
            &format!("WatchdogSec={WATCHDOG_SECONDS}"),
            "WatchdogSignal=SIGKILL",
            "Restart=always",
            "RestartSec=2",
            "KillMode=mixed",
            "# A stop waits for the service, which has its own limit.",
            "TimeoutStopSec=infinity",
        ]
        .join("\n")
    }

    fn intent(&self) -> String {
        let Application { service, .. } = self.application;
        [
            HEADING,
            "[Unit]",
            &format!("Description=sqlrep's record that {service} is wanted"),
            &format!("PartOf={}", self.application.unit()),
            &format!("After={}", Runtime::of(self.application).companion_unit()),
            &format!("RequiresMountsFor={}", quote_path(&self.layout.0)),
            "StartLimitIntervalSec=0",
            "\n[Service]",
            "Type=oneshot",
            "RemainAfterExit=yes",
            "# A stop can interrupt the wait for this machine's turn.",
            "SuccessExitStatus=SIGTERM",
            &format!("ExecStart={}", self.command("want")),
            &format!(
                "RuntimeDirectory={}",
                Runtime::of(self.application).intent_directory()
            ),
        ]
        .join("\n")
    }

    fn drop_in(&self, target: &Target) -> String {
        let runtime = Runtime::of(self.application);
        let ours = format!("{} {}", runtime.companion_unit(), runtime.intent_unit());
        let is_socket = target.name.ends_with(".socket");
        let mut lines = vec![HEADING.to_owned(), "[Unit]".to_owned()];
        // A timer's service must not make a service wanted that the operator has stopped.
        if is_socket || target.name == self.application.unit() {
            lines.push(format!("Wants={ours}"));
        }
        lines.push(format!(
            "ConditionPathExists={}",
            runtime.condition().display()
        ));
        // Sockets start before all ordinary services, so this order would be a cycle.
        if is_socket {
            return lines.join("\n");
        }
        lines.extend([format!("After={ours}"), self.required_mounts()]);

        // Without the dashes, a missing file would also prevent `ExecStop=`.
        lines.push("\n[Service]".to_owned());
        if !self.application.fuse {
            let file = runtime.variables(&target.name);
            lines.push(format!("EnvironmentFile=-{}", file.display()));
        }
        if self.application.singleton {
            lines.push(format!("Environment={GENERATION_VARIABLE}=0"));
            lines.push(format!(
                "EnvironmentFile=-{}",
                runtime.generation().display()
            ));
        }
        if let Account::Group(group) = self.account {
            lines.push(format!("SupplementaryGroups={group}"));
        }
        if target.is_read_only {
            lines.push(format!("ReadWritePaths={}", quote_path(&self.layout.0)));
        }
        if target.needs_restart {
            lines.push("Restart=on-failure\nRestartSec=2".to_owned());
        }
        lines.join("\n")
    }
}

/// Stops the companion of a stopped service. It reads the set-up again at its next start.
pub(super) fn stop_companion(application: &Application) -> Result<(), String> {
    let name = Runtime::of(application).companion_unit();
    if !Unit::show(&name)?.is_down() {
        systemd::control(&["stop", &name])?;
    }
    Ok(())
}

/// Leaves these units as their package or the operator wrote them.
pub(super) fn remove_from<'a>(units: impl IntoIterator<Item = &'a String>) -> Result<(), String> {
    (units.into_iter()).try_for_each(|unit| unit_files::uninstall(&name_of(unit)))
}

pub(super) fn uninstall(application: &Application, units: &[String]) -> Result<(), String> {
    let runtime = Runtime::of(application);
    remove_from(units)?;
    unit_files::uninstall(&runtime.companion_unit())?;
    unit_files::uninstall(&runtime.intent_unit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(application: &Application, unit: &str) -> String {
        let files = Files {
            application,
            layout: &Layout("/local".into()),
            account: &Account::Own,
            binary: Path::new("/usr/bin/sqlrep"),
        };
        files.drop_in(&Target {
            name: unit.to_owned(),
            is_read_only: false,
            needs_restart: false,
        })
    }

    fn keys(text: &str) -> String {
        let keys = text.lines().filter_map(|line| line.split_once('='));
        Vec::from_iter(keys.map(|(key, _)| key)).join(" ")
    }

    #[test]
    fn a_drop_in_has_only_the_order_the_condition_and_the_environment() {
        let mut application = Application {
            service: "notes@a".to_owned(),
            files: vec!["/srv/100% notes/a.db".into()],
            singleton: true,
            ..Application::default()
        };
        let own = text(&application, "notes@a.service");
        let order = "ConditionPathExists After RequiresMountsFor";
        let environment = "EnvironmentFile Environment EnvironmentFile";
        assert_eq!(keys(&own), format!("Wants {order} {environment}"));
        assert!(own.contains("RequiresMountsFor=\"/srv/100%% notes\" /local\n"));
        assert!(own.contains("=/run/sqlrep-app/notes.a/active\n"));
        assert!(!own.contains("sqlrep.service"));
        assert_eq!(
            keys(&text(&application, "a.socket")),
            "Wants ConditionPathExists"
        );
        (application.singleton, application.fuse) = (false, true);
        assert_eq!(keys(&text(&application, "clean.service")), order);
    }
}
