//! The protocol between `libsqlrep`, the SQLite extension in an application's process, and the node
//! on the same machine.
//!
//! The application opens a [`Marker`] file in place of a database. The marker names a Unix stream
//! socket, and the extension connects to that socket once for each SQLite connection. The client
//! sends [`Request`]s, and the node handles them in order and sends [`Response`]s. Each request
//! documents its responses. The node never sends a message on its own initiative.
//!
//! ```text
//! open     Hello ─► Welcome
//! read     Begin ─► Pinned, (Read ─► Pages)…, End
//! write    Acquire ─► [Queued] Pinned, Write…, Commit ─► Committed, End
//! or       Begin ─► Pinned, Reserve ─► [Queued] Granted, Write…, Commit ─► Committed, End
//! rollback Begin ─► Pinned, Reserve ─► [Queued] Granted, Release ─► Released, End
//! ```
//!
//! For each connection, the node keeps at most one pin, one claim on the cluster's writer and one
//! set of written pages. Closing the socket drops all three, but doesn't cancel a commit that the
//! node has received. Every request names the state that it depends on, so a client can continue a
//! transaction on a new connection after the node has restarted.
//!
//! A node that receives a malformed or unexpected message responds with
//! [`FailureKind::Incompatible`] and closes the connection.
//!
//! The [`board`] lets a client begin a read without a round trip.
//!
//! This crate performs no I/O of its own. Blocking code can use [`read_message`]. Asynchronous code
//! reads [`HEADER_BYTES`] bytes, passes them to [`body_length`], reads the body and calls
//! [`Message::decode`].
//!
//! This crate is internal to sqlrep, and any release may change its interface.

#![forbid(unsafe_code)]

pub mod board;
pub mod chain;
mod codec;
pub mod directory;
mod error;
pub mod exclusive;
pub mod hashes;
mod marker;
mod message;
pub mod opening;
mod pages;
pub mod shared_pages;
pub mod singleton;
pub mod work;
mod xxh3;

pub use codec::{BODY_BYTES_MAX, HEADER_BYTES, Message, TEXT_BYTES_MAX, body_length, read_message};
pub use error::WireError;
pub use marker::{BeginMode, MARKER_BYTES_MAX, MARKER_PREFIX, Marker};
pub use message::{
    CHANGED_PAGES_MAX, Commit, CommitKey, Failure, FailureKind, Hello, Level, OFFER_TIME, Pinned,
    Request, Response, State, VERSION, Welcome, commit_time,
};
pub use pages::{IMAGE_BYTES_MAX, Pages, is_page_size, page_digest};

/// The directory of this package at build time, for the extension's build script.
pub const PACKAGE_DIRECTORY: &str = env!("CARGO_MANIFEST_DIR");
