//! Creates the components of a database from the resources that all databases share.

use super::database::DatabaseService;
use crate::files::{Downloads, LoadTurns, Loads, ScratchSpace, Slots, Vacuum};
use sqlrep_engine::peer::Peers;
use sqlrep_engine::requests::{InitialDataGate, Queries, Writes};
use sqlrep_engine::session::{IdleConnections, SessionContext, SessionOpener, SessionRouter};
use sqlrep_engine::storage::Storage;
use sqlrep_env::{Latency, MemoryBudget, Pool};
use sqlrep_state_machine::Readers;
use std::sync::Arc;

/// The threads, budgets and counters of a node. A database has none of its own.
pub(crate) struct DatabaseFactory {
    pub(crate) gate: Arc<InitialDataGate>,
    pub(crate) router: SessionRouter,
    pub(crate) session_workers: Arc<Pool>,
    pub(crate) idle_connections: IdleConnections,
    pub(crate) read_budget: Arc<MemoryBudget>,
    pub(crate) scratch: ScratchSpace,
    pub(crate) export_slots: Slots,
    pub(crate) load_turns: Arc<LoadTurns>,
    pub(crate) query_latency: Arc<Latency>,
    pub(crate) write_latency: Arc<Latency>,
}

impl DatabaseFactory {
    /// `peers`, `storage` and `readers` must belong to the same database. `had_earlier_release` is
    /// whether an earlier release may have written to it.
    pub(crate) fn create(
        &self,
        peers: &Peers,
        storage: Storage,
        readers: Readers,
        had_earlier_release: bool,
    ) -> DatabaseService {
        let router = self.router.for_database(peers.clone());
        let (gate, tracker, member) = (&self.gate, &router.tracker, &peers.member);
        let (clock, budget) = (&storage.env().clock, &self.read_budget);
        let context = SessionContext::new(
            member.clone(),
            storage.clone(),
            budget.clone(),
            readers.inline_writes(&storage.replica),
            &self.idle_connections,
            self.session_workers.clone(),
        );
        let queries = Arc::new(Queries::new(
            peers.clone(),
            gate.clone(),
            clock.clone(),
            readers,
            budget.clone(),
            self.query_latency.clone(),
        ));
        let writes = Arc::new(Writes::new(
            peers.clone(),
            storage.settings.clone(),
            clock.clone(),
            had_earlier_release,
            self.write_latency.clone(),
        ));
        let loads = Arc::new(Loads::new(
            peers.clone(),
            storage.clone(),
            gate.clone(),
            writes.clone(),
            tracker.clone(),
            (self.scratch.clone(), self.load_turns.clone()),
        ));
        let registry = self.router.registry.clone();
        DatabaseService {
            peers: peers.clone(),
            member: member.clone(),
            sessions: SessionOpener::new(peers.clone(), gate.clone(), registry, context),
            downloads: Downloads {
                member: member.clone(),
                gate: gate.clone(),
                replica: storage.replica.clone(),
                scratch: self.scratch.clone(),
                slots: self.export_slots.clone(),
            },
            vacuum: Vacuum {
                peers: peers.clone(),
                storage: storage.clone(),
                gate: gate.clone(),
                queries: queries.clone(),
                writes: writes.clone(),
                loads: loads.clone(),
                tracker: tracker.clone(),
            },
            tracker: tracker.clone(),
            gate: gate.clone(),
            router,
            storage,
            queries,
            writes,
            loads,
        }
    }
}
