#![cfg_attr(doc, doc = include_str!("../README.md"))]
//!
//! # Establishing a link
//!
//! ```text
//!  caller                                       listener
//!  connect ───────────────────────────────────► limited concurrent handshakes, with a timeout
//!  Hello: identity, lane, expected node ──────► validates
//!  validates ◄───────────────────────────────── HelloResponse: identity, decision
//!  Decision ──────────────────────────────────► Transport::accept
//!  frames ◄───────────────────────────────────► frames
//! ```
//!
//! Both sides compare the cluster, mode, node ids and data directories with the same function, and
//! send each other their decision. The connecting node reports a rejection as an error, and the
//! listening node logs it.
//!
//! # Wire format
//!
//! | bytes | field |
//! | --- | --- |
//! | each handshake message | see below |
//! | 4 | a frame's length n, u32 little-endian |
//! | n | the frame, at most [`Lane::frame_bytes_max`](sqlrep_core::Lane::frame_bytes_max) bytes |
//!
//! ## Handshake messages
//!
//! | bytes | field |
//! | --- | --- |
//! | 8 | `d3 73 71 6c 72 65 70 0a`: invalid in HTTP and TLS, so such a server fails at once |
//! | 2 | protocol version, 3 |
//! | 2 | length n of the body, at most 4096 |
//! | 1 | format of the body, 1 |
//! | n - 1 | `Hello`, `HelloResponse` or `Decision` (`src/hello.rs`), as varint bincode |
//!
//! The layout of the first 12 bytes is the same in every protocol version, so any two releases can
//! report each other's version.
//!
//! # Back-pressure
//!
//! There is no task or queue between a sender and its socket. The sender writes each frame and its
//! length in one system call, and waits while the kernel's buffer is full. A link therefore buffers
//! at most its socket's buffers plus one frame. If a peer accepts no data for
//! [`write_stall_max`](Options::write_stall_max), the link fails.
//!
//! Retries, backoff and the contents of frames are left to the caller.
//!
//! # Security
//!
//! The handshake doesn't authenticate peers: any client that can reach the port is trusted to state
//! its identity. Use [`LinkTls`] to admit only peers with a trusted certificate.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod binding;
mod callers;
mod capabilities;
mod encrypted;
mod frames;
mod handshake;
mod hello;
mod link;
mod link_sockets;
mod listen;
mod options;
mod other_clusters;
mod rendezvous;
mod resolve;
mod self_connect;
mod shared;
mod sockets;
#[cfg(feature = "srv")]
mod srv;
mod transport;
mod validate;

#[doc(hidden)]
pub use capabilities::Capabilities;
pub use encrypted::{LinkTls, TlsSockets};
#[doc(hidden)]
pub use link_sockets::sockets_over;
pub use options::{Identity, Options, Stats};
#[doc(hidden)]
pub use other_clusters::OtherCluster;
pub use rendezvous::{NOTICE_BYTES_MAX, Rendezvous, Sighting};
pub use sockets::{Halves, Listener, ReadHalf, Sockets, WriteHalf, system_sockets};
pub use transport::TcpTransport;
