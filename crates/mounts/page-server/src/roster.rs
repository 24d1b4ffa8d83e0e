//! The supervisors that the leader has heard from, and the order in which they take over. Safety
//! doesn't depend on it.
//!
//! A *watch* enters a supervisor with its age and its program's address, and returns the active
//! instance. It never grants the lease, so it can be abandoned at any time. An active supervisor
//! with an address watches too, which tells a new leader that address.
//!
//! - When a name is free, it is the turn of the standby that started last, so a rollout doesn't
//!   return to the old version. Ages are durations, so no wall clocks are compared.
//! - That standby may be dead. The next one's turn comes after 1 s, and everybody's within 2 s.
//! - A new leader hears of the standbys in any order. One that is new to the leader therefore waits
//!   for [`ROLL_CALL`], unless it has just started.

use sqlrep_core::WriteError;
use sqlrep_engine::peer::Watcher;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Maximum time for which a watch waits. The rest of `CALL_MAX` is for its node and the network.
pub(super) const WATCH_MAX: Duration = Duration::from_secs(2);

/// Time after its last request at which a supervisor is forgotten.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Time in which all standbys find a new leader, once the first has.
const ROLL_CALL: Duration = Duration::from_millis(500);

const SUPERVISORS_MAX: usize = 4096;

struct Entry {
    watcher: Watcher,
    heard: Instant,
    /// The earliest time of its turn.
    eligible: Instant,
    /// It stays set, because a release can overtake the last watch.
    has_left: bool,
}

impl Entry {
    /// Returns the age of a supervisor that is standing by.
    fn age(&self, now: Instant) -> Option<Duration> {
        let (age, silence) = (
            Duration::from_millis(self.watcher.age_ms?),
            now - self.heard,
        );
        (!self.has_left && silence < SILENCE_MAX).then(|| age + silence)
    }
}

/// The entries by holder.
#[derive(Default)]
pub(super) struct Roster(watch::Sender<BTreeMap<u64, Entry>>);

impl Roster {
    /// Returns a future that waits for a new address or a departure after this call.
    pub(super) fn changed(&self) -> impl Future<Output = ()> {
        let mut changes = self.0.subscribe();
        // This cannot fail, because `self` owns the sender.
        async move { changes.changed().await.unwrap_or(()) }
    }

    pub(super) fn enter(&self, watcher: Watcher) -> Result<(), WriteError> {
        let (now, mut entered) = (Instant::now(), Ok(()));
        self.0.send_if_modified(|all| {
            all.retain(|_, it| now - it.heard < SILENCE_MAX);
            if let Some(entry) = all.get_mut(&watcher.holder) {
                let is_news = entry.watcher.address != watcher.address;
                (entry.watcher, entry.heard) = (watcher, now);
                return is_news;
            }
            if all.len() >= SUPERVISORS_MAX {
                entered = Err(WriteError::Overloaded);
                return false;
            }
            let is_fresh = (watcher.age_ms).is_some_and(|it| Duration::from_millis(it) < ROLL_CALL);
            let entry = Entry {
                watcher,
                heard: now,
                eligible: if is_fresh { now } else { now + ROLL_CALL },
                has_left: false,
            };
            all.insert(entry.watcher.holder, entry);
            true
        });
        entered
    }

    /// Enters a standby that polls instead of watching, as the oldest, so that it delays nobody.
    pub(super) fn enter_polling(
        &self,
        name: String,
        holder: u64,
        node: String,
    ) -> Result<(), WriteError> {
        let (address, age_ms) = (None, Some(u64::MAX));
        let watches = (self.0.borrow().get(&holder)).is_some_and(|it| it.watcher.age_ms != age_ms);
        match watches {
            true => Ok(()),
            false => self.enter(Watcher {
                name,
                holder,
                node,
                address,
                age_ms,
            }),
        }
    }

    pub(super) fn leave(&self, holder: u64) {
        self.0.send_modify(|all| {
            all.entry(holder).and_modify(|it| it.has_left = true);
        });
    }

    pub(super) fn address_of(&self, holder: u64) -> Option<SocketAddr> {
        self.0.borrow().get(&holder)?.watcher.address
    }

    /// Returns the standbys of a singleton, starting with the one that started last.
    pub(super) fn line(&self, name: &str) -> Vec<Watcher> {
        let (all, now) = (self.0.borrow(), Instant::now());
        let own = all.values().filter(|it| it.watcher.name == name);
        let mut line = Vec::from_iter(own.filter_map(|it| Some((it.age(now)?, &it.watcher))));
        line.sort_by_key(|(age, _)| *age);
        line.into_iter().map(|(_, it)| it.clone()).collect()
    }

    /// Returns when it is the turn of a standby that has found the name free `since` that time.
    /// Those ahead of it may be dead, so every turn comes within one watch.
    pub(super) fn turn(&self, watcher: &Watcher, since: Instant) -> Option<Instant> {
        watcher.age_ms?;
        let line = self.line(&watcher.name);
        let ahead = line.iter().take_while(|it| it.holder != watcher.holder);
        let ahead = u32::try_from(ahead.count()).ok()?;
        let eligible = self.0.borrow().get(&watcher.holder)?.eligible;
        Some(eligible.max(since + WATCH_MAX * ahead / (ahead + 1)))
    }
}
