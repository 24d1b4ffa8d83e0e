//! What a stream has between two requests, and the text that it travels in.
//!
//! A baton holds no secret but the name of an open transaction, which nobody can guess. Whoever changes one changes his own stream: what he
//! may do is asked for each request anew.

use crate::temporary::Temporary;
use crate::{HranaError, Limits};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sqlrep_core::{ClusterId, LogIndex};
use sqlrep_service::SessionId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A stream at rest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Rest {
    /// Names the stream, for idempotency keys.
    pub(crate) name: (u64, u64),
    /// Requests so far: each has a baton of its own.
    pub(crate) turn: u64,
    /// The transaction, open or over, until the client ends it.
    pub(crate) transaction: Option<Transaction>,
    /// A COMMIT has failed for good: the ROLLBACK that clients send then is none too many.
    pub(crate) undone: bool,
    /// The last entry that it wrote, or was told of.
    pub(crate) seen: Option<(ClusterId, LogIndex)>,
    /// What `PRAGMA foreign_keys` was set to.
    pub(crate) foreign_keys: Option<bool>,
    /// Texts by `sql_id`.
    pub(crate) texts: Texts,
    /// Of a client that stays connected: it has no baton.
    #[serde(skip)]
    pub(crate) temporary: Temporary,
}

/// An open transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transaction {
    #[serde(with = "token")]
    pub(crate) session: SessionId,
    /// Those that are open.
    pub(crate) savepoints: Vec<String>,
    /// Whether the first of them has begun it: then it ends with that one.
    pub(crate) nested: bool,
    /// Nothing was sent to it yet: its first statement has to find what the connection has beside the database.
    #[serde(default)]
    pub(crate) fresh: bool,
    /// TEMP tables may have changed.
    #[serde(default)]
    pub(crate) temporary: bool,
    /// Whether a statement that may write was sent. A client can change its baton, so this only
    /// selects an error message and never grants a permission.
    #[serde(default)]
    pub(crate) wrote: bool,
    /// Where an earlier attempt of the request that began the transaction has committed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) committed: Option<LogIndex>,
}

/// Texts that a client keeps here. A copy of them shares the texts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<i32, String>", into = "BTreeMap<i32, String>")]
pub(crate) struct Texts(BTreeMap<i32, Arc<str>>);

impl From<BTreeMap<i32, String>> for Texts {
    fn from(texts: BTreeMap<i32, String>) -> Self {
        let texts = texts.into_iter().map(|(id, text)| (id, text.into()));
        Self(texts.collect())
    }
}

impl From<Texts> for BTreeMap<i32, String> {
    fn from(texts: Texts) -> Self {
        let texts = texts
            .0
            .into_iter()
            .map(|(id, text)| (id, (*text).to_owned()));
        texts.collect()
    }
}

impl Texts {
    pub(crate) fn get(&self, id: i32) -> Option<&str> {
        self.0.get(&id).map(|text| &**text)
    }

    /// # Errors
    ///
    /// The id is taken, or there is no room.
    pub(crate) fn keep(&mut self, id: i32, sql: String, limits: &Limits) -> Result<(), HranaError> {
        if self.0.contains_key(&id) {
            return Err(HranaError::protocol(
                "SQL_ID_USED",
                format!("sql_id {id} is taken; close it first"),
            ));
        }
        if self.0.len() >= limits.texts_max {
            let most = limits.texts_max;
            return Err(HranaError::request(
                "SQL_STORE_TOO_MANY",
                format!("{most} texts are stored, no more may be"),
            ));
        }
        if self.bytes() + sql.len() > limits.texts_bytes_max {
            let most = limits.texts_bytes_max;
            let text =
                format!("the stored texts would have more than {most} bytes; send this one as sql");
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

impl Rest {
    /// The text for the client.
    pub(crate) fn baton(&self) -> String {
        let json = serde_json::to_vec(self).expect("it is numbers and texts");
        URL_SAFE_NO_PAD.encode(json)
    }

    /// # Errors
    ///
    /// The text is no baton of ours.
    pub(crate) fn of_baton(baton: &str) -> Result<Self, HranaError> {
        let json = URL_SAFE_NO_PAD.decode(baton).ok();
        let rest = json.and_then(|json| serde_json::from_slice(&json).ok());
        rest.ok_or_else(|| HranaError::protocol("BATON_INVALID", "that is no baton of this server"))
    }
}

/// A session by the text that clients have for it.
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

    fn full() -> Rest {
        let mut texts = Texts::default();
        texts
            .keep(-1, "SELECT 'é\0'".to_owned(), &Limits::default())
            .unwrap();
        Rest {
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
            temporary: Temporary::default(),
        }
    }

    #[test]
    fn a_baton_comes_back() {
        for rest in [Rest::default(), full()] {
            assert_eq!(Rest::of_baton(&rest.baton()), Ok(rest));
        }
    }

    #[test]
    fn stored_texts_have_bounds() {
        let limits = Limits {
            texts_max: 2,
            texts_bytes_max: 10,
            ..Limits::default()
        };
        let mut texts = Texts::default();
        let mut keep = |id, bytes| {
            let kept = texts.keep(id, "x".repeat(bytes), &limits);
            kept.map_err(|error| error.code())
        };
        assert_eq!(keep(0, 11), Err("SQL_STORE_TOO_LARGE"));
        assert_eq!(keep(0, 10), Ok(()));
        assert_eq!(keep(0, 0), Err("SQL_ID_USED"));
        assert_eq!(keep(1, 1), Err("SQL_STORE_TOO_LARGE"));
        assert_eq!(keep(1, 0), Ok(()));
        assert_eq!(keep(2, 0), Err("SQL_STORE_TOO_MANY"));
        texts.close(0);
        assert_eq!((texts.get(0), texts.get(1)), (None, Some("")));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(7), ..ProptestConfig::default() })]

        #[test]
        fn any_baton_is_read_without_a_panic(text in "\\PC{0,40}", at in 0_usize..200, with in "[A-Za-z0-9_-]") {
            let _read = Rest::of_baton(&text);
            let mut baton = full().baton();
            let at = at % baton.len();
            baton.replace_range(at..=at, &with);
            let _read = Rest::of_baton(&baton);
        }
    }
}
