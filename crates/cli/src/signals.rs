//! The signals that ask the process to stop.

pub(crate) use sqlrep_server::Signals;
