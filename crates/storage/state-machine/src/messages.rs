//! Encoding of forwarded requests and replies, and of the replies stored for idempotency keys. Both
//! modes use the same encoding.

use crate::{ReplicaError, codec};
use bytes::Bytes;
use sqlrep_sql::{Outcome, Reply, Request, Written};
use std::time::Duration;

/// Maximum size of a forwarded request or reply: the capacity of one frame between nodes.
const MESSAGE_BYTES_MAX: usize = 320 << 20;

fn message(what: String) -> ReplicaError {
    ReplicaError::Message { what }
}

/// Decodes a request.
///
/// # Errors
///
/// Returns [`ReplicaError::Message`] if the input is invalid.
pub fn request(bytes: &[u8]) -> Result<Request, ReplicaError> {
    codec::decode::<_, MESSAGE_BYTES_MAX>(bytes).map_err(message)
}

/// Decodes a reply.
///
/// # Errors
///
/// Returns [`ReplicaError::Message`] if the input is invalid.
pub fn reply(bytes: &[u8]) -> Result<Reply, ReplicaError> {
    codec::decode::<_, MESSAGE_BYTES_MAX>(bytes).map_err(message)
}

/// Returns an upper estimate of the number of bytes that `request` adds to a batch.
#[must_use]
pub fn request_bytes(request: &Request) -> usize {
    let (per_statement, per_scene) = (24, 18);
    let replay = request.replay.as_ref();
    let replay = replay.map_or(0, |replay| 32 + per_scene * replay.scenes.len());
    16 + per_statement * request.statements.len() + request.size_bytes() + replay
}

/// Encodes the reply that is stored for retries of a request with an idempotency key. Returns
/// `None` if the reply contains rows, which are not stored; the connection's counters are. Run
/// times are zeroed because they are not replicated state.
#[must_use]
pub fn kept_reply(reply: &Reply) -> Option<Bytes> {
    let kept = |outcome: &Outcome| match outcome {
        Outcome::Written(written) => Some(Outcome::Written(Written {
            took: Duration::ZERO,
            ..written.clone()
        })),
        Outcome::Failed(error) => Some(Outcome::Failed(error.clone())),
        Outcome::Rows(_) => outcome.counters().map(|_| outcome.clone()),
    };
    let outcomes = reply.outcomes.iter().map(kept).collect::<Option<_>>()?;
    Some(codec::encode(&Reply { outcomes }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_sql::{ConnectionCounters, Statement};

    const LIMIT: Duration = Duration::from_nanos(5);

    fn single(statement: Statement) -> Request {
        Request {
            statements: vec![statement],
            ..Request::default()
        }
    }

    /// Each kind of control data, with its text and its encoded parameters.
    fn control() -> [(Request, &'static str, &'static [u8]); 6] {
        let pragma = |on| single(Statement::foreign_keys_in_transaction(on));
        let counted = Request::default().with_counters(ConnectionCounters::UNKNOWN);
        let timed = Request::execute("A").with_timeout(LIMIT);
        let both = "/*sqlrep_timeout_ns=5*/PRAGMA foreign_keys=ON --ignored";
        [
            (counted, "--counters", b"\x03\0\0\0\0\0\0"),
            (timed, "/*sqlrep_timeout_ns=5*/A", b"\0"),
            (pragma(true), "PRAGMA foreign_keys=ON --ignored", b"\0"),
            (pragma(false), "PRAGMA foreign_keys=OFF --ignored", b"\0"),
            (pragma(true).with_timeout(LIMIT), both, b"\0"),
            (Request::reset_point(), "--reset point", b"\0"),
        ]
    }

    fn assert_encoding(value: &Request, text: &str, parameters: &[u8]) {
        let header = [1, 1, u8::try_from(text.len()).unwrap()];
        let bytes = [&header, text.as_bytes(), parameters, &[0; 4]].concat();
        assert_eq!(codec::encode(value), bytes, "{text}");
        assert_eq!(request(&bytes).unwrap(), *value);
    }

    #[test]
    fn encoding_of_control_data_is_stable() {
        for (value, text, parameters) in control() {
            assert_encoding(&value, text, parameters);
        }
    }

    #[test]
    fn client_text_is_encoded_as_an_ordinary_comment() {
        for (sql, encoded) in [
            ("--counters", "--count\u{ffff}"),
            ("--counters ", "--counters "),
            ("--reset point", "--reset po\u{ffff}"),
            ("/*sqlrep_timeout_ns=5*/A", "/*sqlrep_timeout\u{ffff}=5*/A"),
            ("/*sqlrep_timeout_ns=", "/*sqlrep_timeout\u{ffff}="),
            ("/*sqlrep_timeout_nsé", "/*sqlrep_timeout_nsé"),
        ] {
            assert_encoding(&Request::execute(sql), encoded, b"\0");
        }
        let timed = Request::execute("PRAGMA foreign_keys=ON --ignored").with_timeout(LIMIT);
        let encoded = "/*sqlrep_timeout_ns=5*/PRAGMA foreign_keys=ON --igno\u{ffff}";
        assert_encoding(&timed, encoded, b"\0");
    }

    #[test]
    fn neither_spelling_lets_a_client_send_control_data() {
        for (value, text, _) in control() {
            let Statement { sql, parameters } = &value.statements[0];
            for sql in [sql, text] {
                let sent = single(Statement::new(sql, parameters.clone()));
                assert_ne!(sent, value);
                assert_eq!((sent.timeout(), sent.counters()), (None, None));
                assert_eq!(request(&codec::encode(&sent)).unwrap(), sent);
            }
        }
    }
}
