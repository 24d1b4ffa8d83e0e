//! Setting up, configuring, securing and monitoring a cluster.

mod exposure;
pub(crate) mod lifecycle;
mod problems;
mod secure;
mod settings;
