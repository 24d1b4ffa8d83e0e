//! Access control: authentication, browser protection, and limits on clients and change streams.

pub(crate) mod auth;
pub(crate) mod browser;
pub(crate) mod client_limits;
mod cluster_users;
pub(crate) mod revocation;
pub(crate) mod stream_limits;
