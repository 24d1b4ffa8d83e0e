//! Obtains and renews the lease of a singleton through a mount's socket. The rules are those of
//! `docs/internals/decisions/0010-singletons.md`.
//!
//! If the node rejects the first attempt, the set-up is wrong, and a supervisor exits with code 1.

mod caller;

use super::deadline::Deadline;
use crate::output::terminal;
use caller::{Caller, read};
use sqlrep_env::{Clock, Env};
use sqlrep_extension::Error;
use sqlrep_extension::direct::check_served;
use sqlrep_pages_wire::singleton::{
    Action, GENERATION_VARIABLE, Incumbent, Reply, Watch, deadlines,
};
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// It outlasts an election or a restart of the node, and a successor still starts within 15 s.
const LEASE_MS: u32 = 10_000;

/// The pauses after a renewal that succeeded, and after one that failed. Both count against the
/// 7.5 s until the program is stopped, of which 7 s are promised to an outage.
const RENEWAL_PAUSE: Duration = Duration::from_millis(400);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The pause before any other request is repeated.
const PAUSE: Duration = Duration::from_millis(250);

/// Time for which a release is retried, as during a change of the leader.
const RELEASE_MAX: Duration = Duration::from_secs(1);

/// An age that no supervisor has, and that puts a standby at the end of the line.
const LAST_AGE: Duration = Duration::from_secs(1 << 32);

/// The place of a standby, as of a time. The youngest is the first to take over.
#[derive(Clone, Copy)]
pub(super) enum Place {
    First(Instant),
    /// After a failure. It precedes only those that fail later, so each machine gets its turn.
    Last(Instant),
}

impl Place {
    fn age(self) -> Duration {
        match self {
            Self::First(since) => since.elapsed(),
            Self::Last(since) => LAST_AGE.saturating_sub(since.elapsed()),
        }
    }
}

pub(crate) struct Lease {
    caller: Caller,
    clock: Arc<dyn Clock>,
    place: Cell<Place>,
    /// Where the program accepts connections.
    address: Cell<Option<SocketAddr>>,
    view: watch::Sender<View>,
    /// Whether the cluster may have a record of this supervisor.
    may_hold: Cell<bool>,
    /// Whether the leader has ever answered, which shows that the set-up is right.
    has_worked: Cell<bool>,
    /// The last state that was printed.
    said: RefCell<String>,
}

pub(super) struct Grant {
    pub(super) generation: u64,
    /// When the last successful request was sent.
    sent: Deadline,
}

impl Grant {
    /// Returns when the program must be told to stop, and when it must be killed.
    fn deadlines(&self) -> (Deadline, Deadline) {
        let (stop, kill) = deadlines(Duration::from_millis(LEASE_MS.into()));
        (self.sent.after(stop), self.sent.after(kill))
    }
}

pub(super) struct Loss {
    pub(super) why: String,
    pub(super) kill_at: Deadline,
}

/// What this supervisor knows of its singleton.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    /// The instance that has the lease. It stays while the node or the leader is unreachable.
    pub(super) active: Option<Active>,
    /// Whether this supervisor has the lease or could take it over, according to its last request.
    pub(super) is_ready: bool,
    /// The node of the last other instance.
    pub(super) other_node: String,
    /// Why the last attempt to stand by has failed, until one succeeds.
    pub(super) obstacle: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Active {
    pub(super) generation: u64,
    pub(super) is_here: bool,
    pub(super) address: Option<SocketAddr>,
}

fn unexpected(reply: &Reply) -> Error {
    Error::Rejected(format!("the node sent the unexpected response {reply:?}"))
}

impl Lease {
    pub(crate) fn new(name: &str, mounts: Vec<PathBuf>) -> Result<Self, &'static str> {
        if std::env::var_os(GENERATION_VARIABLE).is_some() {
            return Err("this command already belongs to a singleton; give --singleton only once");
        }
        if mounts.is_empty() {
            return Err(
                "--singleton needs the path of the program's mount, in --mount or SQLREP_MARKERS",
            );
        }
        let env = Env::real();
        Ok(Self {
            caller: Caller::new(name, env.entropy.next(), mounts),
            clock: env.clock,
            place: Cell::new(Place::First(Instant::now())),
            address: Cell::new(None),
            view: watch::Sender::default(),
            may_hold: Cell::new(false),
            has_worked: Cell::new(false),
            said: RefCell::default(),
        })
    }

    /// Makes every error a reason to wait, for a process that reports it instead of exiting.
    pub(super) fn never_give_up(&self) {
        self.has_worked.set(true);
    }

    pub(super) fn set_place(&self, place: Place) {
        self.place.set(place);
    }

    /// Prepares for standing by after a release, which has barred the former holder from the line.
    pub(super) fn rejoin(&self) {
        self.caller.holder.set(Env::real().entropy.next());
        self.may_hold.set(false);
        self.said.take();
    }

    fn now(&self) -> Deadline {
        Deadline::now(self.clock.clone())
    }

    fn say(&self, state: &str) {
        if self.said.replace(state.to_owned()) != state {
            terminal::note(&format!("singleton {}: {state}\n", self.caller.name));
        }
    }

    pub(super) async fn wait_for_node(
        &self,
        is_moving_in: impl Fn(usize) -> bool,
    ) -> Result<(), String> {
        for (at, mount) in self.caller.mounts.iter().enumerate() {
            let check = |marker| {
                if is_moving_in(at) {
                    Ok(())
                } else {
                    check_served(marker)
                }
            };
            while let Err(error) = read(mount).and_then(check) {
                self.pause_after(error).await?;
            }
        }
        Ok(())
    }

    async fn pause_after(&self, error: Error) -> Result<(), String> {
        let why = match error {
            Error::Unavailable(why) => why,
            // A standby that exits would be missed only at the next failover.
            _ if self.has_worked.get() => error.to_string(),
            _ => {
                return Err(format!(
                    "failed to run the singleton {}: {error}",
                    self.caller.name
                ));
            }
        };
        self.say(&format!("waiting for the database: {why}"));
        self.show(|view| view.obstacle = Some(why));
        sleep(PAUSE).await;
        Ok(())
    }

    /// Waits for the node and its leader, and returns its advertised Raft address.
    pub(super) async fn node_address(&self) -> Result<String, String> {
        loop {
            let error = match self.caller.ask(Action::Locate).await {
                Ok(Reply::Located(address)) => {
                    self.show(|view| view.obstacle = None);
                    return Ok(address);
                }
                Ok(other) => unexpected(&other),
                Err(error) => error,
            };
            self.pause_after(error).await?;
        }
    }

    /// Sets the address that the other supervisors learn while this one has the lease.
    pub(super) fn register(&self, address: SocketAddr) {
        self.address.set(Some(address));
    }

    /// The view changes only while a method of this lease runs.
    pub(super) fn view(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    fn show(&self, change: impl FnOnce(&mut View)) {
        self.view.send_if_modified(|view| {
            let before = view.clone();
            change(view);
            if view.is_ready {
                view.obstacle = None;
            }
            *view != before
        });
    }

    fn show_other(&self, other: Option<&Incumbent>) {
        self.show(|view| {
            let known = view.active.take();
            if let Some(other) = other {
                view.other_node.clone_from(&other.node);
            }
            view.active = other.map(|it| {
                // A new leader may have yet to hear the address.
                let same = known.filter(|known| known.generation == it.generation);
                Active {
                    generation: it.generation,
                    is_here: false,
                    address: it.address.or(same.and_then(|same| same.address)),
                }
            });
        });
    }

    fn show_end(&self) {
        self.show(|view| {
            view.active.take_if(|it| it.is_here);
            view.is_ready = false;
        });
    }

    fn stand_by(&self, other: &Incumbent) {
        self.has_worked.set(true);
        self.may_hold.set(false);
        self.show_other(Some(other));
        self.show(|view| view.is_ready = true);
        let node = &other.node;
        self.say(&format!("standing by for the instance on node {node}"));
    }

    /// Returns a request for news, from a supervisor that doesn't want to take over.
    fn watch(&self) -> Watch {
        let seen = self.view.borrow().active.clone().filter(|it| !it.is_here);
        Watch {
            address: self.address.get(),
            age_ms: None,
            waits: true,
            seen: seen.as_ref().map(|it| it.generation),
            has_seen_address: seen.is_some_and(|it| it.address.is_some()),
        }
    }

    /// Waits until the program may start.
    pub(super) async fn acquire(&self) -> Result<Grant, String> {
        loop {
            let held = self.may_hold.get();
            match self.acquire_in_turn().await {
                Ok(Some(grant)) => return Ok(grant),
                Ok(None) => {}
                Err(error) => {
                    self.show(|view| view.is_ready = false);
                    let paused = self.pause_after(error).await;
                    paused.inspect_err(|_| self.may_hold.set(held))?;
                }
            }
        }
    }

    /// Stands by until it is this supervisor's turn.
    async fn wait_for_turn(&self) -> Result<(), Error> {
        let mut waits = false;
        loop {
            let age_ms = u64::try_from(self.place.get().age().as_millis()).ok();
            let watch = Watch {
                age_ms,
                waits,
                ..self.watch()
            };
            match self.caller.ask(Action::Watch(watch)).await {
                Ok(Reply::Standing {
                    other: None,
                    is_due,
                }) => {
                    // Only an attempt shows whether the cluster admits another singleton.
                    self.show_other(None);
                    if is_due {
                        return Ok(());
                    }
                }
                Ok(Reply::Standing {
                    other: Some(other), ..
                }) => self.stand_by(&other),
                Ok(other) => return Err(unexpected(&other)),
                // Every change of the leader ends a wait, so only the next request tells more.
                Err(_) if waits => {
                    waits = false;
                    continue;
                }
                Err(error) => return Err(error),
            }
            waits = true;
        }
    }

    async fn acquire_in_turn(&self) -> Result<Option<Grant>, Error> {
        self.wait_for_turn().await?;
        self.may_hold.set(true);
        let sent = self.now();
        match self.caller.call(Action::Acquire(LEASE_MS)).await? {
            Reply::Granted(generation) => {
                self.has_worked.set(true);
                let grant = Grant { generation, sent };
                // This process may have been frozen since it sent the request.
                if grant.deadlines().0.has_passed() {
                    return Ok(None);
                }
                self.say("starting the program here");
                let active = Some(Active {
                    generation,
                    is_here: true,
                    address: self.address.get(),
                });
                self.show(|view| (view.active, view.is_ready) = (active, true));
                Ok(Some(grant))
            }
            // The next watch describes the instance that was faster.
            Reply::Taken(_) => Ok(None),
            other => Err(unexpected(&other)),
        }
    }

    /// Keeps the view current after the release.
    pub(super) async fn follow(&self) -> Infallible {
        loop {
            match self.caller.ask(Action::Watch(self.watch())).await {
                Ok(Reply::Standing { other, .. }) => self.show_other(other.as_ref()),
                _ => sleep(PAUSE).await,
            }
        }
    }

    /// Tells every new leader the address of the running program.
    async fn advertise(&self) -> Infallible {
        loop {
            // The renewals report a failure, or the end of the lease.
            let reply = self.caller.ask(Action::Watch(self.watch())).await;
            if !matches!(reply, Ok(Reply::Standing { other: None, .. })) {
                sleep(PAUSE).await;
            }
        }
    }

    /// Renews the lease until the program has to stop (rule 1).
    pub(super) async fn keep(&self, grant: Grant) -> Loss {
        let loss = tokio::select! {
            biased;
            loss = self.renew(grant) => loss,
            never = self.advertise(), if self.address.get().is_some() => match never {},
        };
        self.show_end();
        loss
    }

    async fn renew(&self, mut grant: Grant) -> Loss {
        self.said.take();
        let mut cause: Option<String> = None;
        loop {
            let (stop_at, kill_at) = grant.deadlines();
            self.show(|view| view.is_ready = cause.is_none());
            let pause = cause.as_ref().map_or(RENEWAL_PAUSE, |_| RETRY_PAUSE);
            let renewal = async {
                sleep(pause).await;
                (
                    self.now(),
                    self.caller.call(Action::Renew(grant.generation)).await,
                )
            };
            let renewed = tokio::select! {
                () = stop_at.wait() => None,
                renewed = renewal => (!stop_at.has_passed()).then_some(renewed),
            };
            match renewed {
                Some((sent, Ok(Reply::Granted(_)))) => (grant.sent, cause) = (sent, None),
                Some((_, Err(error))) => cause = Some(format!(": {error}")),
                Some((kill_at, Ok(_))) => {
                    let why = "its lease has ended".to_owned();
                    return Loss { why, kill_at };
                }
                None => {
                    let why = format!(
                        "its lease wasn't renewed in time{}",
                        cause.unwrap_or_default()
                    );
                    return Loss { why, kill_at };
                }
            }
        }
    }

    /// Lets a successor start at once. The program must have stopped.
    pub(super) async fn release(&self) {
        self.show_end();
        if !self.may_hold.get() {
            // A standby that stays in the line only delays a takeover by a moment.
            let left = timeout(PAUSE, self.caller.ask(Action::Release)).await;
            tracing::debug!(?left, "asked to leave the line of standbys");
        }
        let begun = Instant::now();
        while self.may_hold.get()
            && let Err(error) = self.caller.call(Action::Release).await
        {
            if begun.elapsed() >= RELEASE_MAX {
                tracing::warn!(%error, "failed to give up the lease; a successor waits for its end");
                return;
            }
            sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_env::{Moment, UnixMillis};

    const SECOND: Duration = Duration::from_secs(1);

    /// The clock of a machine that is suspended for a minute after its first second.
    struct Suspended(Instant);

    impl Clock for Suspended {
        fn now(&self) -> Moment {
            Moment(self.0.elapsed())
        }

        fn wall(&self) -> UnixMillis {
            UnixMillis(0)
        }

        fn continuous(&self) -> Option<Moment> {
            Some(
                self.now()
                    .after(60 * SECOND * u32::from(self.0.elapsed() > SECOND)),
            )
        }
    }

    /// Rule 50: a successor may have started during the suspend.
    #[tokio::test(start_paused = true)]
    async fn a_suspend_ends_the_lease_of_a_supervisor_that_is_cut_off() {
        let (mut lease, began) = (
            Lease::new("a", vec!["a.db".into()]).unwrap(),
            Instant::now(),
        );
        lease.clock = Arc::new(Suspended(began));
        let _unanswered_request = lease.caller.marker.lock().await;
        let (generation, sent) = (1, lease.now());
        let loss = lease.keep(Grant { generation, sent }).await;
        assert_eq!(began.elapsed(), SECOND + PAUSE);
        assert!(loss.kill_at.has_passed());
    }
}
