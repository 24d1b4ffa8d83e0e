//! Authorizes joining nodes by their user credentials, with the same permissions as rqlite.
//!
//! This protects clusters whose nodes don't authenticate each other with certificates.

use crate::error::ServerError;
use async_trait::async_trait;
use sqlrep_access::{Credentials, Users};
use sqlrep_core::NodeId;
use sqlrep_node::JoinAuthorizer;
use std::sync::Arc;

/// The join authorizer of a server that has users.
#[derive(Debug)]
pub(crate) struct UserJoinAuthorizer {
    users: Arc<Users>,
    /// The credentials that this node presents when it joins. With `None`, it joins anonymously.
    credentials: Option<Credentials>,
    /// Whether every peer has presented a trusted certificate, and so needs no credentials.
    trusts_peers: bool,
}

impl UserJoinAuthorizer {
    /// Creates the authorizer. Fails if `join_as` is not one of `users`.
    pub(crate) fn new(
        users: Arc<Users>,
        join_as: Option<&str>,
        trusts_peers: bool,
    ) -> Result<Self, ServerError> {
        let find = |name: &str| {
            users.join_credentials(name).ok_or_else(|| {
                ServerError::Options(format!(
                    "invalid --join-as {name:?}: the --auth file has no such user"
                ))
            })
        };
        Ok(Self {
            credentials: join_as.map(find).transpose()?,
            users,
            trusts_peers,
        })
    }
}

#[async_trait]
impl JoinAuthorizer for UserJoinAuthorizer {
    fn pass(&self) -> Vec<u8> {
        let pair = self.credentials.as_ref().map(Credentials::pair);
        pair.unwrap_or_default().into_bytes()
    }

    async fn admits(&self, pass: &[u8], voter: bool) -> Result<(), String> {
        let pair = std::str::from_utf8(pass).ok();
        let credentials = pair.and_then(Credentials::from_pair);
        if self.trusts_peers || self.users.admit(credentials.as_ref(), voter).await {
            return Ok(());
        }
        let permission = if voter { "join" } else { "join-read-only" };
        Err(format!(
            "a joining node needs the permission {permission}: start it with --auth and --join-as, \
             and name a user who has this permission in the --auth file of every node"
        ))
    }

    // Raft's thread calls these two. The node checks the file every few seconds in any case.
    fn prove(&self, to: NodeId) -> Vec<u8> {
        self.users.prove_without_waiting(&to.get().to_le_bytes())
    }

    fn verify(&self, own: NodeId, proof: &[u8]) -> bool {
        self.users
            .verify_without_waiting(&own.get().to_le_bytes(), proof)
    }
}
