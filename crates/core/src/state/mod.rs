//! What one node holds: the replicated state, what is on its way into it, and whether it is trusted.
//!
//! | part | owns |
//! | --- | --- |
//! | `local` | the state as the node's tasks share it |
//! | `trust` | whether the node trusts it |
//! | `applier`, `replay` | the apply worker, and what it logs of a restart |
//! | `replace` | another state in the place of this one, below Raft |
//! | `loads` | another state in the place of this one, through the log |
//! | `envelope`, `members`, `keys` | what is replicated beside the database: the cluster, its members, idempotency keys |
//! | `in_flight` | entries that are proposed and not applied, and who waits for them |
//! | `crowd` | clients that are answered and come back |
//! | `epochs` | execution ahead of the log |
//! | `checkpoint` | when the state becomes durable |
//! | `retention`, `log_size` | which entries may be purged, and the sizes of the newest |
//! | `contact` | when the leader was heard, so how fresh the state is |
//! | `rhythm` | the times of what is done every so often |

mod applier;
pub(crate) mod checkpoint;
mod contact;
mod crowd;
mod envelope;
pub(crate) mod epochs;
pub(crate) mod in_flight;
pub(crate) mod keys;
mod loads;
mod local;
mod log_size;
mod members;
mod replace;
mod replay;
mod retention;
mod rhythm;
mod trust;

pub(crate) use applier::{Applier, ApplyWorker, Halt, Stuck, apply_worker, one_leadership};
pub(crate) use contact::Contact;
pub(crate) use crowd::Crowd;
pub(crate) use envelope::{Content, Envelope, Item, Metadata, Origin};
pub(crate) use epochs::{Epochs, Ran};
pub(crate) use in_flight::{Answer, Client, Done, InFlight};
pub use keys::{IdempotencyKey, KeyLimits, NoKey};
pub(crate) use keys::{Key, Keyed, Keys};
pub(crate) use loads::{LoadEnd, LoadStep, Loads, Staged};
pub(crate) use local::{Ground, LocalState, Start};
pub(crate) use log_size::LogSize;
pub(crate) use members::Members;
pub use members::{Cluster, ClusterMember};
pub(crate) use replace::Replacer;
pub(crate) use retention::{Hold, Retention};
pub(crate) use rhythm::Rhythm;
pub(crate) use trust::{Flaw, Trust, TrustEvent};
