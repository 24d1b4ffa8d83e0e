//! The mode's state machine, chosen when the data directory is opened: everything above asks this one.

use crate::agreed::Agreed;
use crate::stored_settings::StoredSettings;
use crate::{Mode, NodeError};
use sqlrep_core::{
    Applied, Committed, EntryEnd, Epoch, EpochEnd, EpochId, Interactive, Interrupt, MachineError,
    Mismatch, Retry, Sealed, StateMachine, Step,
};
use sqlrep_env::UnixMillis;
use sqlrep_replica::{Replica, Sink};
use sqlrep_sql::{Reply, Request};
use sqlrep_statement_sm::{StatementEpoch, StatementMachine};
use sqlrep_wal_sm::{PageEpoch, PageMachine};
use std::sync::Arc;

/// A member of a cluster of either mode.
pub(crate) type Member = sqlrep_core::Member<Machine>;

/// Runs the cluster's mode under its settings.
pub(crate) struct Machine {
    pub(crate) kind: Kind,
    agreed: Agreed,
}

/// One of both modes.
pub(crate) enum Kind {
    Statement(Arc<StatementMachine>),
    Page(Arc<PageMachine>),
}

/// Of the same mode as the machine.
pub(crate) enum ModeEpoch {
    Statement(StatementEpoch),
    Page(Box<PageEpoch>),
}

/// Asks whichever it is.
macro_rules! either {
    ($value:expr, $it:ident => $answer:expr) => {
        match $value {
            Self::Statement($it) => $answer,
            Self::Page($it) => $answer,
        }
    };
    (kind of $value:expr, $it:ident => $answer:expr) => {
        match &$value.kind {
            Kind::Statement($it) => $answer,
            Kind::Page($it) => $answer,
        }
    };
}

impl Machine {
    /// The machine of `mode` on an open replica.
    ///
    /// # Errors
    ///
    /// The mode's.
    pub(crate) fn open(
        mode: Mode,
        replica: Arc<Replica>,
        agreed: Agreed,
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let settings = agreed.get().sql.clone();
        replica
            .sql_memory()
            .configure(agreed.get().write_memory_bytes_max);
        let kind = match mode {
            Mode::Statement => Kind::Statement(StatementMachine::open(replica, settings)?),
            Mode::Page => Kind::Page(PageMachine::open(replica, settings)?),
        };
        Ok(Self { kind, agreed })
    }
}

/// The last stamp of a version, which its mode keeps beside the pages.
///
/// # Errors
///
/// The mode's: state of another release.
pub(crate) fn last_stamp(mode: Mode, side: &[u8]) -> Result<UnixMillis, MachineError> {
    Ok(match mode {
        Mode::Statement => sqlrep_statement_sm::last_stamp(side)?,
        Mode::Page => sqlrep_wal_sm::last_stamp(side)?,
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
        theirs.is_ok_and(|theirs| self.agreed.get().allows(&theirs))
    }

    fn configure(&self, settings: &[u8]) -> Result<(), MachineError> {
        let settings = StoredSettings::decode(settings)
            .map_err(|error: NodeError| MachineError::new(error, Retry::Useless))?;
        either!(kind of self, it => it.set_settings(&settings.sql));
        let memory = sqlrep_replica::Mode::replica(self).sql_memory();
        memory.configure(settings.write_memory_bytes_max);
        // What can't change is judged where the node belongs (`belong`).
        if self.agreed.get().allows(&settings) {
            self.agreed.set(settings);
        }
        Ok(())
    }

    fn prepare(&self, command: Committed<'_>) -> Result<Applied<Reply>, MachineError> {
        either!(kind of self, it => StateMachine::prepare(&**it, command))
    }

    fn finish(&self, end: EntryEnd) -> Result<(), MachineError> {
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
