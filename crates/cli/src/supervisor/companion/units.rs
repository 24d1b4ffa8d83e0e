//! Starts and stops a service's units through systemd.
//!
//! Removing the start condition isn't enough to keep a unit down, because systemd 257 skips
//! conditions at an automatic restart. The end of a turn therefore queues stop jobs until all units
//! are down.

use super::blocking::blocking;
use super::start_order::StartOrder;
use crate::services::{Installed, Runtime};
use crate::supervisor::deadline::Deadline;
use crate::systemd::{Unit, control_units, environment_file};
use sqlrep_pages_wire::singleton::GENERATION_VARIABLE;
use sqlrep_user_file::paths::remove_if_exists;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// The interval at which units that are stopping are looked at.
const STOP_INTERVAL: Duration = Duration::from_millis(100);

/// Time after which a fence no longer waits for killed processes, as on storage that hangs.
const KILL_MAX: Duration = Duration::from_secs(30);

pub(super) struct Units {
    runtime: Runtime,
    /// The service's own unit is the first.
    names: Vec<String>,
    /// The timers and path units. They need no stop, because their services have the condition.
    triggers: Vec<String>,
}

async fn control(words: &'static [&str], units: &[String]) -> Result<(), String> {
    let units = units.to_vec();
    blocking(move || control_units(words, &units).map(drop)).await
}

/// Runs a command that fails for a unit which doesn't exist, isn't loaded or has no process.
async fn control_if_possible(words: &'static [&str], units: &[String]) {
    if let Err(error) = control(words, units).await {
        tracing::debug!(%error, "systemd had nothing to do");
    }
}

/// Writes or deletes a file in `/run`.
fn set_file(path: &Path, text: Option<&str>) -> Result<(), String> {
    let done = match text {
        Some(text) => std::fs::write(path, text),
        None => remove_if_exists(path),
    };
    done.map_err(|error| format!("failed to change {}: {error}", path.display()))
}

impl Units {
    pub(super) fn of(service: &Installed) -> Self {
        let mut triggers = service.application.units.clone();
        triggers.retain(|name| !service.units.contains(name));
        Self {
            triggers,
            runtime: Runtime::of(&service.application),
            names: service.units.clone(),
        }
    }

    /// Returns `None` if systemd doesn't respond, as while it executes itself again.
    pub(super) async fn show(names: &[String]) -> Option<Vec<Unit>> {
        let names = names.to_vec();
        let shown = blocking(move || Unit::show_all(&names)).await;
        shown
            .inspect_err(|error| tracing::warn!(%error, "failed to ask systemd; retrying"))
            .ok()
    }

    async fn show_eventually(names: &[String]) -> Vec<Unit> {
        loop {
            match Self::show(names).await {
                Some(units) => return units,
                None => sleep(STOP_INTERVAL).await,
            }
        }
    }

    /// Without a generation, the drop-in gives a singleton one with which no commit succeeds.
    pub(super) fn set_generation(&self, generation: Option<u64>) -> Result<(), String> {
        let line =
            generation.map(|it| environment_file::line(GENERATION_VARIABLE, &it.to_string()));
        set_file(&self.runtime.generation(), line.as_deref())
    }

    /// Starts the service, and those of its other units that a boot would start. Returns their
    /// names, starting with the service's own.
    pub(super) async fn start(&self) -> Result<Vec<String>, String> {
        let units = Self::show_eventually(&self.names).await;
        let ours = [self.runtime.companion_unit(), self.runtime.intent_unit()];
        let StartOrder { foreign, own } = StartOrder::of(&units, &ours);
        let mut others = Self::show_eventually(&[&foreign[..], &self.triggers].concat()).await;
        // Starting a target that is already active would run its one-time units again.
        others.retain(|it| !it.is_active() && (foreign.contains(&it.name) || it.is_enabled()));
        let foreign = Vec::from_iter(others.into_iter().map(|it| it.name));
        set_file(&self.runtime.condition(), Some(""))?;
        // This also forgets the starts that count toward a unit's limit.
        control_if_possible(&["reset-failed"], &self.names).await;
        control_if_possible(&["start", "--no-block", "--job-mode=fail"], &foreign).await;
        let words = &["start", "--no-block", "--job-mode=ignore-requirements"];
        if let Err(error) = control(words, &own).await {
            // A service that stays down is a failure like any other.
            tracing::warn!(%error, "failed to start the service");
        }
        set_file(&self.runtime.condition(), Some("queued"))?;
        let mut started = self.names.clone();
        started.retain(|name| own.contains(name));
        Ok(started)
    }

    pub(super) fn may_start(&self) -> bool {
        self.runtime.condition().exists()
    }

    pub(super) fn forbid_starts(&self) {
        if let Err(error) = set_file(&self.runtime.condition(), None) {
            tracing::error!(%error, "failed to forbid starts of the service");
        }
    }

    /// Queues a stop job for each unit that runs. Returns whether all have already stopped.
    ///
    /// A start that is only queued is left to its condition, because a stop job would make the
    /// operator's `systemctl start` fail.
    async fn request_stop(&self) -> bool {
        let Some(units) = Self::show(&self.names).await else {
            return false;
        };
        let needs_job = |unit: &&Unit| match unit.property("ActiveState") {
            "inactive" | "failed" => false,
            // Without a job, the unit has crashed, and would be restarted.
            "deactivating" => unit.property("Job").is_empty(),
            _ => true,
        };
        let running = Vec::from_iter(units.iter().filter(needs_job).map(|it| it.name.clone()));
        // An ordinary stop would also stop the unit that records the operator's intent.
        let words = &["stop", "--no-block", "--job-mode=ignore-requirements"];
        if let Err(error) = control(words, &running).await {
            tracing::warn!(%error, "failed to stop the service; retrying");
        }
        // During a shutdown, a socket stops only after this process, so nothing may wait for one.
        units.iter().all(|unit| unit.is_socket() || unit.is_down())
    }

    /// Stops the units in their own time.
    pub(super) async fn stop(&self) {
        self.stop_unless(|| false).await;
    }

    /// Like [`stop`](Self::stop), but returns `false` as soon as the service `is_wanted` again.
    pub(super) async fn stop_unless(&self, is_wanted: impl Fn() -> bool) -> bool {
        self.forbid_starts();
        while !is_wanted() {
            if self.request_stop().await {
                return true;
            }
            sleep(STOP_INTERVAL).await;
        }
        false
    }

    /// Stops the units, and kills all that is left of them at `kill_at`.
    pub(super) async fn fence(&self, kill_at: &Deadline) {
        tokio::select! {
            biased;
            () = self.stop() => {}
            () = kill_at.wait() => {}
        }
        // With `KillMode=process`, even a stopped unit has processes. Each further kill ends a
        // command that systemd runs after the stop.
        let mut services = self.names.clone();
        services.retain(|name| !name.ends_with(".socket"));
        let given_up = kill_at.after(KILL_MAX);
        loop {
            control_if_possible(&["kill", "--signal=KILL"], &services).await;
            if self.request_stop().await || given_up.has_passed() {
                break;
            }
            sleep(STOP_INTERVAL).await;
        }
        control_if_possible(&["reset-failed"], &services).await;
    }
}
