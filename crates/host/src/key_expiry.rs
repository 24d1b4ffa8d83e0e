//! The cluster setting `key_expiry_by_age`, which every kind of state machine has.

use crate::host::WAIT_MAX;
use crate::{Host, HostError};
use async_trait::async_trait;
use bytes::Bytes;
use serde_json::{Map, Value};
use sqlrep_core::{Member, NodeId, PeerService, StateMachine};
use sqlrep_transport_tcp::TcpTransport;
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "key_expiry_by_age";

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Decodes the cluster settings, which are a JSON object.
pub(crate) fn decode(settings: &[u8]) -> Result<Map<String, Value>, HostError> {
    serde_json::from_slice(settings).map_err(HostError::state)
}

/// Returns the value of the setting, or `None` if a cluster of an earlier release has none.
pub(crate) fn choice(settings: &[u8]) -> Option<bool> {
    decode(settings).ok()?.get(NAME)?.as_bool()
}

/// Returns `settings` with the setting turned on or off.
pub(crate) fn switched(settings: &[u8], on: bool) -> Result<String, HostError> {
    let mut settings = decode(settings)?;
    settings.insert(NAME.to_owned(), on.into());
    Ok(Value::Object(settings).to_string())
}

/// Turns the setting on in a cluster that has no value for it. The leader does so once every member
/// runs this release, because the previous one doesn't record that the setting was turned off.
pub(crate) async fn turn_on_after_upgrade<M: StateMachine>(
    member: Member<M>,
    tcp: Arc<TcpTransport>,
) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = member.status();
        if !status.caught_up {
            continue;
        }
        if choice(&status.settings).is_some() {
            return;
        }

        let is_upgraded = |node: &NodeId| {
            *node == status.node || tcp.capabilities_of(*node).is_some_and(|peer| peer.key_ages)
        };
        if status.leader == Some(status.node)
            && status.members.keys().all(is_upgraded)
            && let Err(error) = change(&member, status.settings, true).await
        {
            tracing::info!(%error, "failed to turn on {NAME}; retrying");
        }
    }
}

async fn change<M: StateMachine>(
    member: &Member<M>,
    from: Bytes,
    on: bool,
) -> Result<(), HostError> {
    let to = switched(&from, on)?.into();
    Ok(member.change_settings(from, to, WAIT_MAX).await?)
}

/// Tells `core` the setting. Hosts have no requests of their own.
pub(crate) struct Service {
    /// Turns the settings that the founders have agreed on into those of the genesis entry.
    pub(crate) complete_settings: fn(Bytes) -> Bytes,
}

#[async_trait]
impl PeerService for Service {
    async fn call(&self, _from: NodeId, _request: Bytes) -> Bytes {
        Bytes::new()
    }

    fn genesis_settings(&self, agreed: Bytes) -> Option<Bytes> {
        Some((self.complete_settings)(agreed))
    }

    fn expires_keys_by_age(&self, settings: &[u8]) -> bool {
        choice(settings) == Some(true)
    }
}

/// Idempotency keys.
impl<M: StateMachine> Host<M> {
    /// Changes the cluster setting `key_expiry_by_age`, which is on in a new cluster. An older
    /// cluster turns it on once all nodes are upgraded, unless this method has turned it off.
    ///
    /// A key normally lasts for a million log entries. If the keys and their replies exceed 192 MiB
    /// before that, this setting lets those expire that are older than five minutes. Without it,
    /// they can reach 256 MiB, and every write with a new key then fails with
    /// [`KeyTableFull`](sqlrep_core::WriteError::KeyTableFull).
    ///
    /// # Errors
    ///
    /// Fails if another change comes first, or if there is no majority.
    pub async fn set_key_expiry_by_age(&self, on: bool) -> Result<(), HostError> {
        let from = self.settings().await?;
        if choice(&from) == Some(on) {
            return Ok(());
        }
        change(&self.member, from, on).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ON: &str = r#"{"key_expiry_by_age":true}"#;

    #[test]
    fn encoding_is_stable() {
        assert_eq!(switched(b"{}", true).unwrap(), ON);
        let off = switched(ON.as_bytes(), false).unwrap();
        assert_eq!(off, r#"{"key_expiry_by_age":false}"#);
    }

    #[cfg(feature = "sql")]
    #[test]
    fn other_settings_keep_their_order() {
        let among_others = switched(br#"{"z":1,"a":2}"#, true).unwrap();
        assert_eq!(among_others, r#"{"z":1,"a":2,"key_expiry_by_age":true}"#);
    }
}
