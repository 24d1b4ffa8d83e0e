//! The local state of a node: the replicated state, the entries in flight, and whether the state is
//! trusted.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `local` | the state shared by the node's tasks |
//! | `trust` | whether the state is trusted |
//! | `upgrade` | what an upgrade of the engine demands of this node |
//! | `applier`, `replay` | the apply worker, and its progress logging after a restart |
//! | `replace` | replacing the state in a repair, without involving Raft |
//! | `loads` | replacing the state through the log |
//! | `envelope`, `members`, `keys` | replicated metadata: cluster, membership, idempotency keys |
//! | `catalog`, `named` | the named databases, and applying their entries |
//! | `users` | the replicated users, which are part of the catalog |
//! | `lookahead`, `early` | executing other databases' entries during a long one |
//! | `writing` | the leader's state of each database that it is writing |
//! | `in_flight` | proposed entries and their waiting clients |
//! | `commit_delay` | the adaptive group-commit delay |
//! | `epochs` | speculative execution on the leader |
//! | `checkpoint` | making the state durable |
//! | `retention`, `log_size` | deciding which entries may be purged |
//! | `syncs` | what waits for the log's disk, and whether that disk is stalled |
//! | `contact` | leader contact and data freshness |
//! | `frontier`, `lease_clock` | what a read under a lease waits for, and the time of leases |
//! | `ticker` | aligned timers for periodic tasks |

mod applier;
mod catalog;
pub(crate) mod checkpoint;
mod commit_delay;
mod contact;
mod early;
mod envelope;
pub(crate) mod epochs;
mod frontier;
pub(crate) mod in_flight;
pub(crate) mod keys;
mod lease_clock;
mod loads;
mod local;
mod log_size;
mod lookahead;
mod members;
mod named;
mod replace;
mod replay;
mod retention;
mod syncs;
mod ticker;
mod trust;
mod upgrade;
mod users;
mod writing;

pub(crate) use applier::{Applier, ApplyWorker, Halt, Unapplied, apply_worker, split_off_term};
pub use catalog::Catalog;
pub(crate) use commit_delay::CommitDelay;
pub(crate) use contact::Contact;
pub(crate) use envelope::{Content, Envelope, Item, Metadata, Origin};
pub(crate) use epochs::{BatchResult, Epochs};
pub(crate) use frontier::Frontier;
pub(crate) use in_flight::{Client, Done, InFlight, QueueResponse};
pub use keys::{IdempotencyKey, InvalidKey, KeyLimits};
pub(crate) use keys::{Key, Keyed, Keys};
pub(crate) use lease_clock::LeaseClock;
pub(crate) use loads::{LoadEnd, LoadStep, Loads, Staged};
pub(crate) use local::{LocalState, Start, StateInputs};
pub(crate) use log_size::LogSize;
pub(crate) use lookahead::Lookahead;
pub(crate) use members::Members;
pub use members::{Cluster, ClusterMember};
pub(crate) use named::CutNeed;
pub(crate) use replace::Replacer;
pub(crate) use retention::{Hold, Retention};
pub(crate) use syncs::{SYNC_CHECK_INTERVAL, Syncs};
pub(crate) use ticker::Ticker;
pub(crate) use trust::{Fault, REPLAY_INTERRUPTED, Trust, TrustEvent};
pub(crate) use upgrade::{Upgrade, UpgradeView};
pub use users::UserRecords;
pub(crate) use writing::{WriteState, Writing};
