//! Delivers the change feed to an HTTP endpoint in rqlite's format.
