//! The names of the files that `sqlrep init` writes, and of the first user.

pub(super) const SECRET: &str = "cluster-secret";
pub(super) const AUTHORITY: &str = "ca.pem";
pub(super) const PASSWORD: &str = "admin-password";
pub(super) const ADMIN: &str = "admin";
