//! Former names of public items, kept so that existing code still compiles.

use crate::Server;
use sqlrep_service::Metric;

impl Server {
    /// Former name of [`Server::metrics`].
    #[deprecated(note = "renamed to `metrics`")]
    #[must_use]
    pub fn measured(&self) -> Vec<Metric> {
        self.metrics()
    }
}
