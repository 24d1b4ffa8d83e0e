//! Deprecated aliases for renamed items.

use crate::{
    Identity, Listener, Options, ReadHalf, Sockets, TcpTransport, TlsSockets, WriteHalf,
    system_sockets,
};
use sqlrep_core::{ClusterId, DirectoryId, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Former name of [`ReadHalf`].
#[deprecated(note = "renamed to `ReadHalf`")]
pub type Reading = ReadHalf;

/// Former name of [`WriteHalf`].
#[deprecated(note = "renamed to `WriteHalf`")]
pub type Writing = WriteHalf;

/// Former name of [`TlsSockets`].
#[deprecated(note = "renamed to `TlsSockets`")]
pub type Encrypted = TlsSockets;

/// Former name of [`system_sockets`].
#[deprecated(note = "renamed to `system_sockets`")]
#[must_use]
pub fn machine(options: &Options) -> Arc<dyn Sockets> {
    system_sockets(options)
}

impl TcpTransport {
    /// Former name of [`with_sockets`](Self::with_sockets).
    #[deprecated(note = "renamed to `with_sockets`")]
    #[must_use]
    pub fn on(
        sockets: Arc<dyn Sockets>,
        listener: Box<dyn Listener>,
        identity: Identity,
        options: Options,
    ) -> Arc<Self> {
        Self::with_sockets(sockets, listener, identity, options)
    }

    /// Former name of [`set_cluster`](Self::set_cluster).
    #[deprecated(note = "renamed to `set_cluster`")]
    pub fn belongs_to(&self, cluster: ClusterId, members: BTreeMap<NodeId, DirectoryId>) {
        self.set_cluster(cluster, members);
    }
}
