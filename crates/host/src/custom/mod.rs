//! Hosts an application's own implementation of `core`'s [`StateMachine`].

mod machine;

pub use machine::Custom;

use crate::directory::{Directory, Kind};
use crate::host::parse_key;
use crate::{Builder, Host, HostError};
use sqlrep_core::{IdempotencyKey, StateMachine};
use std::io;
use std::path::Path;

impl Builder {
    /// Starts a node with your own [`StateMachine`], which suits a state that doesn't fit in
    /// memory. Test it with [`sqlrep_core::conformance::state_machine`].
    ///
    /// `open` gets an existing subdirectory for the machine's files, and must return the machine at
    /// its durable state. The data directory stays locked until the machine has been dropped. The
    /// cluster settings belong to the host, so `takes` and `configure` are never called.
    ///
    /// # Errors
    ///
    /// Fails if the directory or the address is in use, if the directory is damaged or belongs to
    /// another kind of state machine, or if `open` fails.
    pub async fn start_custom<M: StateMachine>(
        self,
        open: impl FnOnce(&Path) -> io::Result<M>,
    ) -> Result<Host<Custom<M>>, HostError> {
        let files = self.directory.join("db");
        let open = |directory: &Directory| {
            let machine = open(&files).map_err(HostError::state)?;
            Ok(Custom::new(machine, directory.lock.clone()))
        };
        Box::pin(self.start_with(Kind::without_sql("hosted-custom"), open)).await
    }
}

/// Your own implementation of [`StateMachine`].
impl<M: StateMachine> Host<Custom<M>> {
    /// Replicates a request of up to 16 MiB, and returns its reply once a majority has synced it.
    ///
    /// # Errors
    ///
    /// [`HostError::retry`] says whether the request may have been executed.
    pub async fn write(&self, request: M::Request) -> Result<M::Reply, HostError> {
        self.write_keyed(None, request).await
    }

    /// Like [`write`](Self::write), but a repetition with the same `key`, through any node, returns
    /// the first reply and executes nothing. Keys last for a million log entries, or for at least
    /// five minutes if they [don't fit](Self::set_key_expiry_by_age).
    ///
    /// # Errors
    ///
    /// Also returns [`KeyReused`](sqlrep_core::WriteError::KeyReused) if the key belongs to another
    /// request, and [`ReplyNotKept`](sqlrep_core::WriteError::ReplyNotKept) for a repetition unless
    /// [`StateMachine::key_reply`] has returned at most 1 KiB.
    pub async fn write_once(&self, key: &str, request: M::Request) -> Result<M::Reply, HostError> {
        self.write_keyed(Some(parse_key(key)?), request).await
    }

    async fn write_keyed(
        &self,
        key: Option<IdempotencyKey>,
        request: M::Request,
    ) -> Result<M::Reply, HostError> {
        let deadline = self.begin_call().await?;
        Ok(self.replicate(request, key, deadline).await?.reply)
    }

    /// Calls `read` with this node's machine, once that has applied every request that was
    /// acknowledged before the call. Later entries are applied meanwhile.
    ///
    /// # Errors
    ///
    /// Fails if there is no majority, or if this node has failed.
    pub async fn read<T>(&self, read: impl FnOnce(&M) -> T) -> Result<T, HostError> {
        self.catch_up().await?;
        Ok(read(&self.machine.inner))
    }
}
