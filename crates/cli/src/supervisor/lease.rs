//! Obtains and renews the lease of a singleton through a mount's socket. The rules are those of
//! `docs/internals/decisions/0010-singletons.md`.

use super::deadline::Deadline;
use crate::terminal;
use sqlrep_env::{Clock, Env};
use sqlrep_extension::Error;
use sqlrep_extension::direct::{check_served, read_marker, supervise};
use sqlrep_pages_wire::singleton::{Action, GENERATION_VARIABLE, Reply, Request, deadlines};
use sqlrep_pages_wire::{Marker, directory};
use std::cell::{Cell, RefCell};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

/// It outlasts an election or a restart of the node, and a successor still starts within 15 s.
const LEASE_MS: u32 = 10_000;

/// The pause between two requests.
const PAUSE: Duration = Duration::from_millis(250);

/// Time for which a release is retried, as during a change of the leader.
const RELEASE_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Lease {
    name: String,
    holder: u64,
    clock: Arc<dyn Clock>,
    /// The program's mounts. Requests go to the first.
    mounts: Arc<[PathBuf]>,
    /// The first mount, as it was last read. The lock keeps a release behind an abandoned request.
    marker: Arc<Mutex<Option<Marker>>>,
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

/// Reads the marker of a mount or a mounted directory, which its node may have yet to write.
fn read(mount: &Path) -> Result<Marker, Error> {
    let path = match mount.is_dir() {
        true => mount.join(directory::MARKER),
        false => mount.to_owned(),
    };
    let mount = mount.display();
    if path
        .metadata()
        .is_err_and(|error| error.kind() == ErrorKind::NotFound)
    {
        return Err(Error::Unavailable(format!("no node has mounted {mount}")));
    }
    match read_marker(&path) {
        Ok(marker) if marker.cluster.is_empty() => {
            Err(Error::Unavailable("the node has no cluster yet".to_owned()))
        }
        read => read.map_err(|error| {
            let advice = "it must be a path that the node has mounted";
            Error::Rejected(format!(
                "failed to use the mount {mount}: {error}; {advice}"
            ))
        }),
    }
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
            name: name.to_owned(),
            holder: env.entropy.next(),
            clock: env.clock,
            mounts: mounts.into(),
            marker: Arc::default(),
            may_hold: Cell::new(false),
            has_worked: Cell::new(false),
            said: RefCell::default(),
        })
    }

    pub(super) fn now(&self) -> Deadline {
        Deadline::now(self.clock.clone())
    }

    fn say(&self, state: &str) {
        if self.said.replace(state.to_owned()) != state {
            terminal::note(&format!("singleton {}: {state}\n", self.name));
        }
    }

    pub(super) async fn wait_for_node(
        &self,
        is_moving_in: impl Fn(usize) -> bool,
    ) -> Result<(), String> {
        for (at, mount) in self.mounts.iter().enumerate() {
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
                    self.name
                ));
            }
        };
        self.say(&format!("waiting for the database: {why}"));
        sleep(PAUSE).await;
        Ok(())
    }

    async fn call(&self, action: Action) -> Result<Reply, Error> {
        let (name, holder, mounts) = (self.name.clone(), self.holder, self.mounts.clone());
        let mut first = self.marker.clone().lock_owned().await;
        let called = tokio::task::spawn_blocking(move || {
            if matches!(action, Action::Acquire(_)) {
                mounts.iter().try_for_each(|it| check_served(read(it)?))?;
                *first = Some(read(&mounts[0])?);
            }
            match first.clone() {
                Some(marker) => supervise(
                    marker,
                    Request {
                        name,
                        holder,
                        action,
                    },
                ),
                None => Ok(Reply::Ended),
            }
        });
        called
            .await
            .map_err(|error| Error::Rejected(error.to_string()))?
    }

    /// Waits until the program may start.
    pub(super) async fn acquire(&self) -> Result<Grant, String> {
        loop {
            let (sent, held) = (self.now(), self.may_hold.replace(true));
            let reply = self.call(Action::Acquire(LEASE_MS)).await;
            match reply.inspect(|_| self.has_worked.set(true)) {
                Ok(Reply::Granted(generation)) => {
                    self.say("starting the program here");
                    let grant = Grant { generation, sent };
                    // This process may have been frozen since it sent the request.
                    if !grant.deadlines().0.has_passed() {
                        return Ok(grant);
                    }
                }
                Ok(Reply::Taken(node)) => {
                    self.may_hold.set(false);
                    self.say(&format!("standing by for the instance on node {node}"));
                    sleep(PAUSE).await;
                }
                Ok(other) => {
                    return Err(format!("the node sent the unexpected response {other:?}"));
                }
                Err(error) => self
                    .pause_after(error)
                    .await
                    .inspect_err(|_| self.may_hold.set(held))?,
            }
        }
    }

    /// Renews the lease until the program has to stop (rule 1).
    pub(super) async fn keep(&self, mut grant: Grant) -> Loss {
        self.said.take();
        let mut cause = None;
        loop {
            let (stop_at, kill_at) = grant.deadlines();
            let renewal = async {
                sleep(PAUSE).await;
                (self.now(), self.call(Action::Renew(grant.generation)).await)
            };
            let renewed = tokio::select! {
                () = stop_at.wait() => None,
                renewed = renewal => Some(renewed).filter(|_| !stop_at.has_passed()),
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
        let begun = Instant::now();
        while self.may_hold.get()
            && let Err(error) = self.call(Action::Release).await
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
        let _unanswered_request = lease.marker.lock().await;
        let (generation, sent) = (1, lease.now());
        let loss = lease.keep(Grant { generation, sent }).await;
        assert_eq!(began.elapsed(), SECOND + PAUSE);
        assert!(loss.kill_at.has_passed());
    }
}
