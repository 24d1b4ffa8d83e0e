//! Records every state that a node applies, so that a restore can be compared with them.
//!
//! Only the apply worker and the lookahead change the committed state, and nothing else runs during
//! their turns. A sample after each turn therefore covers every state that a backup can read.

use crate::world::{DATABASES, World};
use sqlrep_env::{Executor, Turn, Wake, Worker};
use sqlrep_service::Admin;
use std::sync::{Arc, OnceLock, Weak};

pub(crate) const EARLY_TURNS: &str = "turns of the lookahead";

/// Samples the state of one process.
pub(crate) struct Sampler {
    world: World,
    node: u64,
    admin: OnceLock<Weak<dyn Admin>>,
}

impl Sampler {
    pub(crate) fn new(world: &World, node: u64) -> Arc<Self> {
        Arc::new(Self {
            world: world.clone(),
            node,
            admin: OnceLock::new(),
        })
    }

    /// Starts sampling the node. The first sample is the state that the node recovered at startup.
    pub(crate) fn attach(&self, admin: &Arc<dyn Admin>) {
        self.admin.get_or_init(|| Arc::downgrade(admin));
        self.sample();
    }

    pub(crate) fn sample(&self) {
        let Some(admin) = self.admin.get().and_then(Weak::upgrade) else {
            return;
        };
        let Some(applied) = admin.applied_index() else {
            return;
        };
        let catalog = admin.catalog().expect("every node has a catalog");
        for world in self.world.databases(DATABASES.len()) {
            if let Some(row) = catalog.describe_here(world.name()) {
                world.checksum(self.node, applied.0, row.checksum);
            }
        }
    }
}

/// An executor that takes a sample after each turn that may apply an entry.
pub(crate) struct SamplingExecutor<E> {
    pub(crate) inner: E,
    pub(crate) sampler: Arc<Sampler>,
}

impl<E: Executor> Executor for SamplingExecutor<E> {
    fn start(&self, name: &'static str, worker: Box<dyn Worker>) -> Arc<dyn Wake> {
        if !matches!(name, "apply" | "lookahead") {
            return self.inner.start(name, worker);
        }
        let sampler = self.sampler.clone();
        self.inner.start(
            name,
            Box::new(Sampled {
                name,
                worker,
                sampler,
            }),
        )
    }
}

struct Sampled {
    name: &'static str,
    worker: Box<dyn Worker>,
    sampler: Arc<Sampler>,
}

impl Worker for Sampled {
    fn turn(&mut self) -> Turn {
        let turn = self.worker.turn();
        self.sampler.sample();
        if self.name == "lookahead" {
            self.sampler.world.count(EARLY_TURNS);
        }
        turn
    }
}
