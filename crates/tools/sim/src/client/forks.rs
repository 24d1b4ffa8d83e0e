//! Forks a database, reads the fork, and removes it again.
//!
//! A fork must be a state of its source from between the start and the end of the call, so it goes
//! into the source's history as a linearizable read.

use super::Client;
use crate::history::{CallResult, Operation};
use crate::world::Stage;
use sqlrep_core::ReadLevel;
use sqlrep_service::Admin;
use sqlrep_service::catalog::{Catalog, DatabaseError};
use std::sync::Arc;

const READ: &str = "forks that were read";
const PURGED: &str = "databases purged";

pub(crate) const COUNTERS: [&str; 2] = [READ, PURGED];

impl Client {
    pub(crate) async fn run_forks(mut self, admin: Arc<dyn Admin>) {
        self.set_up().await;
        let catalog = admin.catalog().expect("every node has a catalog");
        while self.world.stage() != Stage::Quiet {
            tokio::time::sleep(self.random.millis(100, 2_000)).await;
            if let Err(error) = self.fork(catalog).await {
                (self.world).note(format_args!("{} failed to use a fork: {error}", self.name));
            }
        }
    }

    async fn fork(&mut self, catalog: &dyn Catalog) -> Result<(), DatabaseError> {
        let (name, level) = (
            format!("fork {}", self.world.unique()),
            ReadLevel::Linearizable,
        );
        let operations = [Operation::Bank { level }, Operation::Ids { level }];
        let operation = self.random.pick(&operations);
        let call = self.record_start(operation);
        let id = catalog.fork(self.world.name(), &name).await?;
        let ended = self.world.now();
        self.database = catalog.open(&name).await?;
        let result = self.perform(operation).await;
        if !matches!(result, CallResult::Rejected(_)) {
            self.world.count(READ);
        }
        self.world.history.end(call, ended, result);
        if catalog.delete(&name).await? != id {
            self.world.problem(format_args!(
                "{name} has another ID than its creation returned"
            ));
        }
        if let Ok(found) = catalog.describe(&name).await {
            self.world
                .problem(format_args!("{found:?} exists after its deletion"));
        }
        catalog.purge(id).await?;
        self.world.count(PURGED);
        Ok(())
    }
}
