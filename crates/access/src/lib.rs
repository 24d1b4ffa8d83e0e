//! Who may talk to a node: TLS with certificates from files, and users with rqlite's permissions.
//!
//! ```text
//!   certificate, key, authorities or a secret ──► Watched ──► Acceptor, Connector ──► TLS on both ports and in the shell
//!   users and permissions (JSON)  ──► Watched ──► Users: allows(credentials, permission)
//! ```
//!
//! # What always holds
//!
//! 1. A file that changes is read again within a second. One that can't be used leaves what was there before in force, and is told of in
//!    the log.
//! 2. No secret stands in an error, a log line or a `Debug` text.
//! 3. Passwords are compared in constant time. Whoever is refused waits as long for the wrong password as for the wrong user.
//!
//! It doesn't know which port or request needs what; whoever listens does.
#![forbid(unsafe_code)]

mod certificates;
mod error;
mod secret;
mod text;
mod tls;
mod trust;
mod users;
mod watched;

pub use error::AccessError;
pub use text::read_text;
pub use tls::{Acceptor, Connector, Identity, Tls, begins_tls};
pub use trust::Trust;
pub use users::{Admitted, Credentials, Permission, Users, hashed};
