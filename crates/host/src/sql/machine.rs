//! A mode's state machine together with its readers, under the settings from the log.

use super::mode::SqlMode;
use crate::HostError;
use sqlrep_core::{
    Applied, AppliedState, Committed, EpochId, Interrupt, MachineError, Mismatch, Retry,
};
use sqlrep_disk::Disk;
use sqlrep_env::Env;
use sqlrep_sql::{Reply, SqlSettings};
use sqlrep_state_machine::{CheckpointPolicy, Mode, ReaderOptions, Readers, Replica, Sink};
use sqlrep_store::{Options, Store};
use std::sync::Arc;

/// The state machine of a [`Host`](crate::Host) with a SQLite database in the mode `M`.
pub struct Sql<M> {
    pub(super) mode: Arc<M>,
    pub(super) readers: Readers,
}

impl<M: SqlMode> Sql<M> {
    pub(super) fn open(disk: Arc<dyn Disk>, env: Env) -> Result<Self, HostError> {
        let store = Store::open(Options::new(disk)).map_err(HostError::state)?;
        let replica = Replica::new(store, env, CheckpointPolicy::default());
        // `core` supplies the cluster's settings before the first entry with SQL.
        let settings = SqlSettings::default();
        let mode = M::open_mode(Arc::new(replica), settings.clone())?;
        let readers = Readers::start(mode.replica(), &settings, ReaderOptions::default());
        let readers = readers.map_err(HostError::state)?;
        Ok(Self { mode, readers })
    }
}

pub(super) fn encode_settings(settings: &SqlSettings) -> String {
    serde_json::to_string(settings).expect("numbers, booleans and strings serialize to JSON")
}

pub(super) fn decode_settings(bytes: &[u8]) -> Result<SqlSettings, MachineError> {
    serde_json::from_slice(bytes).map_err(|error| MachineError::new(error, Retry::Useless))
}

#[doc(hidden)]
impl<M: SqlMode> Mode for Sql<M> {
    type Epoch = M::Epoch;
    type Error = MachineError;

    fn takes(&self, settings: &[u8]) -> bool {
        decode_settings(settings).is_ok()
    }

    fn configure(&self, settings: &[u8]) -> Result<(), MachineError> {
        self.mode.apply_settings(&decode_settings(settings)?);
        Ok(())
    }

    fn replica(&self) -> &Arc<Replica> {
        self.mode.replica()
    }

    fn executes_ahead(&self) -> bool {
        self.mode.executes_ahead()
    }

    fn lead(&self, epoch: EpochId) -> (M::Epoch, Box<dyn Interrupt>) {
        self.mode.lead(epoch)
    }

    fn prepare(&self, command: Committed<'_>) -> Result<Applied<Reply>, MachineError> {
        self.mode.prepare(command).map_err(Into::into)
    }

    fn finish(&self, end: AppliedState) -> Result<(), MachineError> {
        self.mode.finish(end).map_err(Into::into)
    }

    fn install(&self, sink: Sink) -> Result<(), MachineError> {
        self.mode.install(sink).map_err(Into::into)
    }

    fn mismatch(&self) -> Option<Mismatch> {
        self.mode.mismatch()
    }

    fn checksum_mismatches(&self) -> u64 {
        self.mode.checksum_mismatches()
    }

    fn unforeseen(&self) -> Option<String> {
        self.mode.unforeseen()
    }

    fn engine(&self) -> u64 {
        self.mode.engine()
    }

    fn rules(&self) -> Option<&dyn sqlrep_core::ExecutionRules> {
        self.mode.rules()
    }

    fn cut(&self) {
        self.mode.cut();
    }
}

sqlrep_state_machine::state_machine!(Sql<M> where M: SqlMode);
