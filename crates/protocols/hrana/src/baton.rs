//! The state that a stream keeps between requests, and its encoding as a baton.
//!
//! Batons aren't signed. The only secret in a baton is the unguessable id of its open transaction.
//! A client that tampers with a baton affects only its own stream, because permissions are checked
//! on every request.
//!
//! A baton is `2.`, followed by [`BatonState`] as a JSON object in URL-safe base64 without padding.
//! Unknown members are ignored, and absent members have their defaults.

use crate::{HranaError, Limits};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sqlrep_connection::State;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The prefix of every new baton. Release 0.1.7 omits it from the batons of simple states.
const VERSION_2: &str = "2.";

/// The state of a stream between two requests.
///
/// The field names are part of the baton format, which nodes of different releases exchange through
/// their clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BatonState {
    #[serde(flatten)]
    pub(crate) connection: State,
    /// Stored SQL texts by `sql_id`.
    #[serde(default)]
    pub(crate) texts: StoredSql,
}

/// SQL texts stored with `store_sql`. Clones share the strings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<i32, String>", into = "BTreeMap<i32, String>")]
pub(crate) struct StoredSql(BTreeMap<i32, Arc<str>>);

impl From<BTreeMap<i32, String>> for StoredSql {
    fn from(texts: BTreeMap<i32, String>) -> Self {
        let texts = texts.into_iter().map(|(id, text)| (id, text.into()));
        Self(texts.collect())
    }
}

impl From<StoredSql> for BTreeMap<i32, String> {
    fn from(texts: StoredSql) -> Self {
        let texts = texts
            .0
            .into_iter()
            .map(|(id, text)| (id, (*text).to_owned()));
        texts.collect()
    }
}

impl StoredSql {
    pub(crate) fn get(&self, id: i32) -> Option<&str> {
        self.0.get(&id).map(|text| &**text)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.values().map(|text| &**text)
    }

    /// Stores `sql` under `id`.
    ///
    /// # Errors
    ///
    /// Fails if the id is in use or a limit would be exceeded.
    pub(crate) fn store(
        &mut self,
        id: i32,
        sql: String,
        limits: &Limits,
    ) -> Result<(), HranaError> {
        if self.0.contains_key(&id) {
            return Err(HranaError::protocol(
                "SQL_ID_USED",
                format!("sql_id {id} is already in use; close it first"),
            ));
        }
        if self.0.len() >= limits.texts_max {
            let limit = limits.texts_max;
            return Err(HranaError::request(
                "SQL_STORE_TOO_MANY",
                format!("the limit of {limit} stored SQL texts has been reached"),
            ));
        }
        if self.bytes() + sql.len() > limits.texts_bytes_max {
            let limit = limits.texts_bytes_max;
            let text = format!(
                "the stored SQL texts would exceed the limit of {limit} bytes; send this \
                     statement in the sql field instead"
            );
            return Err(HranaError::request("SQL_STORE_TOO_LARGE", text));
        }
        self.0.insert(id, sql.into());
        Ok(())
    }

    pub(crate) fn close(&mut self, id: i32) {
        self.0.remove(&id);
    }

    fn bytes(&self) -> usize {
        self.0.values().map(|text| text.len()).sum()
    }
}

impl BatonState {
    /// Encodes the state as a baton for the client.
    pub(crate) fn baton(&self) -> String {
        let json =
            serde_json::to_vec(self).expect("the stream state contains only numbers and strings");
        let mut baton = VERSION_2.to_owned();
        URL_SAFE_NO_PAD.encode_string(json, &mut baton);
        baton
    }

    /// Decodes the state from a baton.
    ///
    /// # Errors
    ///
    /// Fails if the baton is malformed.
    pub(crate) fn from_baton(baton: &str) -> Result<Self, HranaError> {
        let encoded = baton.strip_prefix(VERSION_2).unwrap_or(baton);
        let json = URL_SAFE_NO_PAD.decode(encoded).ok();
        let state = json.and_then(|json| serde_json::from_slice(&json).ok());
        state.ok_or_else(|| {
            HranaError::protocol(
                "BATON_INVALID",
                "invalid baton: it was not issued by this server",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A state with every field that release a834171 has, in that release's encoding.
    const RELEASED: &str = r#"{"name":[18446744073709551615,1],"turn":7,"transaction":{"session":"3-ffffffffffffffffffffffffffffffff","savepoints":["a"],"nested":true,"fresh":true,"temporary":false,"wrote":true,"committed":8},"undone":true,"seen":[18446744073709551615,9],"foreign_keys":false,"texts":{"-1":"SELECT 'é\u0000'"}}"#;

    fn full() -> BatonState {
        BatonState::from_baton(&URL_SAFE_NO_PAD.encode(RELEASED)).unwrap()
    }

    #[test]
    fn released_baton_keeps_its_encoding() {
        let encoded = URL_SAFE_NO_PAD.encode(RELEASED);
        assert_eq!(full().baton(), format!("2.{encoded}"));
        assert_eq!(full().texts.get(-1), Some("SELECT 'é\0'"));
    }

    #[test]
    fn baton_round_trips() {
        for state in [BatonState::default(), full()] {
            assert_eq!(BatonState::from_baton(&state.baton()), Ok(state));
        }
    }

    #[test]
    fn stored_sql_is_limited() {
        let limits = Limits {
            texts_max: 2,
            texts_bytes_max: 10,
            ..Limits::default()
        };
        let mut texts = StoredSql::default();
        let mut store = |id, bytes| {
            let kept = texts.store(id, "x".repeat(bytes), &limits);
            kept.map_err(|error| error.code())
        };
        assert_eq!(store(0, 11), Err("SQL_STORE_TOO_LARGE"));
        assert_eq!(store(0, 10), Ok(()));
        assert_eq!(store(0, 0), Err("SQL_ID_USED"));
        assert_eq!(store(1, 1), Err("SQL_STORE_TOO_LARGE"));
        assert_eq!(store(1, 0), Ok(()));
        assert_eq!(store(2, 0), Err("SQL_STORE_TOO_MANY"));
        texts.close(0);
        assert_eq!((texts.get(0), texts.get(1)), (None, Some("")));
    }

    proptest! {
        #[test]
        fn arbitrary_baton_does_not_panic(text in "\\PC{0,40}", at in 0_usize..200, with in "[A-Za-z0-9_-]") {
            let _read = BatonState::from_baton(&text);
            let mut baton = full().baton();
            let at = at % baton.len();
            baton.replace_range(at..=at, &with);
            let _read = BatonState::from_baton(&baton);
        }
    }
}
