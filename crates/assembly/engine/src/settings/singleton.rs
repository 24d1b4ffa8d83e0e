//! The replicated record of a program that runs as one instance.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The random number that the commits of this start of the program carry.
    pub generation: u64,
    /// The random number of its supervisor.
    pub holder: u64,
    /// The name of the supervisor's node.
    pub node: String,
    pub lease_ms: u32,
}
