//! The JSON of the Hrana requests that the shell sends, and of their responses.

use super::format::{Rows, json_string};
use crate::client::ClientError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use rusqlite::types::Value;
use serde::{Deserialize, Deserializer, de};
use serde_json::json;
use sqlrep_connection::ConnectionError;
use sqlrep_service::messages::SQL_ERROR;
use std::borrow::Cow;
use std::fmt::{self, Display};

/// The API's error message for a cluster without a leader, which is the same in every release.
const NO_LEADER: &str = "leader not found";

/// The start of the error for an idempotency key that has expired.
const KEY_EXPIRED: &str = "the idempotency key";

/// Builds a request that runs a statement with text parameters, and then asks whether a transaction
/// is open.
pub(super) fn execute(baton: Option<&str>, sql: &str, parameters: &[&str]) -> String {
    let text = |value: &&str| json!({"type": "text", "value": value});
    let args: Vec<_> = parameters.iter().map(text).collect();
    let execute = json!({"type": "execute", "stmt": {"sql": sql, "args": args}});
    json!({"baton": baton, "requests": [execute, {"type": "get_autocommit"}]}).to_string()
}

/// Like [`execute`], for statements that run until one of them fails.
pub(super) fn execute_batch(baton: Option<&str>, statements: &[String]) -> String {
    let step = |(at, sql): (usize, &String)| {
        let sql = json_string(sql);
        match at.checked_sub(1) {
            None => format!(r#"{{"stmt":{{"sql":{sql}}}}}"#),
            Some(previous) => format!(
                r#"{{"stmt":{{"sql":{sql}}},"condition":{{"type":"ok","step":{previous}}}}}"#
            ),
        }
    };
    // A tree of JSON values would take longer than the node takes for the statements.
    let steps = Vec::from_iter(statements.iter().enumerate().map(step)).join(",");
    let batch = format!(r#"{{"type":"batch","batch":{{"steps":[{steps}]}}}}"#);
    let baton = json!(baton);
    format!(r#"{{"baton":{baton},"requests":[{batch},{{"type":"get_autocommit"}}]}}"#)
}

/// Builds a request that has no effect, other than that its response has a new baton.
pub(super) fn renew(baton: &str) -> String {
    json!({"baton": baton, "requests": [{"type": "get_autocommit"}]}).to_string()
}

/// The error of a statement or of a whole request.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "EncodedFailure")]
pub(super) struct Failure {
    pub(super) message: String,
    pub(super) kind: FailureKind,
    /// Whether the node failed to find a leader.
    pub(super) lacks_leader: bool,
    /// The position of the statement in its batch, or else 0.
    pub(super) step: usize,
}

/// What a failure means for the statement and its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The error is the outcome of the statement, and not only of this attempt.
    Outcome,
    /// The statement may or may not have taken effect.
    Unknown,
    /// This attempt wasn't executed, although a later one may be.
    Busy,
    /// The write wasn't executed, because its baton is too old to detect a retry.
    BatonExpired,
    /// The outcome is unknown, and later statements on the stream would fail too. Only release
    /// a834171 reports this.
    KeyExpired,
    /// Later statements on the stream would fail too.
    StreamExpired,
    Other,
}

#[derive(Deserialize)]
struct EncodedFailure {
    message: String,
    code: Option<String>,
    extended_code: Option<String>,
}

impl From<EncodedFailure> for Failure {
    /// Drivers depend on the codes, so some kinds share a code and differ only in their message.
    fn from(encoded: EncodedFailure) -> Self {
        let of_statement = encoded.message.strip_prefix(SQL_ERROR);
        let message = of_statement.unwrap_or(&encoded.message).to_owned();
        let kind = match (encoded.code.as_deref(), encoded.extended_code.as_deref()) {
            (Some("REPLY_NOT_KEPT"), _) | (_, Some("SQLITE_BUSY_SNAPSHOT")) => FailureKind::Outcome,
            (Some("SQLITE_BUSY"), _) if message == ConnectionError::StateExpired.to_string() => {
                FailureKind::BatonExpired
            }
            (Some("SQLITE_BUSY"), _) => FailureKind::Busy,
            (Some("OUTCOME_UNKNOWN"), _) if message.starts_with(KEY_EXPIRED) => {
                FailureKind::KeyExpired
            }
            (Some("OUTCOME_UNKNOWN"), _) => FailureKind::Unknown,
            (Some("STREAM_EXPIRED"), _) => FailureKind::StreamExpired,
            _ if of_statement.is_some() => FailureKind::Outcome,
            _ => FailureKind::Other,
        };
        Self {
            lacks_leader: message.contains(NO_LEADER),
            message,
            kind,
            step: 0,
        }
    }
}

impl Failure {
    /// Returns whether later statements on the stream would fail too.
    pub(super) const fn ends_stream(&self) -> bool {
        matches!(
            self.kind,
            FailureKind::KeyExpired | FailureKind::StreamExpired
        )
    }

    /// Returns whether another attempt may still reveal the outcome.
    pub(super) const fn is_inconclusive(&self) -> bool {
        use FailureKind::{BatonExpired, Busy, KeyExpired, Unknown};
        matches!(self.kind, Unknown | Busy | BatonExpired | KeyExpired)
    }
}

/// The response to a request.
#[derive(Debug, PartialEq)]
pub(super) struct Reply {
    pub(super) baton: String,
    pub(super) in_transaction: bool,
    pub(super) result: Result<Rows, Failure>,
}

#[derive(Deserialize)]
struct Pipeline {
    baton: String,
    results: Vec<StreamResult>,
}

#[derive(Deserialize)]
struct StreamResult {
    response: Option<Response>,
    error: Option<Failure>,
}

#[derive(Deserialize)]
struct Response {
    result: Option<StatementResult>,
    is_autocommit: Option<bool>,
}

/// The result of a statement, which has the first two fields, or of a batch.
#[derive(Deserialize)]
struct StatementResult {
    cols: Option<Vec<Column>>,
    rows: Option<Vec<Vec<DecodedValue>>>,
    step_errors: Option<Vec<Option<Failure>>>,
}

#[derive(Deserialize)]
struct Column {
    name: Option<String>,
}

/// A value, which is decoded as it is parsed.
#[derive(Deserialize)]
#[serde(try_from = "EncodedValue")]
struct DecodedValue(Value);

/// A tagged enum would be parsed into a temporary tree first.
#[derive(Deserialize)]
struct EncodedValue {
    #[serde(rename = "type")]
    kind: ValueKind,
    #[serde(alias = "base64")]
    value: Option<Scalar>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ValueKind {
    Null,
    Integer,
    Float,
    Text,
    Blob,
}

enum Scalar {
    Text(String),
    Number(f64),
}

struct ScalarVisitor;

impl de::Visitor<'_> for ScalarVisitor {
    type Value = Scalar;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a number")
    }

    fn visit_str<E>(self, text: &str) -> Result<Scalar, E> {
        Ok(Scalar::Text(text.to_owned()))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Scalar, E> {
        Ok(Scalar::Number(number))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Scalar, E> {
        Ok(Scalar::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Scalar, E> {
        Ok(Scalar::Number(number as f64))
    }
}

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ScalarVisitor)
    }
}

fn malformed(error: impl Display) -> ClientError {
    ClientError::Malformed(error.to_string())
}

impl TryFrom<EncodedValue> for DecodedValue {
    type Error = String;

    fn try_from(EncodedValue { kind, value }: EncodedValue) -> Result<Self, String> {
        let value = match (kind, value) {
            (ValueKind::Null, _) => Some(Value::Null),
            (ValueKind::Integer, Some(Scalar::Text(text))) => text.parse().ok().map(Value::Integer),
            (ValueKind::Float, Some(Scalar::Number(real))) => Some(Value::Real(real)),
            (ValueKind::Float, Some(Scalar::Text(text))) => text.parse().ok().map(Value::Real),
            (ValueKind::Text, Some(Scalar::Text(text))) => Some(Value::Text(text)),
            (ValueKind::Blob, Some(Scalar::Text(text))) => {
                let bytes = STANDARD_NO_PAD.decode(text.trim_end_matches('='));
                bytes.ok().map(Value::Blob)
            }
            _ => None,
        };
        let invalid = || format!("invalid value of the type {kind:?}");
        value.map(Self).ok_or_else(invalid)
    }
}

impl StatementResult {
    /// Returns the outcome, unless the result is incomplete. A batch has no rows.
    fn into_outcome(self) -> Option<Result<Rows, Failure>> {
        if let Some(errors) = self.step_errors {
            let locate = |(step, error): (usize, Option<Failure>)| Some(Failure { step, ..error? });
            let failure = errors.into_iter().enumerate().find_map(locate);
            return Some(failure.map_or_else(|| Ok(Rows::default()), Err));
        }
        let name = |column: Column| column.name.unwrap_or_default();
        let row = |row: Vec<DecodedValue>| row.into_iter().map(|value| value.0).collect();
        Some(Ok(Rows {
            columns: self.cols?.into_iter().map(name).collect(),
            values: self.rows?.into_iter().map(row).collect(),
        }))
    }
}

impl Reply {
    /// Parses the response to [`execute`], [`execute_batch`] or [`renew`].
    pub(super) fn parse(text: &str) -> Result<Self, ClientError> {
        let Pipeline { baton, mut results } =
            serde_json::from_str(&quote_infinity(text)).map_err(malformed)?;
        let is_autocommit = results.pop().and_then(|last| last.response?.is_autocommit);
        let is_autocommit = is_autocommit.ok_or_else(|| malformed("is_autocommit is missing"))?;
        let result = match results.pop() {
            None => Ok(Rows::default()),
            Some(StreamResult {
                error: Some(failure),
                ..
            }) => Err(failure),
            Some(StreamResult { response, .. }) => {
                let outcome = response.and_then(|response| response.result?.into_outcome());
                outcome.ok_or_else(|| malformed("the result is missing"))?
            }
        };
        Ok(Self {
            baton,
            in_transaction: !is_autocommit,
            result,
        })
    }
}

/// Turns `1e999`, which is how a node writes infinity and which `serde_json` rejects, into a
/// string. The pattern can't occur within a string, because its quote would be escaped there.
fn quote_infinity(json: &str) -> Cow<'_, str> {
    if !json.contains("1e999") {
        return json.into();
    }
    let json = json.replace(r#"value":1e999"#, r#"value":"1e999""#);
    json.replace(r#"value":-1e999"#, r#"value":"-1e999""#)
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_core::{ReadError, WriteError};

    #[test]
    fn the_texts_that_are_matched_are_those_of_the_errors() {
        assert!(WriteError::KeyExpired.to_string().starts_with(KEY_EXPIRED));
        assert_eq!(
            WriteError::NotLeader { leader: None }.to_string(),
            NO_LEADER
        );
        assert_eq!(ReadError::NotLeader { leader: None }.to_string(), NO_LEADER);
    }

    fn parse_row(values: &str) -> Result<Vec<Value>, ClientError> {
        let text = format!(
            r#"{{"baton":"b","results":[{{"type":"ok","response":{{"type":"execute","result":
            {{"cols":[{{"name":"a"}}],"rows":[[{values}]],"query_duration_ms":0.120}}}}}},
            {{"type":"ok","response":{{"type":"get_autocommit","is_autocommit":true}}}}]}}"#
        );
        Ok(Reply::parse(&text)?.result.unwrap().values.remove(0))
    }

    /// The message must not change, because the shells and nodes of other releases use it.
    #[test]
    fn an_expired_baton_is_recognized_by_its_code_and_whole_message() {
        let kind = |code: &str, message: &str| {
            let error = json!({"code": code, "message": format!("{SQL_ERROR}{message}")});
            serde_json::from_value::<Failure>(error).unwrap().kind
        };
        let message = "not executed: the connection was idle for so long that this request can't \
                       be distinguished from a retry of an old one; send the statement again";
        assert_eq!(kind("SQLITE_BUSY", message), FailureKind::BatonExpired);
        assert_eq!(kind("SQLITE_CONSTRAINT", message), FailureKind::Outcome);
        assert_eq!(kind("SQLITE_BUSY", &message[..40]), FailureKind::Busy);
    }

    #[test]
    fn every_type_of_value_is_decoded() {
        let row = parse_row(
            r#"{"type":"null"},{"type":"integer","value":"-9223372036854775808"},
            {"type":"float","value":-1e999},{"type":"blob","base64":"Qf8"},
            {"type":"float","value":2},{"type":"text","value":"\"value\":1e999"}"#,
        );
        let expected = [
            Value::Null,
            Value::Integer(i64::MIN),
            Value::Real(f64::NEG_INFINITY),
            Value::Blob(vec![0x41, 0xff]),
            Value::Real(2.0),
            Value::Text(r#""value":1e999"#.to_owned()),
        ];
        assert_eq!(row.unwrap(), expected);
        let invalid = parse_row(r#"{"type":"integer","value":"x"}"#);
        assert!(matches!(invalid, Err(ClientError::Malformed(_))));
    }

    proptest! {
        #[test]
        fn floats_and_texts_arrive_unchanged(real in proptest::num::f64::NORMAL, text in "[\\\\\"1e.é-]{0,8}") {
            let values = [json!({"type": "text", "value": text}), json!({"type": "float", "value": real})];
            let row = parse_row(&format!("{},{}", values[0], values[1])).unwrap();
            prop_assert_eq!(row, [Value::Text(text), Value::Real(real)]);
        }

        #[test]
        fn arbitrary_text_is_a_malformed_response(text in "\\PC{0,80}") {
            prop_assert!(matches!(Reply::parse(&text), Err(ClientError::Malformed(_))));
        }
    }
}
