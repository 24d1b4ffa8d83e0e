//! A state machine that dispatches to the cluster's replication mode, which is selected when the
//! data directory is opened. Higher layers use only this type.

use crate::settings::{ClusterSettings, SharedSettings};
use crate::{Mode, NodeError};
use bytes::Bytes;
use sqlrep_core::{
    Applied, AppliedState, Committed, DatabaseId, DatabaseSummary, Databases, EntryId, Epoch,
    EpochEnd, EpochId, Interactive, Interrupt, MachineError, Mismatch, Retry, Sealed, StateMachine,
    Step,
};
use sqlrep_env::{Lock, UnixMillis};
use sqlrep_sql::{Reply, Request, Rules};
use sqlrep_state_machine::{Replica, ReplicaError, Sink};
use sqlrep_statement_sm::{StatementEpoch, StatementMachine};
use sqlrep_wal_sm::{PageEpoch, PageMachine};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Weak};

/// Number of named databases' machines from which the closed ones are forgotten.
const SWEEP_MIN: usize = 256;

/// A cluster member in either mode.
pub type Member = sqlrep_core::Member<Machine>;

/// Starts the member. The boxed future keeps openraft's generic code in this crate, so that a
/// change to a feature doesn't compile it again.
#[inline(never)]
pub fn start_member(
    parts: sqlrep_core::Parts<Machine>,
) -> futures_util::future::BoxFuture<'static, Result<Member, sqlrep_core::MemberError>> {
    Box::pin(Member::start(parts))
}

/// The state machine of the cluster's mode, together with the cluster settings.
pub struct Machine {
    pub kind: Kind,
    shared_settings: SharedSettings,
    /// The machines of the named databases that are in use. It is locked while the settings change,
    /// so that no machine is opened with the old settings and then missed.
    named_machines: Lock<BTreeMap<DatabaseId, Weak<Self>>>,
}

/// The state machine of one mode.
pub enum Kind {
    Statement(Arc<StatementMachine>),
    Page(Arc<PageMachine>),
}

/// An epoch of the machine's mode.
pub enum ModeEpoch {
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
    pub fn open(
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
            named_machines: Lock::default(),
        })
    }

    pub fn replica(&self) -> &Arc<Replica> {
        either!(kind of self, it => it.replica())
    }

    /// Returns the replicas of this database and of the named databases that are in use.
    pub fn open_replicas(&self) -> Vec<Arc<Replica>> {
        let named_machines: Vec<_> = self
            .named_machines
            .lock()
            .values()
            .filter_map(Weak::upgrade)
            .collect();
        let all = [self]
            .into_iter()
            .chain(named_machines.iter().map(Deref::deref));
        all.map(|machine| machine.replica().clone()).collect()
    }
}

impl Databases<Self> for Machine {
    fn open(&self, id: DatabaseId) -> Result<Arc<Self>, MachineError> {
        let store = self
            .replica()
            .store()
            .database(id)
            .map_err(ReplicaError::from)?;
        let mut named_machines = self.named_machines.lock();
        let open = named_machines.get(&id).and_then(Weak::upgrade);
        // A snapshot replaces the stores. One that was fetched just before must not displace the
        // machine of its successor.
        let is_current = store.is_current();
        if let Some(open) =
            open.filter(|it| !is_current || Arc::ptr_eq(it.replica().store(), &store))
        {
            return Ok(open);
        }
        let replica = Arc::new(self.replica().for_named(store));
        let kind = match &self.kind {
            Kind::Statement(it) => Kind::Statement(it.for_named(replica)?),
            Kind::Page(it) => Kind::Page(it.for_named(replica)?),
        };
        let machine = Arc::new(Self {
            kind,
            shared_settings: self.shared_settings.clone(),
            named_machines: Lock::default(),
        });
        // Sweeping at each power of two takes constant time per call.
        if named_machines.len() >= SWEEP_MIN && named_machines.len().is_power_of_two() {
            named_machines.retain(|_, machine| machine.strong_count() > 0);
        }
        named_machines.insert(id, Arc::downgrade(&machine));
        Ok(machine)
    }

    fn fork(
        &self,
        source: DatabaseId,
        target: DatabaseId,
        at: (EntryId, UnixMillis),
    ) -> Result<(), MachineError> {
        Ok(self.replica().fork(source, target, at)?)
    }

    fn fill(
        &self,
        file: &Bytes,
        target: DatabaseId,
        at: (EntryId, UnixMillis),
    ) -> Result<(), MachineError> {
        Ok(self.replica().fill(file, target, at)?)
    }

    fn finish_early(&self, end: AppliedState) -> Result<(), MachineError> {
        self.replica().early(|| StateMachine::finish(self, end))
    }

    fn pass(&self, at: EntryId) {
        self.replica().pass(at);
    }

    fn has_room_ahead(&self) -> bool {
        self.replica().has_room_ahead()
    }

    fn has_room_for_copy(&self) -> bool {
        self.replica().has_room_for_copy()
    }

    fn is_crowded(&self) -> bool {
        self.replica().sql_memory().has_too_many_writers()
    }

    fn limit(&self, bytes_max: Box<dyn Fn(DatabaseId) -> u64 + Send + Sync>) {
        self.replica().store().limit_tenants(bytes_max);
    }

    fn remove(&self, id: DatabaseId) {
        self.replica().store().remove_tenant(id);
    }

    fn summary(&self, id: DatabaseId) -> DatabaseSummary {
        let store = self.replica().store();
        let state = store.state_of(id);
        DatabaseSummary {
            bytes: u64::from(state.pages.0) * u64::from(store.page_size().bytes()),
            checksum: state.checksum.0,
        }
    }
}

/// Returns the last timestamp recorded in a version's mode metadata.
///
/// # Errors
///
/// Fails if this release cannot decode the metadata.
pub fn last_stamp(mode: Mode, metadata: &[u8]) -> Result<UnixMillis, MachineError> {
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

impl sqlrep_state_machine::Mode for Machine {
    type Epoch = ModeEpoch;
    type Error = MachineError;

    fn replica(&self) -> &Arc<Replica> {
        self.replica()
    }

    fn databases(&self) -> Option<&dyn Databases<Self>> {
        Some(self)
    }

    fn rules(&self) -> Option<&dyn sqlrep_core::ExecutionRules> {
        either!(kind of self, it => StateMachine::rules(&**it))
    }

    fn cut(&self) {
        either!(kind of self, it => StateMachine::cut(&**it));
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
        let theirs = ClusterSettings::decode(settings);
        theirs.is_ok_and(|theirs| self.shared_settings.get().allows(&theirs))
    }

    fn configure(&self, settings: &[u8]) -> Result<(), MachineError> {
        let settings = ClusterSettings::decode(settings)
            .map_err(|error: NodeError| MachineError::new(error, Retry::Useless))?;
        let named_machines = self.named_machines.lock();
        either!(kind of self, it => it.set_settings(&settings.sql));
        for named in named_machines.values().filter_map(Weak::upgrade) {
            either!(kind of named, it => it.set_settings(&settings.sql));
        }
        drop(named_machines);
        let replica = self.replica();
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

sqlrep_state_machine::state_machine!(Machine);

/// Returns the name of the database of `member`, unless that is the default database.
pub fn database_name(member: &Member) -> Option<String> {
    let id = Some(member.binding().id).filter(|id| *id != DatabaseId::DEFAULT)?;
    Some(member.catalog().borrow().get(id)?.name.clone())
}
