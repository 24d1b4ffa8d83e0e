//! Takes this machine's turns, and runs the service during them.
//!
//! A singleton that fails goes to the end of the line of standbys. Its failure is reported until it
//! has run here for a while or the operator restarts it, because this machine would probably fail
//! at the next takeover too.

use super::inspection::Inspection;
use super::intent::Intent;
use super::progress::{Progress, Verdict};
use super::tasks::Tasks;
use super::units::Units;
use crate::output::terminal;
use crate::services::{Application, Installed, Runtime};
use crate::supervisor::lease::{Grant, Place};
use crate::supervisor::{Lease, Reporter};
use sqlrep_fuse::Mount;
use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval of the checks that cost no more than reading a file.
const TICK: Duration = Duration::from_millis(100);

/// The interval at which systemd is asked about a running service.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause before a service that has failed is started here again.
const REST: Duration = Duration::from_secs(2);

pub(super) struct Turns<'a> {
    application: &'a Application,
    lease: &'a Lease,
    reporter: &'a Reporter,
    inspection: &'a Inspection,
    tasks: &'a Tasks,
    units: Units,
    intent: Intent,
    /// Whether the units have been started, and haven't stopped yet.
    is_running: Cell<bool>,
    has_failed: Cell<bool>,
    rests_until: Cell<Instant>,
    is_ending: Cell<bool>,
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(TICK).await;
    }
}

impl<'a> Turns<'a> {
    pub(super) fn new(
        service: &'a Installed,
        lease: &'a Lease,
        reporter: &'a Reporter,
        inspection: &'a Inspection,
        tasks: &'a Tasks,
    ) -> Self {
        Self {
            application: &service.application,
            lease,
            reporter,
            inspection,
            tasks,
            units: Units::of(service),
            intent: Intent::new(Runtime::of(&service.application)),
            is_running: Cell::new(false),
            has_failed: Cell::new(false),
            rests_until: Cell::new(Instant::now()),
            is_ending: Cell::new(false),
        }
    }

    fn say(&self, event: &str) {
        terminal::note(&format!("{} {event}\n", self.application.service));
    }

    /// Makes [`take`](Self::take) stop the service and return.
    pub(super) fn end(&self) {
        self.is_ending.set(true);
        self.tasks.set_turn(false);
    }

    pub(super) async fn follow_intent(&self) -> Infallible {
        loop {
            // While the service runs, its automatic restarts look the same.
            if self.intent.refresh().await && !self.is_running.get() {
                self.lease.set_place(Place::First(Instant::now()));
                self.clear_failure();
            }
            self.reporter.set_silent(!self.intent.is_wanted());
            sleep(TICK).await;
        }
    }

    fn clear_failure(&self) {
        self.has_failed.set(false);
        self.reporter.set_failure(None);
    }

    fn wants_service(&self) -> bool {
        self.intent.is_wanted()
            && !self.is_ending.get()
            && self.inspection.has_links()
            && Instant::now() >= self.rests_until.get()
    }

    fn wants_turn(&self) -> bool {
        self.wants_service() || (self.tasks.exist() && !self.is_ending.get())
    }

    /// Runs until [`end`](Self::end) is called.
    pub(super) async fn take(&self, mounts: &[Mount]) -> Result<(), String> {
        let is_due = || self.wants_turn() || self.is_ending.get();
        if !self.application.singleton {
            self.tasks.set_turn(true);
            // The service may have outlived an earlier companion, and have been stopped since.
            if self.units.may_start() && !self.wants_service() {
                self.units.stop().await;
            }
            while !self.is_ending.get() {
                self.use_turn().await?;
                until(is_due).await;
            }
            return Ok(());
        }
        loop {
            tokio::select! {
                biased;
                () = until(is_due) => {}
                never = self.lease.follow() => match never {},
            }
            if self.is_ending.get() {
                return Ok(());
            }
            self.stand_by(mounts).await?;
        }
    }

    /// Stands by and holds the lease, for as long as a turn is wanted.
    async fn stand_by(&self, mounts: &[Mount]) -> Result<(), String> {
        loop {
            let grant = tokio::select! {
                grant = self.lease.acquire() => grant?,
                () = until(|| !self.wants_turn()) => break,
            };
            if self.hold(grant, mounts).await? {
                break;
            }
        }
        self.lease.release().await;
        self.lease.rejoin();
        Ok(())
    }

    /// Returns `false` if the lease is lost. The service has stopped either way.
    async fn hold(&self, grant: Grant, mounts: &[Mount]) -> Result<bool, String> {
        for mount in mounts {
            mount.set_generation(grant.generation);
        }
        self.units.set_generation(Some(grant.generation))?;
        self.tasks.set_turn(true);
        let loss = tokio::select! {
            biased;
            loss = self.lease.keep(grant) => Some(loss),
            used = self.use_turn() => used.map(|()| None)?,
        };
        self.tasks.set_turn(false);
        if let Some(loss) = &loss {
            self.units.fence(&loss.kill_at).await;
            self.note_stop();
            self.say(&format!("was stopped, because {}", loss.why));
        }
        self.units.set_generation(None)?;
        Ok(loss.is_none())
    }

    /// Runs the service whenever it is wanted, until neither it nor a task is.
    async fn use_turn(&self) -> Result<(), String> {
        while self.wants_turn() {
            if self.wants_service() {
                self.run_service().await?;
            } else {
                sleep(TICK).await;
            }
        }
        Ok(())
    }

    /// Starts the units, and stops them once they have failed or are no longer wanted.
    async fn run_service(&self) -> Result<(), String> {
        self.say("starts on this machine");
        self.is_running.set(true);
        let started = self.units.start().await?;
        let failure = tokio::select! {
            failure = self.watch(&started) => Some(failure),
            () = until(|| !self.wants_service()) => None,
        };
        if let Some(failure) = &failure {
            self.say(failure);
            self.has_failed.set(true);
            let remedy = "and restart the service here once that is corrected";
            self.reporter
                .set_failure(Some(format!("{failure}, {remedy}")));
        }
        self.units.forbid_starts();
        // An operator's start can follow a stop at once, and have passed the condition already.
        self.intent.refresh().await;
        let is_wanted = || failure.is_none() && self.wants_service();
        if !self.units.stop_unless(is_wanted).await {
            return Ok(());
        }
        // The last automatic restart isn't the operator's.
        self.intent.refresh().await;
        self.note_stop();
        self.say("has stopped on this machine");
        if failure.is_some() {
            self.lease.set_place(Place::Last(Instant::now()));
            self.rests_until.set(Instant::now() + REST);
        }
        Ok(())
    }

    fn note_stop(&self) {
        self.is_running.set(false);
        self.reporter.program_has_ended();
        if !self.has_failed.get() {
            self.reporter.set_failure(None);
        }
    }

    /// Reports how the `started` units run. Returns why this machine should give up.
    async fn watch(&self, started: &[String]) -> String {
        let mut progress = Progress::new(Instant::now());
        loop {
            sleep(POLL_INTERVAL).await;
            let Some(units) = Units::show(started).await else {
                continue;
            };
            let verdict = progress.observe(&units, Instant::now());
            self.reporter.set_started(progress.started());
            match verdict {
                Verdict::Down(why) => return why,
                // Without a standby, systemd's own restarts are the best that can be done.
                Verdict::Looping(why) if self.application.singleton => return why,
                Verdict::Looping(why) | Verdict::Ailing(why) => {
                    self.reporter.set_failure(Some(why));
                }
                Verdict::Lasting => self.clear_failure(),
                Verdict::Starting if self.has_failed.get() => {}
                Verdict::Starting => self.reporter.set_failure(None),
            }
        }
    }
}
