//! The cluster setting `key_expiry_by_age`, which every kind of state machine has.

use crate::host::WAIT_MAX;
use crate::{Host, HostError};
use async_trait::async_trait;
use bytes::Bytes;
use serde_json::{Map, Value};
use sqlrep_core::{NodeId, PeerService, StateMachine};

const NAME: &str = "key_expiry_by_age";

/// Decodes the cluster settings, which are a JSON object.
pub(crate) fn decode(settings: &[u8]) -> Result<Map<String, Value>, HostError> {
    serde_json::from_slice(settings).map_err(HostError::state)
}

pub(crate) fn is_on(settings: &[u8]) -> bool {
    decode(settings).is_ok_and(|settings| settings.get(NAME) == Some(&Value::Bool(true)))
}

/// Returns `settings` with the setting turned on or off. It is omitted if it is off.
pub(crate) fn switched(settings: &[u8], on: bool) -> Result<String, HostError> {
    let mut settings = decode(settings)?;
    if on {
        settings.insert(NAME.to_owned(), true.into());
    } else {
        settings.retain(|name, _| name != NAME);
    }
    Ok(Value::Object(settings).to_string())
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
        is_on(settings)
    }
}

/// Idempotency keys.
impl<M: StateMachine> Host<M> {
    /// Changes the cluster setting `key_expiry_by_age`, which is on in a new cluster. In a cluster
    /// that release 0.1.6 has formed, turn it on once all nodes are upgraded.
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
        if is_on(&from) == on {
            return Ok(());
        }
        let to = switched(&from, on)?.into();
        Ok(self.member.change_settings(from, to, WAIT_MAX).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ON: &str = r#"{"key_expiry_by_age":true}"#;

    #[test]
    fn encoding_is_stable() {
        assert_eq!(switched(b"{}", true).unwrap(), ON);
        assert_eq!(switched(ON.as_bytes(), false).unwrap(), "{}");
    }

    #[cfg(feature = "sql")]
    #[test]
    fn other_settings_keep_their_order() {
        let among_others = switched(br#"{"z":1,"a":2}"#, true).unwrap();
        assert_eq!(among_others, r#"{"z":1,"a":2,"key_expiry_by_age":true}"#);
    }
}
