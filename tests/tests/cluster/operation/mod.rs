//! Setting up, configuring, securing and monitoring a cluster.

pub(crate) mod lifecycle;
mod problems;
mod secure;
mod settings;
