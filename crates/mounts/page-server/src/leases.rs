//! The leader's side of singletons: their records in the log, and their leases in its memory.
//! The rules are those of `docs/internals/decisions/0010-singletons.md`.

use super::fence::Fence;
use super::roster::{Roster, WATCH_MAX};
use bytes::Bytes;
use sqlrep_core::{ReadBound, ReadLevel, Term, WriteError};
use sqlrep_engine::peer::{Peers, SingletonCall, SingletonResult, Tenure, Watcher};
use sqlrep_engine::settings::{ClusterSettings, Instance, SharedSettings};
use sqlrep_engine::storage::Storage;
use sqlrep_env::{Clock, Lock, Moment};
use sqlrep_pages_wire::singleton::CALL_MAX;
use sqlrep_service::monitor::SingletonStatus;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// Maximum number of singletons. Each start writes the records of all.
const SINGLETONS_MAX: usize = 64;

/// When this node last renewed each generation in a term, or else first saw it (rule 2).
type Renewals = BTreeMap<(Term, u64), Moment>;

pub struct Leases {
    peers: Peers,
    clock: Arc<dyn Clock>,
    renewals: Lock<Renewals>,
    settings: SharedSettings,
    fence: Arc<Fence>,
    roster: Roster,
}

fn failed(why: impl ToString) -> WriteError {
    let what = why.to_string();
    WriteError::Failed { what }
}

impl Leases {
    pub(super) fn new(peers: Peers, storage: &Storage, fence: Arc<Fence>) -> Self {
        Self {
            peers,
            clock: storage.env().clock.clone(),
            renewals: Lock::default(),
            settings: storage.settings.clone(),
            fence,
            roster: Roster::default(),
        }
    }

    fn now(&self) -> Moment {
        self.clock.continuous().unwrap_or_else(|| self.clock.now())
    }

    /// Gives access to the time from which a generation's lease counts.
    fn with_renewal<T>(&self, key: (Term, u64), access: impl FnOnce(&mut Moment) -> T) -> T {
        let mut renewals = self.renewals.lock();
        // Forgetting a renewal only makes its lease longer.
        if renewals.len() > 16 * SINGLETONS_MAX {
            renewals.clear();
        }
        access(renewals.entry(key).or_insert_with(|| self.now()))
    }

    fn has_lease(&self, instance: &Instance, term: Term, at: Moment) -> bool {
        at < self.end_of_lease(instance, term)
    }

    fn end_of_lease(&self, instance: &Instance, term: Term) -> Moment {
        let renewed = self.with_renewal((term, instance.generation), |renewed| *renewed);
        renewed.after(Duration::from_millis(instance.lease_ms.into()))
    }

    /// Returns this node's term, once a majority has confirmed it and its entries are applied.
    async fn confirm(&self) -> Result<Term, WriteError> {
        let (member, term) = (&self.peers.member, self.peers.member.term());
        member.leadership()?;
        let permit = member.permit(ReadLevel::Linearizable, within_call());
        permit.await.map_err(failed)?;
        (member.term() == term)
            .then_some(term)
            .ok_or(WriteError::NotDone)
    }

    pub async fn serve(&self, call: SingletonCall) -> SingletonResult {
        // Rule 3.
        let received = self.now();
        let term = self.confirm().await?;
        let from = self.peers.member.status().settings;
        let before = ClusterSettings::decode(&from).map_err(failed)?;
        let mut settings = before.clone();
        let all = &mut settings.singletons;
        let tenure = match call {
            SingletonCall::Watch {
                watcher,
                waits,
                seen,
                has_seen_address,
            } => {
                let wait_max = if waits { WATCH_MAX } else { Duration::ZERO };
                return self
                    .watch(term, &watcher, (seen, has_seen_address), wait_max)
                    .await;
            }
            SingletonCall::Renew { generation } if before.has_generation(generation) => {
                self.with_renewal((term, generation), |renewed| *renewed = self.now());
                Tenure::Granted(generation)
            }
            SingletonCall::Renew { .. } => Tenure::Ended,
            SingletonCall::Release { holder } => {
                self.roster.leave(holder);
                all.retain(|_, it| it.holder != holder);
                Tenure::Ended
            }
            SingletonCall::Overrule => {
                let own = self.peers.node.name().to_string();
                let elsewhere = all.values().filter(|it| it.node != own);
                settings.overruled = elsewhere.map(|it| it.generation).collect();
                Tenure::Ended
            }
            SingletonCall::Acquire { name, instance } => {
                // This also removes the singletons that nobody runs any more.
                all.retain(|_, it| {
                    it.holder != instance.holder && self.has_lease(it, term, received)
                });
                if let Some(other) = all.get(&name) {
                    (self.roster).enter_polling(name, instance.holder, instance.node)?;
                    return Ok(Tenure::Taken(other.node.clone()));
                }
                if all.len() >= SINGLETONS_MAX {
                    let what = format!("the cluster already has {SINGLETONS_MAX} singletons");
                    return Err(WriteError::Unsupported { what });
                }
                Tenure::Granted(all.entry(name).or_insert(instance).generation)
            }
        };
        let is_current = |generation: &u64| all.values().any(|it| it.generation == *generation);
        settings.overruled.retain(is_current);
        if settings != before {
            let recorded = timeout(CALL_MAX, self.record((from, &before), &settings)).await;
            recorded.map_err(|_| failed("the singleton's record wasn't committed in time"))??;
        }
        Ok(tenure)
    }

    /// Changes the records, after all commits of the generations that this ends.
    async fn record(
        &self,
        (from, before): (Bytes, &ClusterSettings),
        after: &ClusterSettings,
    ) -> Result<(), WriteError> {
        let (member, to) = (&self.peers.member, after.encode().into());
        let generations = before.singletons.values().map(|it| it.generation);
        let ended = generations
            .filter(|it| !after.has_generation(*it))
            .collect();
        let guards = self.fence.close(ended).await;
        let amended = member.amend_settings(from, to, guards);
        amended.await.map_err(failed)
    }

    /// Waits until the instance isn't the one that `watcher` has seen, or until it is its turn.
    async fn watch(
        &self,
        term: Term,
        watcher: &Watcher,
        (seen, has_seen_address): (Option<u64>, bool),
        wait_max: Duration,
    ) -> SingletonResult {
        let (leadership, since) = (self.peers.member.leadership()?, Instant::now());
        let deadline = since + wait_max;
        self.roster.enter(watcher.clone())?;
        loop {
            let (roster_changed, settings) = (self.roster.changed(), self.settings.get());
            let (record, now) = (settings.singletons.get(&watcher.name), Instant::now());
            let (tenure, is_news, next) =
                match record.filter(|it| self.has_lease(it, term, self.now())) {
                    Some(it) if it.holder != watcher.holder => {
                        let (generation, node) = (it.generation, it.node.clone());
                        let address = self.roster.address_of(it.holder);
                        let is_news =
                            seen != Some(generation) || (address.is_some() && !has_seen_address);
                        let left = self.end_of_lease(it, term).since(self.now());
                        (
                            Tenure::Occupied {
                                generation,
                                node,
                                address,
                            },
                            is_news,
                            Some(now + left),
                        )
                    }
                    own => {
                        let turn = match own {
                            // Rule 4.
                            Some(_) => watcher.age_ms.map(|_| now),
                            // If the vacancy is news, the next watch waits for the turn.
                            None => self.roster.turn(watcher, seen.map_or(since, |_| now)),
                        };
                        let is_due = turn.is_some_and(|turn| turn <= now);
                        (Tenure::Vacant { is_due }, is_due || seen.is_some(), turn)
                    }
                };
            if is_news || now >= deadline {
                return Ok(tenure);
            }
            tokio::select! {
                biased;
                () = leadership.lost() => return Err(WriteError::NotLeader { leader: None }),
                () = self.settings.wait_until(|it| it.singletons.get(&watcher.name) != record) => {}
                () = roster_changed => {}
                () = sleep_until(next.map_or(deadline, |next| next.min(deadline))) => {}
            }
        }
    }

    /// Returns the singleton and the node of each standby, starting with the next in line.
    pub fn standbys(&self) -> Vec<(String, String)> {
        let mut all = Vec::new();
        for (name, instance) in &self.settings.get().singletons {
            let line = self.roster.line(name).into_iter();
            let others = line.filter(|it| it.holder != instance.holder);
            all.extend(others.map(|it| (it.name, it.node)));
        }
        all
    }

    /// Describes the singletons, if this node is the leader.
    pub fn status(&self) -> BTreeMap<String, SingletonStatus> {
        let (member, term) = (&self.peers.member, self.peers.member.term());
        // A lease must not count from before the election.
        let leads = member.leadership().is_ok();
        let describe = |(name, it): (&String, &Instance)| {
            let (node, running) = (it.node.clone(), self.has_lease(it, term, self.now()));
            (
                name.clone(),
                SingletonStatus {
                    node,
                    running,
                    standbys: None,
                },
            )
        };
        (self.settings.get())
            .singletons
            .iter()
            .filter(|_| leads)
            .map(describe)
            .collect()
    }
}

pub(super) fn within_call() -> ReadBound {
    ReadBound {
        wait_max: Some(CALL_MAX),
        ..ReadBound::default()
    }
}
