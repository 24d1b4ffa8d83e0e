//! Access control for a node: TLS with certificates from files, user authentication with rqlite's
//! permissions, and libSQL's JSON Web Tokens.
//!
//! ```text
//!   certificate, key and CA, or a shared secret ─► Acceptor, Connector ─► TLS on any port
//!   users and permissions (JSON)                ─► Users               ─► authorization
//!   Ed25519 public keys                         ─► JwtKeys             ─► authorization
//! ```
//!
//! The last two need the default features `users` and `jwt`.
//!
//! # Invariants
//!
//! 1. A file that changes is reloaded within a second. If the new content is invalid, the previous
//!    configuration stays in effect and a warning is logged.
//! 2. No secret appears in an error, a log line or `Debug` output.
//! 3. Passwords are compared in constant time. A rejection takes the same time for a wrong password
//!    as for an unknown user.
//!
//! The servers that use this crate decide which ports require TLS and which permissions a request
//! needs.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "the crate is internal"
)]

mod certificates;
#[cfg(feature = "users")]
mod databases;
mod error;
mod expiry;
#[cfg(feature = "http")]
pub mod http;
mod identity;
#[cfg(feature = "jwt")]
mod jwt;
pub mod redact;
mod secret;
mod text;
mod tls;
mod trust;
#[cfg(feature = "users")]
mod users;
mod watched;

#[cfg(feature = "users")]
pub use databases::matches_any;
pub use error::AccessError;
#[cfg(feature = "jwt")]
pub use jwt::{JwtAccess, JwtKeys, JwtRejection};
pub use text::decode_text;
pub use text::read_text;
pub use tls::{Acceptor, Connector, Identity, Tls, begins_tls};
pub use trust::Trust;
#[cfg(feature = "users")]
pub use users::{AuthCache, Credentials, Permission, Users, hash_password};
#[cfg(feature = "users")]
pub use users::{EditedUser, UserSource};
pub use watched::Watched;
