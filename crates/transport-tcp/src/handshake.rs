//! Both sides of the three-message handshake that precedes the first frame.
//!
//! Invariant 1: reads stop exactly at the end of a message, so no byte of the first frame is
//! consumed.
//!
//! Invariant 2: a peer that speaks another protocol gets no response.
//!
//! The caller is responsible for timeouts.

use crate::hello::{
    self, BODY_BYTES_MAX, Decision, HEADER_BYTES, Hello, HelloError, HelloResponse, MAGIC,
    NodeInfo, VERSION,
};
use crate::validate;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sqlrep_core::TransportError;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The reason why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the connection failed during the handshake: {0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Foreign(Foreign),
    #[error("the peer uses protocol version {0}, which this release does not support")]
    Version(u16),
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error("{0}")]
    Rejected(String),
    #[error("this node connected to itself")]
    Itself,
    #[error("{0}")]
    OtherCluster(String),
    #[error("{0}")]
    Busy(String),
}

/// The protocol of a peer that isn't a sqlrep node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Foreign {
    Http,
    Tls,
    Unknown,
}

impl std::fmt::Display for Foreign {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Http => "the peer speaks HTTP",
            Self::Tls => "the peer speaks TLS",
            Self::Unknown => "the peer speaks an unknown protocol",
        })
    }
}

impl Foreign {
    fn of(bytes: &[u8]) -> Self {
        const HTTP: [&[u8]; 10] = [
            b"HTTP/",
            b"GET ",
            b"POST ",
            b"HEAD ",
            b"PUT ",
            b"DELETE ",
            b"OPTIONS ",
            b"PATCH ",
            b"CONNECT ",
            b"PRI * ",
        ];
        let begins = |word: &&[u8]| bytes.starts_with(word);
        match bytes {
            _ if HTTP.iter().any(begins) => Self::Http,
            // A TLS alert or handshake record.
            [0x15 | 0x16, 3, ..] => Self::Tls,
            _ => Self::Unknown,
        }
    }

    /// Returns advice for the operator, which completes the sentence "connected to an address
    /// that".
    fn advice(self) -> &'static str {
        match self {
            Self::Http => {
                "appears to serve HTTP: member addresses and --join must be Raft addresses, not \
                 client addresses"
            }
            Self::Tls => "expects TLS",
            Self::Unknown => "speaks an unknown protocol: check that it is a node's Raft address",
        }
    }
}

impl Failure {
    /// Converts the failure of an outgoing connection to `address` into a [`TransportError`].
    pub(crate) fn into_transport_error(self, us: &NodeInfo, address: &str) -> TransportError {
        let message = match self {
            Self::Io(source) => {
                return TransportError::Unreachable {
                    address: address.to_owned(),
                    source,
                };
            }
            Self::Busy(message) => {
                return TransportError::Unreachable {
                    address: address.to_owned(),
                    source: io::Error::new(io::ErrorKind::ConnectionRefused, message),
                };
            }
            Self::Itself => {
                return TransportError::Itself {
                    address: address.to_owned(),
                };
            }
            Self::Hello(error) => {
                return TransportError::Malformed {
                    address: address.to_owned(),
                    what: error.to_string(),
                };
            }
            Self::OtherCluster(message) => {
                return TransportError::OtherCluster {
                    message: connect_error_message(address, &message),
                };
            }
            Self::Rejected(message) => message,
            Self::Foreign(foreign) => {
                let advice = foreign.advice();
                format!("node {} connected to an address that {advice}", us.node)
            }
            Self::Version(other) => format!(
                "node {} (release {}) uses protocol version {VERSION}, but the peer uses version \
                 {other}: run releases with the same protocol version on all nodes",
                us.node, us.release
            ),
        };
        TransportError::Refused {
            message: connect_error_message(address, &message),
        }
    }

    /// Reclassifies a rejection as `OtherCluster` if the two nodes belong to different clusters.
    fn between(self, us: &NodeInfo, other: &NodeInfo) -> Self {
        match self {
            Self::Rejected(message) if validate::differ(us.cluster, other.cluster) => {
                Self::OtherCluster(message)
            }
            other => other,
        }
    }
}

fn connect_error_message(address: &str, message: &str) -> String {
    format!("failed to connect to {address}: {message}")
}

/// Performs the connecting side of the handshake. `observe` is shown the listener's identity in any
/// case, and `validator` validates it if the listener has accepted the call.
pub(crate) async fn call(
    reading: &mut (impl AsyncRead + Unpin),
    writing: &mut (impl AsyncWrite + Unpin),
    call: &Hello,
    observe: impl FnOnce(&NodeInfo),
    validator: impl FnOnce(&NodeInfo) -> Result<(), String>,
) -> Result<NodeInfo, Failure> {
    write(writing, call).await?;
    let response: HelloResponse = read(reading).await?;
    let listener = hello::validate_strings(response.listener)?;
    observe(&listener);
    let between = |failure: Failure| failure.between(&call.caller, &listener);
    accepted(response.decision).map_err(between)?;
    let decision = Decision::of(validator(&listener));
    write(writing, &decision).await?;
    accepted(decision).map_err(between)?;
    Ok(listener)
}

/// Performs the accepting side of the handshake. `validator` validates the caller's request.
pub(crate) async fn accept_handshake(
    reading: &mut (impl AsyncRead + Unpin),
    writing: &mut (impl AsyncWrite + Unpin),
    us: &NodeInfo,
    validator: impl FnOnce(&Hello) -> Decision,
) -> Result<Hello, Failure> {
    let received = read::<Hello>(reading).await;
    if let Err(Failure::Version(_)) = received {
        // The caller needs only the header of this response to report the version mismatch.
        write(
            writing,
            &response_with(us, Decision::Rejected(String::new())),
        )
        .await?;
    }
    let mut call = received?;
    call.caller = hello::validate_strings(call.caller)?;
    let decision = validator(&call);
    write(writing, &response_with(us, decision.clone())).await?;
    accepted(decision)?;
    accepted(read(reading).await?)?;
    Ok(call)
}

fn response_with(us: &NodeInfo, decision: Decision) -> HelloResponse {
    HelloResponse {
        listener: us.clone(),
        decision,
    }
}

fn accepted(decision: Decision) -> Result<(), Failure> {
    match decision {
        Decision::Accepted => Ok(()),
        Decision::Rejected(message) => Err(Failure::Rejected(hello::sanitize(&message))),
        Decision::Busy(message) => Err(Failure::Busy(hello::sanitize(&message))),
    }
}

pub(crate) async fn write(
    writing: &mut (impl AsyncWrite + Unpin),
    message: &(impl Serialize + Sync),
) -> io::Result<()> {
    writing.write_all(&hello::encode(message)).await?;
    writing.flush().await
}

pub(crate) async fn read<T: DeserializeOwned>(
    reading: &mut (impl AsyncRead + Unpin),
) -> Result<T, Failure> {
    let (version, bytes) = hello::parse_header(read_header(reading).await?);
    if version != VERSION {
        // Drain the body. Closing with unread data would reset the connection before the peer has
        // read the response.
        let mut rest = reading.take(bytes as u64);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await?;
        return Err(Failure::Version(version));
    }
    if bytes > BODY_BYTES_MAX {
        return Err(HelloError::TooLarge(bytes).into());
    }
    let mut body = vec![0; bytes];
    reading.read_exact(&mut body).await?;
    Ok(hello::decode(&body)?)
}

/// Reads a message header, and fails as soon as the received bytes differ from the magic number.
async fn read_header(
    reading: &mut (impl AsyncRead + Unpin),
) -> Result<[u8; HEADER_BYTES], Failure> {
    let mut header = [0; HEADER_BYTES];
    let mut here = 0;
    while here < HEADER_BYTES {
        let read = reading.read(&mut header[here..]).await?;
        if read == 0 {
            let what = "the peer closed the connection during the handshake: check that this is a \
                 node's Raft address and not its client address";
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, what).into());
        }
        here += read;
        let magic = here.min(MAGIC.len());
        if header[..magic] != MAGIC[..magic] {
            return Err(Failure::Foreign(Foreign::of(&header[..here])));
        }
    }
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hello::tests::node_info;
    use proptest::prelude::*;
    use sqlrep_core::Lane;

    fn run<T>(future: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.unwrap().block_on(future)
    }

    /// Feeds `bytes` to the accepting side, and returns its result and its response.
    fn listen_to(bytes: &[u8]) -> (Result<Hello, Failure>, Vec<u8>) {
        let mut response_bytes = Vec::new();
        let mut bytes = bytes;
        let us = node_info(2);
        let received = run(accept_handshake(
            &mut bytes,
            &mut response_bytes,
            &us,
            |_| Decision::Accepted,
        ));
        (received, response_bytes)
    }

    fn whole_call() -> Vec<u8> {
        let call = Hello {
            caller: node_info(1),
            lane: Lane::Client,
            expects: None,
        };
        let mut bytes = hello::encode(&call);
        bytes.extend(hello::encode(&Decision::Accepted));
        bytes
    }

    #[test]
    fn complete_handshake_succeeds_and_truncated_one_fails() {
        let bytes = whole_call();
        assert_eq!(listen_to(&bytes).0.unwrap().caller, node_info(1));
        for end in 0..bytes.len() {
            let (received, _) = listen_to(&bytes[..end]);
            assert!(matches!(received, Err(Failure::Io(_))), "{end}");
        }
    }

    #[test]
    fn foreign_protocols_get_no_response() {
        for (bytes, who) in [
            (&b"GET / HTTP/1.1\r\n\r\n"[..], Foreign::Http),
            (b"\x16\x03\x01\x02\x00", Foreign::Tls),
            (b"SSH-2.0-OpenSSH\r\n", Foreign::Unknown),
            (b"\xd3sqlite\n", Foreign::Unknown),
        ] {
            let (received, response_bytes) = listen_to(bytes);
            assert!(matches!(received, Err(Failure::Foreign(found)) if found == who));
            assert!(response_bytes.is_empty());
        }
    }

    #[test]
    fn version_mismatch_gets_a_response_with_our_version() {
        let mut bytes = whole_call();
        bytes[8] = 9;
        let (received, response_bytes) = listen_to(&bytes);
        assert!(matches!(received, Err(Failure::Version(9))));
        assert_eq!(
            hello::parse_header(response_bytes[..12].try_into().unwrap()).0,
            VERSION
        );
    }

    #[test]
    fn oversized_length_is_rejected_before_reading_the_body() {
        let header = [&MAGIC[..], &VERSION.to_le_bytes(), &u16::MAX.to_le_bytes()].concat();
        let (received, response_bytes) = listen_to(&header);
        let rejected = matches!(received, Err(Failure::Hello(HelloError::TooLarge(65535))));
        assert!(rejected && response_bytes.is_empty());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic_on_either_side(
            bytes in proptest::collection::vec(any::<u8>(), 0..120),
            ours in any::<bool>(),
        ) {
            let mut bytes = bytes;
            if ours && bytes.len() >= HEADER_BYTES {
                let header = [&MAGIC[..], &VERSION.to_le_bytes(), &[60, 0]].concat();
                bytes[..HEADER_BYTES].copy_from_slice(&header);
            }
            prop_assert!(listen_to(&bytes).0.is_err());
            let hello_message = Hello { caller: node_info(1), lane: Lane::Append, expects: None };
            let (reading, writing) = (&mut &bytes[..], &mut Vec::new());
            let called = run(call(reading, writing, &hello_message, |_| {}, |_| Ok(())));
            prop_assert!(called.is_err());
        }
    }
}
