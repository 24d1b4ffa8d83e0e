//! A state machine that dispatches to the cluster's replication mode, which is selected when the
//! data directory is opened. Higher layers use only this type.

use crate::settings::{SharedSettings, StoredSettings};
use crate::{Mode, NodeError};
use sqlrep_core::{
    Applied, AppliedState, Committed, Epoch, EpochEnd, EpochId, Interactive, Interrupt,
    MachineError, Mismatch, Retry, Sealed, StateMachine, Step,
};
use sqlrep_env::UnixMillis;
use sqlrep_replica::{Replica, Sink};
use sqlrep_sql::{Reply, Request, Rules};
use sqlrep_statement_sm::{StatementEpoch, StatementMachine};
use sqlrep_wal_sm::{PageEpoch, PageMachine};
use std::sync::Arc;

/// A cluster member in either mode.
pub(crate) type Member = sqlrep_core::Member<Machine>;

/// The state machine of the cluster's mode, together with the cluster settings.
pub(crate) struct Machine {
    pub(crate) kind: Kind,
    shared_settings: SharedSettings,
}

/// The state machine of one mode.
pub(crate) enum Kind {
    Statement(Arc<StatementMachine>),
    Page(Arc<PageMachine>),
}

/// An epoch of the machine's mode.
pub(crate) enum ModeEpoch {
    Statement(StatementEpoch),
    Page(Box<PageEpoch>),
}

/// Evaluates an expression for whichever mode is active.
macro_rules! either {
    ($value:expr, $it:ident => $body:expr) => {
        match $value {
            Self::Statement($it) => $body,
            Self::Page($it) => $body,
        }
    };
    (kind of $value:expr, $it:ident => $body:expr) => {
        match &$value.kind {
            Kind::Statement($it) => $body,
            Kind::Page($it) => $body,
        }
    };
}

impl Machine {
    /// Opens the state machine of `mode` on `replica`.
    ///
    /// # Errors
    ///
    /// Returns the error of that mode.
    pub(crate) fn open(
        mode: Mode,
        replica: Arc<Replica>,
        shared_settings: SharedSettings,
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let settings = shared_settings.get().sql.clone();
        replica
            .sql_memory()
            .configure(shared_settings.get().write_memory_bytes_max);
        let kind = match mode {
            Mode::Statement => Kind::Statement(StatementMachine::open(replica, settings)?),
            Mode::Page => Kind::Page(PageMachine::open(replica, settings)?),
        };
        Ok(Self {
            kind,
            shared_settings,
        })
    }
}

/// Returns the last timestamp recorded in a version's mode metadata.
///
/// # Errors
///
/// Fails if this release cannot decode the metadata.
pub(crate) fn last_stamp(mode: Mode, metadata: &[u8]) -> Result<UnixMillis, MachineError> {
    Ok(match mode {
        Mode::Statement => sqlrep_statement_sm::last_stamp(metadata)?,
        Mode::Page => sqlrep_wal_sm::last_stamp(metadata)?,
    })
}

/// Returns the oldest rules under which a transaction that begins at this metadata may be replayed.
/// A cluster that has never run SQL is assumed to use the latest rules.
///
/// # Errors
///
/// As [`last_stamp`].
pub(crate) fn replay_rules(mode: Mode, metadata: &[u8]) -> Result<Rules, MachineError> {
    Ok(match mode {
        Mode::Statement => sqlrep_statement_sm::rules_in_use(metadata)?.unwrap_or_default(),
        Mode::Page => Rules::default(),
    })
}

impl Epoch for ModeEpoch {
    type Request = Request;
    type Reply = Reply;

    fn run(&mut self, request: Request) -> Step<Reply> {
        either!(self, it => it.run(request))
    }

    fn run_keyed(&mut self, request: Request) -> Step<Reply> {
        either!(self, it => it.run_keyed(request))
    }

    fn run_all(&mut self, requests: Vec<Request>, keyed: &[bool]) -> Vec<Step<Reply>> {
        either!(self, it => it.run_all(requests, keyed))
    }

    fn run_cancelable(
        &mut self,
        requests: Vec<Request>,
        keyed: &[bool],
        cancellations: Vec<sqlrep_core::Cancellation>,
    ) -> Vec<Step<Reply>> {
        either!(self, it => it.run_cancelable(requests, keyed, cancellations))
    }

    fn seal(&mut self) -> Option<Sealed> {
        either!(self, it => it.seal())
    }

    fn next_part(&mut self) -> Option<Sealed> {
        either!(self, it => it.next_part())
    }

    fn interactive(&mut self) -> Option<&mut dyn Interactive<Request = Request, Reply = Reply>> {
        either!(self, it => it.interactive())
    }

    fn ended(&mut self) -> Option<EpochEnd> {
        either!(self, it => it.ended())
    }
}

impl sqlrep_replica::Mode for Machine {
    type Epoch = ModeEpoch;
    type Error = MachineError;

    fn replica(&self) -> &Arc<Replica> {
        either!(kind of self, it => it.replica())
    }

    fn executes_ahead(&self) -> bool {
        either!(kind of self, it => StateMachine::executes_ahead(&**it))
    }

    fn lead(&self, epoch: EpochId) -> (ModeEpoch, Box<dyn Interrupt>) {
        match &self.kind {
            Kind::Statement(it) => {
                let (epoch, interrupt) = StateMachine::lead(&**it, epoch);
                (ModeEpoch::Statement(epoch), interrupt)
            }
            Kind::Page(it) => {
                let (epoch, interrupt) = StateMachine::lead(&**it, epoch);
                (ModeEpoch::Page(Box::new(epoch)), interrupt)
            }
        }
    }

    fn takes(&self, settings: &[u8]) -> bool {
        let theirs = StoredSettings::decode(settings);
        theirs.is_ok_and(|theirs| self.shared_settings.get().allows(&theirs))
    }

    fn configure(&self, settings: &[u8]) -> Result<(), MachineError> {
        let settings = StoredSettings::decode(settings)
            .map_err(|error: NodeError| MachineError::new(error, Retry::Useless))?;
        either!(kind of self, it => it.set_settings(&settings.sql));
        let replica = sqlrep_replica::Mode::replica(self);
        replica
            .sql_memory()
            .configure(settings.write_memory_bytes_max);
        replica.set_change_feed(settings.change_feed);
        // If an immutable setting conflicts, the membership watcher reports the conflict.
        if self.shared_settings.get().allows(&settings) {
            self.shared_settings.set(settings);
        }
        Ok(())
    }

    fn prepare(&self, command: Committed<'_>) -> Result<Applied<Reply>, MachineError> {
        either!(kind of self, it => StateMachine::prepare(&**it, command))
    }

    fn finish(&self, end: AppliedState) -> Result<(), MachineError> {
        either!(kind of self, it => StateMachine::finish(&**it, end))
    }

    fn install(&self, sink: Sink) -> Result<(), MachineError> {
        either!(kind of self, it => StateMachine::install(&**it, sink))
    }

    fn mismatch(&self) -> Option<Mismatch> {
        either!(kind of self, it => StateMachine::mismatch(&**it))
    }

    fn checksum_mismatches(&self) -> u64 {
        either!(kind of self, it => it.checksum_mismatches())
    }

    fn unforeseen(&self) -> Option<String> {
        either!(kind of self, it => StateMachine::unforeseen(&**it))
    }

    fn engine(&self) -> u64 {
        either!(kind of self, it => StateMachine::engine(&**it))
    }
}

sqlrep_replica::state_machine!(Machine);
