//! Who may join a cluster whose nodes don't know each other by certificates: rqlite's permissions, and `--join-as`.

use async_trait::async_trait;
use sqlrep_access::{Credentials, Users};
use sqlrep_core::NodeId;
use sqlrep_node::Door;
use std::sync::Arc;

/// The door of a node with `--auth`.
#[derive(Debug)]
pub(super) struct UsersAtTheDoor {
    pub(super) users: Arc<Users>,
    /// As who it joins itself; none: as nobody.
    pub(super) own: Option<Credentials>,
    /// Whether it asks others. A node that has shown its certificate is known.
    pub(super) asks: bool,
}

#[async_trait]
impl Door for UsersAtTheDoor {
    fn pass(&self) -> Vec<u8> {
        let own = self.own.as_ref();
        own.map(|own| own.pair().into_bytes()).unwrap_or_default()
    }

    async fn admits(&self, pass: &[u8], voter: bool) -> Result<(), String> {
        let who = std::str::from_utf8(pass).ok();
        let who = who.and_then(Credentials::of_pair);
        if !self.asks || self.users.admit(who.as_ref(), voter).await {
            return Ok(());
        }
        let permission = if voter { "join" } else { "join-read-only" };
        Err(format!(
            "whoever joins needs the permission {permission}: start the node with --auth and --join-as, and a user that has it in the \
             files of all nodes"
        ))
    }

    fn prove(&self, to: NodeId) -> Vec<u8> {
        self.users.prove(&to.get().to_le_bytes())
    }

    fn verify(&self, own: NodeId, proof: &[u8]) -> bool {
        self.users.verify(&own.get().to_le_bytes(), proof)
    }
}
