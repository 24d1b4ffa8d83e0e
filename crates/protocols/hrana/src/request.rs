//! Hrana request types and their deserialization from JSON.
//!
//! Each struct has the fields of all its variants, as optional fields. This avoids buffering an
//! object until its type is known, skips unknown fields, and treats null like an absent field,
//! which clients rely on.
//!
//! Invariant: the objects in a body are counted before any of them is allocated.

use crate::HranaError;
use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::de::{DeserializeOwned, Error, Visitor};
use serde::{Deserialize, Deserializer};
use sqlrep_connection::Rows;
use sqlrep_core::LogIndex;
use sqlrep_sql::Value;
use std::fmt;

/// Base64 decoder that accepts input with or without padding, because clients differ.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The body of a request to `/v2/pipeline` or `/v3/pipeline`.
#[derive(Debug, Deserialize)]
pub(crate) struct PipelineBody {
    pub(crate) baton: Option<String>,
    pub(crate) requests: Vec<StreamRequest>,
}

/// The body of a request to `/v3/cursor`, `/v1/execute` or `/v1/batch`.
#[derive(Debug, Deserialize)]
pub(crate) struct SingleBody {
    pub(crate) baton: Option<String>,
    pub(crate) stmt: Option<Stmt>,
    pub(crate) batch: Option<Batch>,
}

/// The type of a stream request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RequestKind {
    Execute,
    Batch,
    Sequence,
    Describe,
    StoreSql,
    CloseSql,
    GetAutocommit,
    Close,
}

impl RequestKind {
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Execute => "execute",
            Self::Batch => "batch",
            Self::Sequence => "sequence",
            Self::Describe => "describe",
            Self::StoreSql => "store_sql",
            Self::CloseSql => "close_sql",
            Self::GetAutocommit => "get_autocommit",
            Self::Close => "close",
        }
    }
}

/// One request on a stream.
#[derive(Debug, Deserialize)]
pub(crate) struct StreamRequest {
    #[serde(rename = "type")]
    pub(crate) kind: RequestKind,
    pub(crate) stmt: Option<Stmt>,
    pub(crate) batch: Option<Batch>,
    pub(crate) sql: Option<String>,
    pub(crate) sql_id: Option<i32>,
}

/// One statement.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Stmt {
    pub(crate) sql: Option<String>,
    pub(crate) sql_id: Option<i32>,
    pub(crate) args: Option<Vec<WireValue>>,
    pub(crate) named_args: Option<Vec<NamedArg>>,
    pub(crate) want_rows: Option<bool>,
    pub(crate) replication_index: Option<ReplicationIndex>,
}

impl StreamRequest {
    /// Returns the SQL texts that the request contains, except for those given by id.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        let own = self.stmt.iter().filter_map(|stmt| stmt.sql.as_deref());
        let own = own.chain(self.sql.as_deref());
        own.chain(self.batch.iter().flat_map(Batch::texts))
    }
}

impl Stmt {
    pub(crate) fn rows(&self) -> Rows {
        match self.want_rows {
            Some(false) => Rows::Discard,
            _ => Rows::Keep,
        }
    }
}

impl Batch {
    /// Returns the SQL texts that the batch contains, except for those given by id.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        self.steps
            .iter()
            .filter_map(|step| step.stmt.sql.as_deref())
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct NamedArg {
    pub(crate) name: String,
    pub(crate) value: WireValue,
}

/// A list of statements, each with an optional condition.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Batch {
    pub(crate) steps: Vec<BatchStep>,
    pub(crate) replication_index: Option<ReplicationIndex>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct BatchStep {
    pub(crate) condition: Option<Condition>,
    pub(crate) stmt: Stmt,
}

/// A condition that determines whether a batch step runs.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "RawCondition")]
pub(crate) enum Condition {
    /// The step with this index succeeded.
    Ok(usize),
    /// The step with this index failed.
    Error(usize),
    Not(Box<Self>),
    And(Vec<Self>),
    Or(Vec<Self>),
    IsAutocommit,
}

#[derive(Deserialize)]
struct RawCondition {
    #[serde(rename = "type")]
    kind: ConditionKind,
    step: Option<u32>,
    cond: Option<Box<Condition>>,
    conds: Option<Vec<Condition>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum ConditionKind {
    Ok,
    Error,
    Not,
    And,
    Or,
    IsAutocommit,
}

impl TryFrom<RawCondition> for Condition {
    type Error = &'static str;

    fn try_from(any: RawCondition) -> Result<Self, &'static str> {
        let step = any.step.and_then(|step| usize::try_from(step).ok());
        let step = step.ok_or("missing field `step` in the condition");
        let conds = any.conds.ok_or("missing field `conds` in the condition");
        Ok(match any.kind {
            ConditionKind::Ok => Self::Ok(step?),
            ConditionKind::Error => Self::Error(step?),
            ConditionKind::Not => {
                Self::Not(any.cond.ok_or("missing field `cond` in the condition")?)
            }
            ConditionKind::And => Self::And(conds?),
            ConditionKind::Or => Self::Or(conds?),
            ConditionKind::IsAutocommit => Self::IsAutocommit,
        })
    }
}

/// A value in Hrana's JSON encoding. A `float` remains a float even if it has no fractional part.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(try_from = "RawValue")]
pub(crate) struct WireValue(pub(crate) Value);

#[derive(Deserialize)]
struct RawValue {
    #[serde(rename = "type")]
    kind: ValueKind,
    value: Option<Scalar>,
    base64: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum ValueKind {
    Null,
    Integer,
    Float,
    Text,
    Blob,
}

impl TryFrom<RawValue> for WireValue {
    type Error = &'static str;

    fn try_from(any: RawValue) -> Result<Self, Self::Error> {
        let value = match (any.kind, any.value, any.base64) {
            (ValueKind::Null, ..) => Value::Null,
            (ValueKind::Integer, Some(Scalar::Integer(number)), _) => Value::Integer(number),
            (ValueKind::Integer, Some(Scalar::Text(digits)), _) => {
                let number = digits.parse();
                Value::Integer(number.map_err(
                    |_| "invalid integer: expected a string of digits that fits in 64 bits",
                )?)
            }
            (ValueKind::Float, Some(Scalar::Float(number)), _) => Value::Real(number),
            #[expect(clippy::cast_precision_loss, reason = "JSON has a single number type")]
            (ValueKind::Float, Some(Scalar::Integer(number)), _) => Value::Real(number as f64),
            (ValueKind::Text, Some(Scalar::Text(text)), _) => Value::Text(text),
            (ValueKind::Blob, _, Some(text)) => {
                let bytes = BASE64.decode(text.trim_end_matches('='));
                Value::Blob(bytes.map_err(|_| "invalid blob: expected base64")?)
            }
            _ => return Err("invalid value: its content doesn't match its type field"),
        };
        Ok(Self(value))
    }
}

/// A JSON string or number.
enum Scalar {
    Text(String),
    Integer(i64),
    Float(f64),
}

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Any;
        impl Visitor<'_> for Any {
            type Value = Scalar;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string or a number")
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<Scalar, E> {
                Ok(Scalar::Text(text.to_owned()))
            }
            fn visit_string<E: Error>(self, text: String) -> Result<Scalar, E> {
                Ok(Scalar::Text(text))
            }
            fn visit_i64<E: Error>(self, number: i64) -> Result<Scalar, E> {
                Ok(Scalar::Integer(number))
            }
            #[expect(
                clippy::cast_precision_loss,
                reason = "a number outside the i64 range is treated as a float"
            )]
            fn visit_u64<E: Error>(self, number: u64) -> Result<Scalar, E> {
                let small = i64::try_from(number).map(Scalar::Integer);
                Ok(small.unwrap_or(Scalar::Float(number as f64)))
            }
            fn visit_f64<E: Error>(self, number: f64) -> Result<Scalar, E> {
                Ok(Scalar::Float(number))
            }
        }
        deserializer.deserialize_any(Any)
    }
}

/// The `replication_index` field: a log index from an earlier response. It is a string, or a number
/// in older clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Scalar")]
pub(crate) struct ReplicationIndex(pub(crate) LogIndex);

impl TryFrom<Scalar> for ReplicationIndex {
    type Error = &'static str;

    fn try_from(sent: Scalar) -> Result<Self, Self::Error> {
        let number = match sent {
            Scalar::Text(text) => text.parse().ok(),
            Scalar::Integer(number) => u64::try_from(number).ok(),
            Scalar::Float(_) => None,
        };
        let index = number.filter(|number| *number <= i64::MAX.cast_unsigned());
        index
            .map(LogIndex)
            .map(Self)
            .ok_or("replication_index is not a valid log index")
    }
}

/// Parses a request body.
///
/// # Errors
///
/// Fails if the body is invalid or contains more than `items_max` objects.
pub(crate) fn read<T: DeserializeOwned>(body: &[u8], items_max: usize) -> Result<T, HranaError> {
    if objects(body) > items_max {
        return Err(HranaError::Protocol {
            code: "REQUEST_TOO_LARGE",
            message: format!(
                "the request has more than {items_max} statements, values and conditions; split \
                 it into smaller requests"
            ),
        });
    }
    serde_json::from_slice(body).map_err(|error| HranaError::Protocol {
        code: "REQUEST_INVALID",
        message: format!("invalid request: {error}"),
    })
}

/// Counts the objects and arrays in a JSON text. Each takes at most a few hundred bytes once
/// parsed.
fn objects(body: &[u8]) -> usize {
    let mut count = 0;
    let mut rest = body;
    while let Some((byte, after)) = rest.split_first() {
        rest = after;
        match byte {
            b'"' => rest = after_string(rest),
            b'{' | b'[' => count += 1,
            _ => {}
        }
    }
    count
}

/// Returns what follows the string whose contents `text` begins with.
fn after_string(mut text: &[u8]) -> &[u8] {
    while let Some(at) = memchr::memchr2(b'"', b'\\', text) {
        if text[at] == b'"' {
            return &text[at + 1..];
        }
        text = text.get(at + 2..).unwrap_or_default();
    }
    &[]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn value(json: &str) -> Result<Value, String> {
        let read = serde_json::from_str::<WireValue>(json);
        read.map(|sent| sent.0).map_err(|error| error.to_string())
    }

    #[test]
    fn values_are_parsed_by_their_type() {
        for (json, expected) in [
            (r#"{"type":"null"}"#, Value::Null),
            (
                r#"{"type":"integer","value":"-9223372036854775808"}"#,
                Value::Integer(i64::MIN),
            ),
            (r#"{"type":"integer","value":7}"#, Value::Integer(7)),
            (r#"{"type":"float","value":1}"#, Value::Real(1.0)),
            (
                r#"{"type":"float","value":-0.5,"more":[]}"#,
                Value::Real(-0.5),
            ),
            (
                r#"{"type":"text","value":"a\u0000b"}"#,
                Value::Text("a\0b".into()),
            ),
            (
                r#"{"type":"blob","base64":"AP8"}"#,
                Value::Blob(vec![0, 255]),
            ),
            (
                r#"{"type":"blob","base64":"AP8="}"#,
                Value::Blob(vec![0, 255]),
            ),
        ] {
            assert_eq!(value(json), Ok(expected), "{json}");
        }
        for (json, expected_text) in [
            (
                r#"{"type":"integer","value":"9223372036854775808"}"#,
                "64 bits",
            ),
            (r#"{"type":"integer","value":1.5}"#, "doesn't match"),
            (r#"{"type":"float","value":null}"#, "doesn't match"),
            (r#"{"type":"blob","base64":"?"}"#, "base64"),
            (r#"{"type":"date","value":"x"}"#, "unknown variant"),
        ] {
            let error = value(json).unwrap_err();
            assert!(error.contains(expected_text), "{json}: {error}");
        }
    }

    #[test]
    fn null_is_treated_as_an_absent_field() {
        let json = br#"{"baton":null,"requests":[{"type":"execute","stmt":{"sql":"x","sql_id":null,"args":null,"want_rows":null,
            "replication_index":null}},{"type":"batch","batch":{"steps":[{"condition":null,"stmt":{"sql_id":0,"replication_index":7}}]}}]}"#;
        let pipeline: PipelineBody = read(json, 100).unwrap();
        let stmt = pipeline.requests[0].stmt.as_ref().unwrap();
        assert!(stmt.args.is_none() && stmt.want_rows.is_none());
        let step = &pipeline.requests[1].batch.as_ref().unwrap().steps[0];
        assert_eq!(
            step.stmt.replication_index,
            Some(ReplicationIndex(LogIndex(7)))
        );
    }

    #[test]
    fn too_many_objects_are_rejected_before_parsing() {
        assert_eq!(objects(br#"{"a":"{[\"{","b":[{}]}"#), 3);
        assert_eq!(objects(br#"["\\",{},"{\"#), 2);
        let body = format!(r#"{{"requests":[{}]}}"#, "{},".repeat(1000));
        let Err(HranaError::Protocol { code, .. }) = read::<PipelineBody>(body.as_bytes(), 100)
        else {
            panic!("the request should have been rejected");
        };
        assert_eq!(code, "REQUEST_TOO_LARGE");
    }

    #[test]
    fn nesting_depth_of_conditions_is_limited() {
        let deep = |levels: usize| {
            let (open, close) = (
                r#"{"type":"not","cond":"#.repeat(levels),
                "}".repeat(levels),
            );
            serde_json::from_str::<Condition>(&format!(
                "{open}{{\"type\":\"is_autocommit\"}}{close}"
            ))
        };
        assert!(deep(50).is_ok());
        assert!(deep(100_000).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..64), words in prop::collection::vec(prop::sample::select(WORDS), 0..24)) {
            let _read = read::<PipelineBody>(&bytes, 1000);
            let text = words.concat();
            let _read = read::<PipelineBody>(text.as_bytes(), 1000);
            let _read = read::<SingleBody>(text.as_bytes(), 1000);
        }
    }

    const WORDS: &[&str] = &[
        "{",
        "}",
        "[",
        "]",
        ",",
        ":",
        "null",
        "1",
        "-1.5e3",
        "\"\"",
        "\"type\"",
        "\"execute\"",
        "\"requests\"",
        "\"stmt\"",
        "\"args\"",
        "\"sql\"",
        "\"value\"",
        "\"integer\"",
        "\"blob\"",
        "\"base64\"",
        "\"steps\"",
        "\"condition\"",
        "\"and\"",
        "\"conds\"",
    ];
}
