//! Handlers that report the state of a node or the cluster.

pub(crate) mod activity;
pub(crate) mod change_feed;
pub(crate) mod check;
pub(crate) mod console;
pub(crate) mod metrics;
pub(crate) mod mounts;
pub(crate) mod problems;
pub(crate) mod status;
pub(crate) mod vars;
pub(crate) mod workload;
