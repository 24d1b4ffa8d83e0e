//! Handlers that administer the cluster and its database.

pub(crate) mod backup;
pub(crate) mod checkpoint;
pub(crate) mod database_names;
pub(crate) mod databases;
pub(crate) mod members;
pub(crate) mod rewind;
pub(crate) mod settings;
pub(crate) mod users;
