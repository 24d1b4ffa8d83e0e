//! The state machine of page mode.

use crate::epoch::{PageEpoch, SharedState};
use crate::epoch_config::{EpochConfig, RulesProvider};
use crate::metadata::Metadata;
use crate::state::State;
use crate::{PART_IMAGE_BYTES_MAX, PageModeError};
use sqlrep_core::{Applied, AppliedState, Committed, EpochId, Interrupt, Mismatch};
use sqlrep_env::Lock;
use sqlrep_sql::{Reply, Rules, SqlSettings, Stop, Writer};
use sqlrep_state_machine::{CaptureCache, Mode, Replica, ReplicaError, Sink};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The page mode state machine of one node.
pub struct PageMachine {
    replica: Arc<Replica>,
    config: Lock<EpochConfig>,
    /// The apply state, which stays locked while a page set is being applied.
    state: SharedState,
    /// A copy of the counter in `state`, for status requests.
    mismatches: AtomicU64,
}

impl PageMachine {
    /// Opens the state machine at the durable position of `replica`, with the cluster's `settings`.
    ///
    /// # Errors
    ///
    /// Fails if this release cannot decode the metadata, SQLite rejects the settings, or the store
    /// fails. Corrupt pages are not an error: the state is marked as quarantined instead.
    pub fn open(replica: Arc<Replica>, settings: SqlSettings) -> Result<Arc<Self>, PageModeError> {
        Self::with_parts(replica, settings, PART_IMAGE_BYTES_MAX)
    }

    /// Like [`open`](Self::open), with a custom size limit for the parts of a split page set.
    pub(crate) fn with_parts(
        replica: Arc<Replica>,
        settings: SqlSettings,
        part_image_bytes_max: usize,
    ) -> Result<Arc<Self>, PageModeError> {
        // Report invalid settings at startup rather than when this node first becomes the leader.
        let opened = Writer::lead(replica.store(), replica.env(), &settings, Stop::default());
        match opened.map(drop).map_err(ReplicaError::from) {
            // The node starts in quarantine and is then repaired from the leader.
            Err(error) if error.is_damage() => replica.distrust(&error.to_string())?,
            opened => opened?,
        }
        Self::unchecked(replica, settings, part_image_bytes_max, Arc::default())
    }

    /// Opens the state machine of a named database, with this one's settings.
    ///
    /// # Errors
    ///
    /// Fails if this release cannot decode the metadata.
    #[doc(hidden)]
    pub fn for_named(&self, replica: Arc<Replica>) -> Result<Arc<Self>, PageModeError> {
        let own = self.config.lock().clone();
        Self::unchecked(
            replica,
            own.settings,
            own.part_image_bytes_max,
            own.rules_provider,
        )
    }

    fn unchecked(
        replica: Arc<Replica>,
        settings: SqlSettings,
        part_image_bytes_max: usize,
        rules_provider: Arc<OnceLock<RulesProvider>>,
    ) -> Result<Arc<Self>, PageModeError> {
        let metadata = Metadata::decode(&replica.mode_metadata())?;
        let state = Arc::new(Lock::new(State::begin(replica.clone(), metadata)));
        let config = EpochConfig {
            capture_cache: CaptureCache::default(),
            replica: replica.clone(),
            settings,
            rules_provider,
            part_image_bytes_max,
        };
        Ok(Arc::new(Self {
            replica,
            config: Lock::new(config),
            state,
            mismatches: AtomicU64::new(0),
        }))
    }

    /// Sets a callback that returns the oldest rules that a member is known to be limited to. The
    /// leader then accepts no schema that such a member can't open. Only the first call of this
    /// method has an effect.
    pub fn set_rules_provider(&self, provider: impl Fn() -> Rules + Send + Sync + 'static) {
        let config = self.config.lock();
        config.rules_provider.get_or_init(|| Box::new(provider));
    }

    /// Changes the SQL settings of all readers and of future epochs.
    pub fn set_settings(&self, settings: &SqlSettings) {
        self.config.lock().settings = settings.clone();
        self.replica.set_settings(settings);
    }

    /// Runs a step of applying an entry, and publishes the mismatch counter.
    fn apply<T>(&self, step: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = step(&mut state);
        self.mismatches.store(state.mismatches(), Ordering::Relaxed);
        result
    }

    /// Returns the replica that holds the pages.
    #[must_use]
    pub fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    /// Returns how many times a checksum in the log differed from this node's checksum (safety rule
    /// 31: divergence). It is zero on a healthy node.
    #[must_use]
    pub fn checksum_mismatches(&self) -> u64 {
        Mode::checksum_mismatches(self)
    }
}

impl Mode for PageMachine {
    type Epoch = PageEpoch;
    type Error = PageModeError;

    fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    fn executes_ahead(&self) -> bool {
        true
    }

    fn lead(&self, epoch: EpochId) -> (PageEpoch, Box<dyn Interrupt>) {
        let (epoch, stop_handle) =
            PageEpoch::begin(epoch, self.config.lock().clone(), self.state.clone());
        (epoch, Box::new(stop_handle))
    }

    fn prepare(&self, command: Committed<'_>) -> Result<Applied<Reply>, PageModeError> {
        self.apply(|state| state.prepare(&command))
    }

    fn finish(&self, end: AppliedState) -> Result<(), PageModeError> {
        self.apply(|state| state.finish(end))
    }

    fn install(&self, sink: Sink) -> Result<(), PageModeError> {
        self.state.lock().install(sink)
    }

    fn cut(&self) {
        self.state.lock().discard();
    }

    fn mismatch(&self) -> Option<Mismatch> {
        self.state.lock().take_mismatch()
    }

    fn checksum_mismatches(&self) -> u64 {
        self.mismatches.load(Ordering::Relaxed)
    }
}

sqlrep_state_machine::state_machine!(PageMachine);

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
        let machine = PageMachine::open(Arc::new(replica), SqlSettings::default()).unwrap();
        let applying = machine.state.lock();
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(|| sender.send(machine.checksum_mismatches()));
            let received = receiver.recv_timeout(Duration::from_secs(30));
            drop(applying);
            assert_eq!(received, Ok(0));
        });
    }
}
