//! The state machine of statement mode.

use crate::apply::Apply;
use crate::batch::Batch;
use crate::batch_cache::BatchCache;
use crate::epoch::RulesProvider;
use crate::metadata::ModeMetadata;
use crate::parts::{Part, PartOutcome};
use crate::whole_reals::has_whole_real;
use crate::{StatementEpoch, StatementError};
use bytes::Bytes;
use sqlrep_core::{
    Applied, AppliedState, Committed, EntryId, EpochId, ExecutionRules, Interrupt, Mismatch,
    NoInterrupt,
};
use sqlrep_env::Lock;
use sqlrep_sql::{Reply, Rules, SqlSettings, Writer};
use sqlrep_state_machine::{Mode, Replica, ReplicaError, Sink};
use sqlrep_vfs::check_engine;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock};

/// The statement mode state machine of one node.
pub struct StatementMachine {
    replica: Arc<Replica>,
    settings: Lock<Arc<SqlSettings>>,
    /// Locked for as long as an entry executes, so only the apply worker may lock it.
    apply: Lock<Apply>,
    /// A copy of the counter in `apply`, for status requests.
    mismatches: AtomicU64,
    rules_provider: Lock<RulesProvider>,
    batch_cache: Arc<BatchCache>,
    /// Decides, before each entry, whether to execute the entry.
    entry_filter: OnceLock<Arc<dyn Fn(EntryId) -> bool + Send + Sync>>,
    /// Fingerprint of the SQLite build (safety rule 32: SQLite versions).
    engine: u64,
    /// The first rules that have the SQLite of this node's release.
    first_exact: Lock<Rules>,
    /// Set at the first different checksum among the entries of an earlier SQLite.
    has_whole_real: OnceLock<bool>,
}

impl StatementMachine {
    /// Opens the state machine at the durable position of `replica`.
    ///
    /// `settings` must be the cluster's settings. A founding node gets them from the node that
    /// bootstraps the cluster, a joining node from the cluster, and a restarted node from its own
    /// files.
    ///
    /// # Errors
    ///
    /// Fails on metadata from an incompatible release, on invalid settings and on store errors.
    /// Corrupt pages do not cause an error; the replica is marked as untrusted instead.
    pub fn open(replica: Arc<Replica>, settings: SqlSettings) -> Result<Arc<Self>, StatementError> {
        let metadata = ModeMetadata::decode(&replica.mode_metadata())?;
        // Open a writer now, so that invalid settings fail at startup rather than at the first
        // entry.
        let opened = Writer::open(replica.store(), replica.env(), &settings);
        match opened.map(drop).map_err(ReplicaError::from) {
            // The member starts out of service and then repairs its database.
            Err(error) if error.is_damage() => replica.distrust(&error.to_string())?,
            opened => opened?,
        }
        let engine = check_engine().map_err(ReplicaError::from)?.fingerprint;
        let apply = Lock::new(Apply::begin(replica.clone(), settings.clone(), metadata));
        Ok(Arc::new(Self {
            replica,
            settings: Lock::new(Arc::new(settings)),
            apply,
            mismatches: AtomicU64::new(0),
            rules_provider: Lock::new(Arc::new(Rules::default)),
            batch_cache: Arc::default(),
            entry_filter: OnceLock::new(),
            engine,
            has_whole_real: OnceLock::new(),
            first_exact: Lock::new(Rules::default().first_of_sqlite()),
        }))
    }

    /// Opens the state machine of a named database, with this one's settings and entry filter.
    ///
    /// # Errors
    ///
    /// Fails on metadata from an incompatible release.
    #[doc(hidden)]
    pub fn for_named(self: &Arc<Self>, replica: Arc<Replica>) -> Result<Arc<Self>, StatementError> {
        let metadata = ModeMetadata::decode(&replica.mode_metadata())?;
        let settings = self.settings.lock().clone();
        let root = self.clone();
        let common = move || {
            let provider = root.rules_provider().clone();
            provider()
        };
        Ok(Arc::new(Self {
            apply: Lock::new(Apply::begin(replica.clone(), (*settings).clone(), metadata)),
            replica,
            settings: Lock::new(settings),
            mismatches: AtomicU64::new(0),
            rules_provider: Lock::new(Arc::new(common)),
            batch_cache: Arc::default(),
            entry_filter: self.entry_filter.clone(),
            engine: self.engine,
            has_whole_real: OnceLock::new(),
            first_exact: Lock::new(*self.first_exact.lock()),
        }))
    }

    /// Sets a callback that returns the latest rules that every member supports. This node proposes
    /// no entry under newer rules, unless the log already contains such an entry. By default, the
    /// latest rules are used.
    pub fn set_rules_provider(&self, rules_provider: impl Fn() -> Rules + Send + Sync + 'static) {
        *self.rules_provider() = Arc::new(rules_provider);
    }

    /// Makes this node behave like the release whose newest rules are `rules`, for tests.
    #[doc(hidden)]
    pub fn set_rules_max(&self, rules: Rules) {
        *self.first_exact.lock() = rules.first_of_sqlite();
    }

    /// Sets a filter that is called before each entry. If the filter returns false, the entry is
    /// skipped, and this node's state is then compared with that of the other nodes. Only the first
    /// call of this method has an effect.
    pub fn set_entry_filter(&self, entry_filter: impl Fn(EntryId) -> bool + Send + Sync + 'static) {
        self.entry_filter.get_or_init(|| Arc::new(entry_filter));
    }

    /// Applies new settings to later entries. Every node must call this between the same two
    /// entries.
    pub fn set_settings(&self, settings: &SqlSettings) {
        let mut current = self.settings.lock();
        *current = Arc::new(settings.clone());
        self.apply().set_settings(settings);
        self.replica.set_settings(settings);
    }

    fn rules_provider(&self) -> MutexGuard<'_, RulesProvider> {
        self.rules_provider.lock()
    }

    /// Returns the replica, which holds the pages and their readers.
    #[must_use]
    pub fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    /// Returns the number of times that the leader's checksum of an earlier entry differed from
    /// this node's (safety rule 31: divergence). The count is zero on a healthy node.
    #[must_use]
    pub fn checksum_mismatches(&self) -> u64 {
        Mode::checksum_mismatches(self)
    }

    /// Returns whether the last entry was for an earlier SQLite, which may have stored the same
    /// rows in other bytes.
    fn may_differ_only_in_encoding(&self) -> bool {
        if Mode::rules(self).is_none_or(ExecutionRules::has_switched) {
            return false;
        }
        *self.has_whole_real.get_or_init(|| {
            let settings = self.settings.lock().clone();
            let found = has_whole_real(&mut self.replica.reader(&settings));
            match &found {
                Ok(true) => tracing::info!(
                    "the previous release stored REAL values in other bytes, so the checksums of \
                     its last writes can't be compared"
                ),
                Ok(false) => {}
                Err(error) => tracing::error!(%error, "failed to explain a different checksum"),
            }
            matches!(found, Ok(true))
        })
    }

    fn apply(&self) -> MutexGuard<'_, Apply> {
        self.apply.lock()
    }
}

impl Mode for StatementMachine {
    type Epoch = StatementEpoch;
    type Error = StatementError;

    fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    fn executes_ahead(&self) -> bool {
        false
    }

    fn lead(&self, _: EpochId) -> (StatementEpoch, Box<dyn Interrupt>) {
        let settings = self.settings.lock();
        let metadata = ModeMetadata::decode(&self.replica.mode_metadata());
        let metadata =
            metadata.expect("the metadata was validated on install or written by this release");
        let epoch = StatementEpoch::begin(
            self.replica.clone(),
            settings.clone(),
            metadata,
            self.rules_provider().clone(),
            self.batch_cache.clone(),
        );
        (epoch, Box::new(NoInterrupt))
    }

    fn prepare(&self, command: Committed<'_>) -> Result<Applied<Reply>, StatementError> {
        if self
            .entry_filter
            .get()
            .is_some_and(|entry_filter| !entry_filter(command.id))
        {
            self.apply().skip_entry(command.id);
            return Ok(Applied::Refused);
        }
        let mut apply = self.apply();
        let batch = match Part::read(command.body)? {
            None => {
                apply.discard_parts();
                self.batch_cache.take_or_decode(command.body)?
            }
            Some(part) => match apply.add_part(part, command.id.term) {
                PartOutcome::More => return Ok(Applied::Part),
                PartOutcome::Missing => return Ok(Applied::Refused),
                PartOutcome::Complete(body) => Batch::decode(&body)?,
            },
        };
        let replies = apply.prepare(&batch, command.skip)?;
        Ok(Applied::Replies(replies))
    }

    fn finish(&self, end: AppliedState) -> Result<(), StatementError> {
        let mut apply = self.apply();
        let finished = apply.finish(end);
        self.mismatches.store(apply.mismatches(), Ordering::Relaxed);
        finished
    }

    fn install(&self, sink: Sink) -> Result<(), StatementError> {
        self.apply().install(sink)
    }

    fn cut(&self) {
        self.apply().cut();
    }

    fn mismatch(&self) -> Option<Mismatch> {
        let mismatch = self.apply().take_mismatch();
        mismatch.filter(|_| !self.may_differ_only_in_encoding())
    }

    fn checksum_mismatches(&self) -> u64 {
        self.mismatches.load(Ordering::Relaxed)
    }

    fn unforeseen(&self) -> Option<String> {
        self.apply().take_internal_error()
    }

    fn engine(&self) -> u64 {
        self.engine
    }

    fn rules(&self) -> Option<&dyn ExecutionRules> {
        // There is nothing earlier than the first SQLite.
        (*self.first_exact.lock() > Rules::V1).then_some(self)
    }
}

impl ExecutionRules for StatementMachine {
    fn first_exact(&self) -> u8 {
        self.first_exact.lock().number()
    }

    fn has_switched(&self) -> bool {
        let metadata = ModeMetadata::decode(&self.replica.mode_metadata());
        metadata.is_ok_and(|metadata| metadata.rules.number() >= self.first_exact())
    }

    fn is_for_earlier_engine(&self, body: &Bytes) -> bool {
        // The rules of a database never go back, so its later entries needn't be decompressed.
        !self.has_switched() && Batch::peek_rules(body).is_some_and(|it| it < self.first_exact())
    }
}

sqlrep_state_machine::state_machine!(StatementMachine);

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::SimulatedDisk;
    use sqlrep_env::Env;
    use sqlrep_state_machine::CheckpointPolicy;
    use sqlrep_store::{Options, Store};
    use std::time::Duration;

    #[test]
    fn status_requests_dont_wait_for_the_entry_being_applied() {
        let store = Store::open(Options::new(Arc::new(SimulatedDisk::new(1)))).unwrap();
        let replica = Replica::new(store, Env::inline(1), CheckpointPolicy::default());
        let machine = StatementMachine::open(Arc::new(replica), SqlSettings::default()).unwrap();
        let applying = machine.apply();
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(|| sender.send(machine.checksum_mismatches()));
            let received = receiver.recv_timeout(Duration::from_secs(30));
            drop(applying);
            assert_eq!(received, Ok(0));
        });
    }
}
