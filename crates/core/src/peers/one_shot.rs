//! Short-lived connections to an address, regardless of which node runs there.
//!
//! A new node has only addresses and needs to find out which nodes they belong to. It therefore
//! cannot use the persistent links of `connections`, which are tied to known members.

use crate::codec::{self, CodecError};
use crate::peers::{PeerRequest, PeerResponse, RequestFrame, ResponseFrame};
use crate::{Lane, Link, Peer, Transport, TransportError};
use std::time::Duration;
use tokio::time::Instant;

/// An error from a request to an address.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OneShotError {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error("invalid response: {0}")]
    Codec(#[from] CodecError),
    #[error("the peer closed the connection; it may be stopping or running an older release")]
    Closed,
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("unexpected response")]
    Mismatch,
}

/// Sends one request to the node at `address`.
pub(crate) async fn call_address(
    transport: &dyn Transport,
    address: &str,
    request: PeerRequest,
    deadline: Instant,
) -> Result<PeerResponse, OneShotError> {
    let since = Instant::now();
    let exchange = async {
        OneShotClient::connect(transport, address)
            .await?
            .call(request)
            .await
    };
    let exchange = tokio::time::timeout_at(deadline, exchange);
    let late = |_| OneShotError::Timeout(since.elapsed());
    exchange.await.map_err(late)?
}

/// A link to the node at an address.
pub(crate) struct OneShotClient {
    link: Link,
    calls_sent: u64,
}

impl OneShotClient {
    pub(crate) async fn connect(
        transport: &dyn Transport,
        address: &str,
    ) -> Result<Self, OneShotError> {
        let peer = Peer {
            raft: address.to_owned(),
            ..Peer::default()
        };
        let link = transport.connect(None, &peer, Lane::Client).await?;
        Ok(Self {
            link,
            calls_sent: 0,
        })
    }

    pub(crate) async fn call(
        &mut self,
        request: PeerRequest,
    ) -> Result<PeerResponse, OneShotError> {
        self.calls_sent += 1;
        let number = self.calls_sent;
        let call = codec::encode(&RequestFrame { number, request });
        self.link.sender.send(call).await?;
        let frame = self.link.receiver.receive().await?;
        let returned: ResponseFrame = codec::decode(&frame.ok_or(OneShotError::Closed)?)?;
        if returned.number == number {
            Ok(returned.response)
        } else {
            Err(OneShotError::Mismatch)
        }
    }
}
