//! Serializes a session id as its token.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sqlrep_service::SessionId;

#[expect(clippy::ref_option, reason = "serde passes a reference to the field")]
pub(crate) fn serialize<S: Serializer>(
    session: &Option<SessionId>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    session.map(SessionId::token).serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SessionId>, D::Error> {
    let token = Option::<String>::deserialize(deserializer)?;
    let session = token.map(|token| token.parse()).transpose();
    session.map_err(D::Error::custom)
}
