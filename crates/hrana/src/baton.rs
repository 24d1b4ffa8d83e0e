//! The state that a stream keeps between requests, and its encoding as a baton.
//!
//! Batons aren't signed. The only secret in a baton is the unguessable id of its open transaction.
//! A client that tampers with a baton affects only its own stream, because permissions are checked
//! on every request.

use crate::temp_tables::TempTables;
use crate::{HranaError, Limits};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sqlrep_core::{ClusterId, LogIndex};
use sqlrep_service::SessionId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The state of a stream between two requests.
///
/// The field names here and in [`Transaction`] are part of the baton format, which nodes of
/// different releases exchange through their clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BatonState {
    /// The stream id, from which idempotency keys are derived.
    pub(crate) name: (u64, u64),
    /// Number of requests so far, which makes each baton unique.
    pub(crate) turn: u64,
    /// The current transaction. It remains set until the client ends it, even if the cluster has
    /// already aborted it.
    pub(crate) transaction: Option<Transaction>,
    /// Whether a failure has just ended the transaction. Clients then send a ROLLBACK, which must
    /// succeed.
    pub(crate) undone: bool,
    /// The newest log entry that the stream wrote, or that the client passed as
    /// `replication_index`.
    pub(crate) seen: Option<(ClusterId, LogIndex)>,
    /// The stream's `PRAGMA foreign_keys` setting, if it differs from the cluster's.
    pub(crate) foreign_keys: Option<bool>,
    /// Stored SQL texts by `sql_id`.
    pub(crate) texts: StoredSql,
    /// TEMP tables. Only persistent connections have them, and those don't use batons.
    #[serde(skip)]
    pub(crate) temporary: TempTables,
}

/// An open transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transaction {
    #[serde(with = "token")]
    pub(crate) session: SessionId,
    /// Names of the open savepoints, outermost first.
    pub(crate) savepoints: Vec<String>,
    /// Whether a SAVEPOINT began the transaction. If so, releasing that savepoint commits it.
    pub(crate) nested: bool,
    /// Whether no statement has been sent yet. The connection's foreign key setting and TEMP tables
    /// must be restored before the first statement.
    #[serde(default)]
    pub(crate) fresh: bool,
    /// Whether TEMP tables may have changed.
    #[serde(default)]
    pub(crate) temporary: bool,
    /// Whether a statement that may write has been sent. A client can tamper with its baton, so
    /// this flag only selects an error message and never grants a permission.
    #[serde(default)]
    pub(crate) wrote: bool,
    /// Log index of the commit, if the request that began this transaction is a retry and its
    /// earlier attempt already committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) committed: Option<LogIndex>,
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
        URL_SAFE_NO_PAD.encode(json)
    }

    /// Decodes the state from a baton.
    ///
    /// # Errors
    ///
    /// Fails if the baton is malformed.
    pub(crate) fn from_baton(baton: &str) -> Result<Self, HranaError> {
        let json = URL_SAFE_NO_PAD.decode(baton).ok();
        let state = json.and_then(|json| serde_json::from_slice(&json).ok());
        state.ok_or_else(|| {
            HranaError::protocol(
                "BATON_INVALID",
                "invalid baton: it was not issued by this server",
            )
        })
    }
}

/// Serializes a session id as its token.
mod token {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use sqlrep_service::SessionId;

    pub(super) fn serialize<S: Serializer>(
        session: &SessionId,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&session.token())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<SessionId, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_core::NodeId;

    fn full() -> BatonState {
        let mut texts = StoredSql::default();
        texts
            .store(-1, "SELECT 'é\0'".to_owned(), &Limits::default())
            .unwrap();
        BatonState {
            name: (u64::MAX, 1),
            turn: 7,
            transaction: Some(Transaction {
                session: SessionId::new(NodeId::MAX, u128::MAX),
                savepoints: vec!["a".to_owned()],
                nested: true,
                fresh: true,
                temporary: false,
                wrote: true,
                committed: Some(LogIndex(8)),
            }),
            undone: true,
            seen: Some((ClusterId(u64::MAX), LogIndex(9))),
            foreign_keys: Some(false),
            texts,
            temporary: TempTables::default(),
        }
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
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(7), ..ProptestConfig::default() })]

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
