//! Short-lived connections to an address, regardless of which node runs there.
//!
//! A new node has only addresses and needs to find out which nodes they belong to. It therefore
//! cannot use the persistent links of `connections`, which are tied to known members.

use crate::codec::{self, CodecError};
use crate::peers::{Answer, Ask, Call, Return};
use crate::{Lane, Link, Peer, Transport, TransportError};
use std::time::Duration;
use tokio::time::Instant;

/// An error from a request to an address.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VisitError {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error("invalid response: {0}")]
    Codec(#[from] CodecError),
    #[error("the peer closed the connection; it may be stopping or running an older release")]
    Ended,
    #[error("no response within {0:?}")]
    Late(Duration),
    #[error("unexpected response")]
    Mismatch,
}

/// Sends one request to the node at `address`.
pub(crate) async fn ask_at(
    transport: &dyn Transport,
    address: &str,
    ask: Ask,
    deadline: Instant,
) -> Result<Answer, VisitError> {
    let since = Instant::now();
    let exchange = async { Visit::to(transport, address).await?.ask(ask).await };
    let exchange = tokio::time::timeout_at(deadline, exchange);
    let late = |_| VisitError::Late(since.elapsed());
    exchange.await.map_err(late)?
}

/// A link to the node at an address.
pub(crate) struct Visit {
    link: Link,
    asked: u64,
}

impl Visit {
    pub(crate) async fn to(transport: &dyn Transport, address: &str) -> Result<Self, VisitError> {
        let peer = Peer {
            raft: address.to_owned(),
            ..Peer::default()
        };
        let link = transport.connect(None, &peer, Lane::Client).await?;
        Ok(Self { link, asked: 0 })
    }

    pub(crate) async fn ask(&mut self, ask: Ask) -> Result<Answer, VisitError> {
        self.asked += 1;
        let number = self.asked;
        let call = codec::encode(&Call { number, ask });
        self.link.sender.send(call).await?;
        let frame = self.link.receiver.receive().await?;
        let returned: Return = codec::decode(&frame.ok_or(VisitError::Ended)?)?;
        if returned.number == number {
            Ok(returned.answer)
        } else {
            Err(VisitError::Mismatch)
        }
    }
}
