//! Access control: authentication, browser protection and per-address limits.

pub(crate) mod auth;
pub(crate) mod browser;
pub(crate) mod client_limits;
