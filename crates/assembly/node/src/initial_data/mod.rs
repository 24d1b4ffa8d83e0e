//! The initial data of a new cluster. This module serves `sqlrep-server` and the simulation, and is
//! not part of the stable API.
//!
//! ```text
//!   a founder announces a source ─► genesis: pending ─► the loader fetches ─► records the checksum
//!     ─► replicates the database ─► loaded ─► all nodes serve clients
//! ```
//!
//! The progress is recorded in the cluster settings, which change by compare-and-swap. A node that
//! joins later can still claim an empty cluster, but a write that is in flight may then come first.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `state` | this node's request, and its view of the record, which the engine's `settings` defines |
//! | `decision` | the next step of a node that has a source |
//! | `handle` | the application's interface, which also controls the engine's gate for requests |
//! | `configuration` | restoring the settings and users of a backup |
//! | `guard` | keeping an empty cluster from serving beside a backup |
//! | `loader` | loading the data, or waiting for the node that does |
//! | `watcher` | the genesis entry, and sources that are added or removed at a restart |
//!
//! # Invariants
//!
//! 1. A node that knows of pending initial data isn't ready, and serves neither reads nor writes.
//! 2. Initial data replaces only an empty database. Its checksum is recorded first, so that any
//!    node can distinguish it from a client's write after a crash.
//! 3. A node's request stays in its data directory until the cluster has satisfied it, so a restart
//!    repeats a failure.
//! 4. The configuration and the named databases of a backup are restored first, so the default
//!    database's checksum shows that everything is there.

mod configuration;
mod decision;
mod guard;
mod handle;
mod loader;
mod state;
mod watcher;

pub use handle::InitialData;
pub(crate) use handle::NamedData;
pub use loader::{InitialDataError, Source, SourceError};
pub(crate) use state::InitialState;
pub(crate) use watcher::watch;

use std::time::Duration;

/// Interval between checks of this node's own state.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Delay before another exchange with other nodes.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
