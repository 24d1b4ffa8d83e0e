//! The traits with which [`Builder::sockets`](crate::Builder::sockets) replaces TCP.
//!
//! Implement them with the attribute of the crate `async-trait`. Their methods run on the node's
//! own tokio runtime, and must not block it. The node still does its handshake and TLS on top.

pub use sqlrep_transport_tcp::{Halves, Listener, ReadHalf, Sockets, WriteHalf};
