//! The differences between the two modes that matter to a host.

use crate::HostError;
use sqlrep_sql::SqlSettings;
use sqlrep_state_machine::{Mode, Replica};
use sqlrep_statement_sm::StatementMachine;
use sqlrep_wal_sm::PageMachine;
use std::sync::Arc;

/// A replication mode: [`PageMachine`] or [`StatementMachine`]. No other type can implement it.
pub trait SqlMode: Sealed {}

impl SqlMode for PageMachine {}
impl SqlMode for StatementMachine {}

pub trait Sealed: Mode {
    const NAME: &str;

    fn open_mode(replica: Arc<Replica>, settings: SqlSettings) -> Result<Arc<Self>, HostError>;

    fn apply_settings(&self, settings: &SqlSettings);

    fn as_statement(&self) -> Option<&StatementMachine> {
        None
    }

    fn as_page(&self) -> Option<&PageMachine> {
        None
    }
}

impl Sealed for PageMachine {
    const NAME: &str = "hosted-page";

    fn open_mode(replica: Arc<Replica>, settings: SqlSettings) -> Result<Arc<Self>, HostError> {
        Self::open(replica, settings).map_err(HostError::state)
    }

    fn apply_settings(&self, settings: &SqlSettings) {
        self.set_settings(settings);
    }

    fn as_page(&self) -> Option<&PageMachine> {
        Some(self)
    }
}

impl Sealed for StatementMachine {
    const NAME: &str = "hosted-statement";

    fn open_mode(replica: Arc<Replica>, settings: SqlSettings) -> Result<Arc<Self>, HostError> {
        Self::open(replica, settings).map_err(HostError::state)
    }

    fn apply_settings(&self, settings: &SqlSettings) {
        self.set_settings(settings);
    }

    fn as_statement(&self) -> Option<&StatementMachine> {
        Some(self)
    }
}
