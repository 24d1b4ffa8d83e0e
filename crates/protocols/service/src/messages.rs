//! The parts of a node's error messages by which the command line recognizes them.
//!
//! They can't change, because the command line also talks to nodes of other releases.

/// Begins the rejection of a driver's user or password.
pub const AUTHENTICATION_FAILED: &str = "authentication failed";

/// Begins the error for an unknown database, as in libSQL.
pub const NAMESPACE: &str = "Namespace";

/// Begins the error for an unknown user.
pub const NO_USER: &str = "there is no user";

/// The response to a plaintext request on a TLS port, as in Go's server and thus in rqlite.
pub const NO_TLS: &str = "Client sent an HTTP request to an HTTPS server.";

/// Precedes the list of settings in the error for an unknown one.
pub const SETTINGS_LIST: &str = "`sqlrep settings` lists them:";

/// Begins an error that a statement has caused, as opposed to the cluster.
pub const SQL_ERROR: &str = "SQLite error: ";
