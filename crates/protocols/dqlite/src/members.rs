//! Cluster requests: leader discovery, membership changes, leadership transfer and dumps.

use crate::databases::Meaning;
use crate::failure::{Failure, code};
use crate::request::VOTER;
use crate::response::Server;
use crate::{Dqlite, names};
use futures_util::future::join_all;
use sqlrep_core::NodeId;
use sqlrep_service::catalog::DEFAULT_DATABASE;
use sqlrep_service::{
    Backup, BackupFormat, BackupOptions, ClientProtocol, FileError, Role, Status,
};
use std::time::Duration;

/// Timeout for querying a member's dqlite address.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for a membership change.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(30);

/// dqlite's roles for members that don't vote.
const STAND_BY: u64 = 1;
const SPARE: u64 = 2;

/// The node that serves statements to dqlite clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Leader {
    /// This node serves statements.
    Here {
        id: u64,
        address: String,
    },
    Elsewhere {
        id: u64,
        address: String,
    },
    /// No leader is known, or the leader is unreachable.
    Unknown,
}

impl Dqlite {
    pub(crate) fn is_leader(&self) -> bool {
        self.admin.role() == Role::Leader
    }

    /// Queries a member's dqlite address, falling back to the last known address.
    async fn address(&self, status: &Status, node: NodeId) -> Result<Option<String>, Failure> {
        match self
            .admin
            .advertised_address(node, Self::NAME, ADDRESS_TIMEOUT)
            .await
        {
            Ok(address) => {
                self.addresses.update(status, node, address.as_ref());
                Ok(address)
            }
            Err(error) => self
                .addresses
                .get(node)
                .map(Some)
                .ok_or_else(|| error.into()),
        }
    }

    pub(crate) async fn leader(&self) -> Leader {
        let status = self.admin.status();
        let Some(leader) = status.leader.as_ref().map(|leader| leader.id) else {
            return Leader::Unknown;
        };
        if status.role != Role::Leader && leader != status.node {
            match self.address(&status, leader).await {
                Ok(Some(address)) => {
                    let id = leader.get();
                    return Leader::Elsewhere { id, address };
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(?error, "failed to query the leader's dqlite address");
                    return Leader::Unknown;
                }
            }
        }
        let id = status.node.get();
        match self.address(&status, status.node).await {
            Ok(Some(address)) => Leader::Here { id, address },
            _ => Leader::Unknown,
        }
    }

    /// Returns all members with a known dqlite address.
    pub(crate) async fn servers(&self) -> Vec<Server> {
        let status = &self.admin.status();
        let lookups = status.members.iter().map(|member| async move {
            let address = self.address(status, member.id).await.ok()??;
            Some(Server {
                id: member.id.get(),
                address,
                role: if member.voter { VOTER } else { STAND_BY },
            })
        });
        join_all(lookups).await.into_iter().flatten().collect()
    }

    fn member(&self, node: u64) -> Result<NodeId, Failure> {
        let is_member = |id: &NodeId| self.admin.status().members.iter().any(|one| one.id == *id);
        let unknown = || {
            Failure::new(
                code::ERROR,
                format!("node {node} is not a member of the cluster"),
            )
        };
        NodeId::new(node).filter(is_member).ok_or_else(unknown)
    }

    /// Assigns a role to a member. Both stand-by and spare map to a read replica, although a spare
    /// node in dqlite holds no data.
    pub(crate) async fn assign(&self, node: u64, role: u64) -> Result<(), Failure> {
        if !(VOTER..=SPARE).contains(&role) {
            let text =
                format!("invalid role {role}: expected 0 (voter), 1 (stand-by) or 2 (spare)");
            return Err(Failure::new(code::ERROR, text));
        }
        let node = self.member(node)?;
        Ok(self
            .admin
            .set_vote(node, role == VOTER, MEMBERSHIP_TIMEOUT)
            .await?)
    }

    pub(crate) async fn remove(&self, node: u64) -> Result<(), Failure> {
        let node = self.member(node)?;
        Ok(self.admin.remove(node, MEMBERSHIP_TIMEOUT).await?)
    }

    /// Transfers leadership to `node`. If `node` is 0, the leader chooses its successor.
    pub(crate) async fn transfer(&self, node: u64) -> Result<(), Failure> {
        let node = match node {
            0 => None,
            node => Some(self.member(node)?),
        };
        Ok(self.admin.step_down(node, MEMBERSHIP_TIMEOUT).await?)
    }

    /// Returns this node's database as a SQLite file, and the file's size.
    pub(crate) async fn dump(&self, name: &str) -> Result<(Backup, u64), Failure> {
        let name = match self.meaning(name) {
            _ if name.len() > names::BYTES_MAX => return Err(Failure::no_database()),
            Meaning::Named(_) => name,
            Meaning::Default | Meaning::Unclaimed(_) => DEFAULT_DATABASE,
            Meaning::Unknown(_) => return Err(Failure::no_database()),
        };
        let options = BackupOptions {
            format: BackupFormat::Sqlite,
            tables: Vec::new(),
            vacuum: false,
            compress: false,
            local: true,
            wait_max: MEMBERSHIP_TIMEOUT,
        };
        let failed = |error: FileError| Failure::new(code::IO, error.to_string());
        let database = self.handles.open(name).await?;
        let backup = database.admin.backup(options).await.map_err(failed)?;
        let unknown = || Failure::new(code::IO, "failed to dump the database: its size is unknown");
        let bytes = backup.bytes.ok_or_else(unknown)?;
        Ok((backup, bytes))
    }
}
