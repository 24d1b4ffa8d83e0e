//! Hosts a state machine that has only three methods.

mod agreement;
mod batch;
mod checkpoint;
mod checksums;
mod error;
mod image;
mod machine;
#[cfg(test)]
mod tests;
mod transfer;

pub use machine::{Replicated, SimpleMachine};

use crate::directory::{Directory, Kind};
use crate::host::parse_key;
use crate::{Builder, Host, HostError};
use sqlrep_core::IdempotencyKey;

impl Builder {
    /// Starts a node with your own state machine. `initial` is the state before the first command,
    /// which must be the same on every node and at every start.
    ///
    /// # Errors
    ///
    /// Fails if the directory or the address is in use, if the directory is damaged or holds a SQL
    /// database, or if [`SimpleMachine::restore`] fails.
    pub async fn start<S: SimpleMachine>(
        self,
        initial: S,
    ) -> Result<Host<Replicated<S>>, HostError> {
        let open = |directory: &Directory| {
            Replicated::open(directory.disk.clone(), initial).map_err(HostError::state)
        };
        let mut host = Box::pin(self.start_with(Kind::without_sql("hosted-simple"), open)).await?;
        let comparisons = agreement::compare_states(host.member.clone(), host.machine.clone());
        host.tasks.spawn(comparisons);
        Ok(host)
    }
}

/// Your own state machine.
impl<S: SimpleMachine> Host<Replicated<S>> {
    /// Replicates a command of up to 16 MiB. Returns the reply of [`SimpleMachine::apply`] once a
    /// majority has synced the command.
    ///
    /// # Errors
    ///
    /// [`HostError::retry`] says whether the command may have been applied.
    pub async fn write(&self, command: impl Into<Vec<u8>>) -> Result<Vec<u8>, HostError> {
        self.write_keyed(None, command.into()).await
    }

    /// Like [`write`](Self::write), but a repetition with the same `key`, through any node, returns
    /// the first reply and applies nothing. Keys last for a million log entries, or for at least
    /// five minutes if they [don't fit](Self::set_key_expiry_by_age).
    ///
    /// # Errors
    ///
    /// Also returns [`KeyReused`](sqlrep_core::WriteError::KeyReused) if the key belongs to another
    /// command, and [`ReplyNotKept`](sqlrep_core::WriteError::ReplyNotKept) for a repetition whose
    /// first reply exceeded 1 KiB.
    pub async fn write_once(
        &self,
        key: &str,
        command: impl Into<Vec<u8>>,
    ) -> Result<Vec<u8>, HostError> {
        self.write_keyed(Some(parse_key(key)?), command.into())
            .await
    }

    async fn write_keyed(
        &self,
        key: Option<IdempotencyKey>,
        command: Vec<u8>,
    ) -> Result<Vec<u8>, HostError> {
        let deadline = self.begin_call().await?;
        Ok(self.replicate(command.into(), key, deadline).await?.reply)
    }

    /// Calls `read` with this node's state, which has every command that was acknowledged before
    /// the call. Commands and other reads wait meanwhile, so `read` should be short.
    ///
    /// # Errors
    ///
    /// Fails if there is no majority, if this node has failed, or while its
    /// [checksum](SimpleMachine::checksum) is in dispute.
    pub async fn read<T>(&self, read: impl FnOnce(&S) -> T) -> Result<T, HostError> {
        self.catch_up().await?;
        // A repair replaces the state, which must then catch up again.
        if agreement::wait(&self.machine).await? {
            self.catch_up().await?;
        }
        Ok(self.machine.read(read).await?)
    }
}
