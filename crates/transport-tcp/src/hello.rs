//! The handshake messages and their encoding.
//!
//! A message consists of a header of [`HEADER_BYTES`] bytes, whose layout is the same in all
//! protocol versions, and a body of at most [`BODY_BYTES_MAX`] bytes. The `validate` module decides
//! whether two nodes are compatible.

use crate::Identity;
use crate::options::TEXT_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sqlrep_core::{ClusterId, DirectoryId, Lane, NodeId};

/// The magic number that starts every handshake message.
pub(crate) const MAGIC: [u8; 8] = *b"\xd3sqlrep\n";

/// The protocol version. It covers the handshake messages, the framing, and the messages that
/// `core` sends in frames.
pub(crate) const VERSION: u16 = 3;

/// Size of the header: magic number, version and body length.
pub(crate) const HEADER_BYTES: usize = 12;

pub(crate) const BODY_BYTES_MAX: usize = 4096;

/// Maximum length of a rejection message.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The format version, which is the first byte of a body.
const FORMAT: u8 = 1;

/// The identity that a node presents in the handshake.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeInfo {
    /// The node's cluster, or zero if it has none yet.
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) directory: DirectoryId,
    pub(crate) mode: String,
    pub(crate) engine: String,
    pub(crate) engine_digest: u64,
    pub(crate) release: String,
}

/// The first message, sent by the connecting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) caller: NodeInfo,
    #[serde(with = "LaneCode")]
    pub(crate) lane: Lane,
    /// The node that the caller expects at this address, or `None` if that is unknown.
    pub(crate) expects: Option<NodeId>,
}

/// The second message, sent by the accepting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HelloResponse {
    pub(crate) listener: NodeInfo,
    #[serde(rename = "verdict")]
    pub(crate) decision: Decision,
}

/// One side's decision. The caller's decision is the third and last message; frames follow if both
/// sides accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Decision {
    /// The nodes are compatible.
    Accepted,
    /// The nodes are incompatible, for the given reason.
    Rejected(String),
    /// The node can't accept another link at the moment.
    Busy(String),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Lane")]
enum LaneCode {
    Append,
    Control,
    Snapshot,
    Client,
}

/// An error that occurs while decoding a handshake message. The texts are noun phrases, because
/// `TransportError::Malformed` reports them as something that the peer sent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HelloError {
    #[error("a handshake of {0} bytes, above the limit of {BODY_BYTES_MAX}")]
    TooLarge(usize),
    #[error("a handshake in unsupported format {0} (expected {FORMAT})")]
    Format(u8),
    #[error("a malformed handshake: {0}")]
    Malformed(String),
}

impl NodeInfo {
    pub(crate) fn new(identity: Identity, cluster: ClusterId) -> Self {
        Self {
            cluster,
            node: identity.node,
            directory: identity.directory,
            mode: identity.mode,
            engine: identity.engine,
            engine_digest: identity.engine_digest,
            release: identity.release,
        }
    }
}

impl Decision {
    /// Converts a validation result to a decision, with a sanitized rejection message.
    pub(crate) fn of(result: Result<(), String>) -> Self {
        match result {
            Ok(()) => Self::Accepted,
            Err(message) => Self::Rejected(sanitize(&message)),
        }
    }
}

/// Truncates a message to the maximum length, and replaces control characters so that it is safe to
/// print.
pub(crate) fn sanitize(text: &str) -> String {
    let end = text.floor_char_boundary(MESSAGE_BYTES_MAX);
    let line = |c: char| if c.is_control() { ' ' } else { c };
    text[..end].chars().map(line).collect()
}

/// Returns the version and the body length from a header. The caller must have checked the magic
/// number.
pub(crate) fn parse_header(header: [u8; HEADER_BYTES]) -> (u16, usize) {
    let [.., v0, v1, n0, n1] = header;
    let bytes = u16::from_le_bytes([n0, n1]);
    (u16::from_le_bytes([v0, v1]), usize::from(bytes))
}

/// Encodes the header and body of `message`.
pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut body = vec![FORMAT];
    bincode::serde::encode_into_std_write(message, &mut body, bincode::config::standard())
        .expect("encoding a handshake message into memory can't fail");
    assert!(
        body.len() <= BODY_BYTES_MAX,
        "the strings in a handshake message are bounded"
    );
    let length = u16::try_from(body.len()).expect("the body length was just checked");
    let header = [&MAGIC[..], &VERSION.to_le_bytes(), &length.to_le_bytes()];
    let mut bytes = header.concat();
    bytes.append(&mut body);
    bytes
}

/// Decodes a message body.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, HelloError> {
    let malformed = |what: &dyn ToString| HelloError::Malformed(what.to_string());
    let Some((&format, rest)) = body.split_first() else {
        return Err(malformed(&"the body is empty"));
    };
    if format != FORMAT {
        return Err(HelloError::Format(format));
    }
    let config = bincode::config::standard().with_limit::<BODY_BYTES_MAX>();
    let decoded = bincode::serde::decode_from_slice(rest, config);
    let (message, read) = decoded.map_err(|error| malformed(&error))?;
    match rest.len() - read {
        0 => Ok(message),
        left => Err(malformed(&format!("{left} trailing bytes"))),
    }
}

/// Validates that the strings of a peer's identity are short and contain no control characters,
/// because they are shown to operators.
pub(crate) fn validate_strings(node_info: NodeInfo) -> Result<NodeInfo, HelloError> {
    let texts = [&node_info.mode, &node_info.engine, &node_info.release];
    let bad = |text: &&&String| text.len() > TEXT_BYTES_MAX || text.chars().any(char::is_control);
    match texts.iter().find(bad) {
        None => Ok(node_info),
        Some(text) => Err(HelloError::Malformed(format!(
            "a string of {} bytes contains control characters or exceeds {TEXT_BYTES_MAX} bytes",
            text.len()
        ))),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(crate) fn node_info(node: u64) -> NodeInfo {
        NodeInfo {
            cluster: ClusterId(0xc1),
            node: NodeId::new(node).unwrap(),
            directory: DirectoryId(0xd0 + node),
            mode: "statement".to_owned(),
            engine: "2025-01-01 abc".to_owned(),
            engine_digest: 9,
            release: "0.1.0".to_owned(),
        }
    }

    fn call() -> Hello {
        Hello {
            caller: node_info(1),
            lane: Lane::Snapshot,
            expects: NodeId::new(2),
        }
    }

    fn body(bytes: &[u8]) -> &[u8] {
        &bytes[HEADER_BYTES..]
    }

    #[test]
    fn messages_round_trip() {
        for lane in Lane::ALL {
            let call = Hello { lane, ..call() };
            assert_eq!(decode(body(&encode(&call))), Ok(call));
        }
        for decision in [
            Decision::Accepted,
            Decision::Rejected("no".to_owned()),
            Decision::Busy("later".to_owned()),
        ] {
            let response = HelloResponse {
                listener: node_info(2),
                decision,
            };
            assert_eq!(decode(body(&encode(&response))), Ok(response));
        }
    }

    /// Checks the encoding of protocol 3, format 1, which other releases must be able to read.
    #[test]
    fn encoding_is_stable() {
        let bytes = encode(&call());
        let header = [0xd3, b's', b'q', b'l', b'r', b'e', b'p', b'\n', 3, 0];
        assert_eq!(bytes[..10], header);
        let header = bytes[..HEADER_BYTES].try_into().unwrap();
        assert_eq!(parse_header(header), (3, bytes.len() - HEADER_BYTES));
        let expected = b"\x01\xc1\x01\xd1\x09statement\x0e2025-01-01 abc\x09\x050.1.0\x02\x01\x02";
        assert_eq!(body(&bytes), expected);
    }

    /// Checks that the codes are stable.
    #[test]
    fn lane_and_decision_codes_are_stable() {
        for (number, lane) in (0..).zip(Lane::ALL) {
            let bytes = encode(&Hello { lane, ..call() });
            assert_eq!(bytes[bytes.len() - 3..], [number, 1, 2]);
        }
        let decision = |decision: Decision| body(&encode(&decision)).to_vec();
        assert_eq!(decision(Decision::Accepted), [1, 0]);
        assert_eq!(
            decision(Decision::Rejected("no".to_owned())),
            *b"\x01\x01\x02no"
        );
        assert_eq!(
            decision(Decision::Busy("no".to_owned())),
            *b"\x01\x02\x02no"
        );
    }

    #[test]
    fn malformed_bodies_have_distinct_errors() {
        let good = encode(&call());
        let good = body(&good);
        assert!(matches!(
            decode::<Hello>(&[]),
            Err(HelloError::Malformed(_))
        ));
        assert_eq!(decode::<Hello>(&[9]), Err(HelloError::Format(9)));
        let longer = [good, &[0]].concat();
        let error = decode::<Hello>(&longer).unwrap_err().to_string();
        assert_eq!(error, "a malformed handshake: 1 trailing bytes");
        for end in 1..good.len() {
            let cut = decode::<Hello>(&good[..end]);
            assert!(matches!(cut, Err(HelloError::Malformed(_))), "{end}");
        }
    }

    #[test]
    fn displayed_strings_are_bounded_and_single_line() {
        let long = "é".repeat(1000);
        assert_eq!(sanitize(&long).len(), MESSAGE_BYTES_MAX);
        assert_eq!(sanitize("a\x1b[2J\nb"), "a [2J b");
        assert!(validate_strings(node_info(1)).is_ok());
        for mode in ["a\nb".to_owned(), "m".repeat(TEXT_BYTES_MAX + 1)] {
            assert!(
                validate_strings(NodeInfo {
                    mode,
                    ..node_info(1)
                })
                .is_err()
            );
        }
    }

    #[test]
    fn the_largest_message_fits() {
        let text = "x".repeat(TEXT_BYTES_MAX);
        let listener = NodeInfo {
            mode: text.clone(),
            engine: text.clone(),
            release: text,
            cluster: ClusterId(u64::MAX),
            directory: DirectoryId(u64::MAX),
            node: NodeId::MAX,
            engine_digest: u64::MAX,
        };
        let decision = Decision::of(Err("y".repeat(5000)));
        let response = HelloResponse { listener, decision };
        assert_eq!(decode(body(&encode(&response))), Ok(response));
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200), formatted in any::<bool>()) {
            let mut bytes = bytes;
            if formatted && let Some(first) = bytes.first_mut() {
                *first = FORMAT;
            }
            let _call = decode::<Hello>(&bytes);
            let _answer = decode::<HelloResponse>(&bytes);
            let _verdict = decode::<Decision>(&bytes);
        }

        #[test]
        fn a_damaged_message_never_panics(at in 0..60usize, byte in any::<u8>()) {
            let mut bytes = encode(&call());
            let at = HEADER_BYTES + at % (bytes.len() - HEADER_BYTES);
            bytes[at] = byte;
            let _call = decode::<Hello>(body(&bytes)).map(|call| validate_strings(call.caller));
        }
    }
}
