//! An exchange of short notices between nodes that must agree on something before they start Raft.
//!
//! ```text
//!  caller                                     listener
//!  Hello ───────────────────────────────────►
//!  ◄───────────────────────────────────────── HelloResponse: Busy
//!  ◄───────────────────────────────────────── the listener's notice
//!  the caller's notice ─────────────────────►
//! ```
//!
//! The exchange extends the ordinary handshake, so either side may be a running node of any
//! release. A running caller takes `Busy` as an unreachable node and tries again later. A running
//! listener sends its identity and no notice.

use crate::handshake::{self, Failure};
use crate::hello::{self, Decision, Hello, HelloResponse, NodeInfo};
use crate::listen::ACCEPT_RETRY_DELAY;
use crate::shared::with_timeout;
use crate::sockets::{Halves, Listener, Sockets};
use crate::{Identity, Options};
use sqlrep_core::{ClusterId, DirectoryId, Lane, NodeId};
use sqlrep_env::Lock;
use std::io;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::task::JoinSet;

/// Maximum length of a notice, in bytes.
pub const NOTICE_BYTES_MAX: usize = 4000;

/// Maximum number of callers' notices that wait to be taken.
const RECEIVED_MAX: usize = 256;

/// Timeout for one exchange, including name resolution and connecting.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(3);

/// The node that responded at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sighting {
    /// The node's cluster, or zero if it has none.
    pub cluster: ClusterId,
    /// The node's id.
    pub node: NodeId,
    /// The id of the node's data directory.
    pub directory: DirectoryId,
    /// The release that the node announces.
    pub release: String,
    /// The node's notice, or `None` if the node is running.
    pub notice: Option<String>,
}

#[derive(Default)]
struct Notices {
    own: String,
    received: Vec<String>,
}

struct Shared {
    us: NodeInfo,
    /// The reason that running callers are given.
    busy: String,
    notices: Lock<Notices>,
}

/// A node that answers on its Raft address with a notice instead of accepting links.
pub struct Rendezvous {
    sockets: Arc<dyn Sockets>,
    shared: Arc<Shared>,
    listening: JoinSet<()>,
}

impl Rendezvous {
    /// Starts answering on `listener` with an empty notice. `activity` tells running nodes why they
    /// can't connect, and completes the sentence "node 1 is".
    ///
    /// # Panics
    ///
    /// Panics if there is no runtime.
    #[must_use]
    pub fn new(
        sockets: Arc<dyn Sockets>,
        listener: Box<dyn Listener>,
        identity: Identity,
        cluster: ClusterId,
        activity: &str,
    ) -> Self {
        let shared = Arc::new(Shared {
            busy: hello::sanitize(&format!("node {} is {activity}", identity.node)),
            us: NodeInfo::new(identity, cluster),
            notices: Lock::default(),
        });
        let mut listening = JoinSet::new();
        listening.spawn(listen(listener, shared.clone()));
        Self {
            sockets,
            shared,
            listening,
        }
    }

    /// Replaces this node's notice.
    ///
    /// # Panics
    ///
    /// Panics if `notice` is longer than [`NOTICE_BYTES_MAX`].
    pub fn post(&self, notice: String) {
        assert!(notice.len() <= NOTICE_BYTES_MAX, "the notice is too long");
        self.shared.notices().own = notice;
    }

    /// Returns the notices that callers have left since the previous call.
    #[must_use]
    pub fn take_received(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.notices().received)
    }

    /// Returns all addresses of `address` if its host name has several, or else `address` itself.
    pub async fn resolve(&self, address: &str) -> Vec<String> {
        crate::shared::resolve_all(&*self.sockets, address, EXCHANGE_TIMEOUT).await
    }

    /// Exchanges notices with the node at `address`, which may be this node.
    ///
    /// # Errors
    ///
    /// Fails if no sqlrep node responds there.
    pub async fn visit(&self, address: &str) -> io::Result<Sighting> {
        let exchange = async { self.shared.call(self.sockets.connect(address).await?).await };
        let visited = with_timeout(EXCHANGE_TIMEOUT, Box::pin(exchange)).await;
        visited.map_err(|failure| match failure {
            Failure::Io(error) => error,
            other => io::Error::other(other.to_string()),
        })
    }

    /// Stops answering. The address is free when this returns.
    pub async fn close(mut self) {
        self.listening.shutdown().await;
    }
}

impl Shared {
    fn notices(&self) -> MutexGuard<'_, Notices> {
        self.notices.lock()
    }

    async fn call(&self, (mut reading, mut writing): Halves) -> Result<Sighting, Failure> {
        let call = Hello {
            caller: self.us.clone(),
            lane: Lane::Client,
            expects: None,
        };
        handshake::write(&mut writing, &call).await?;
        let response: HelloResponse = handshake::read(&mut reading).await?;
        let listener = hello::validate_strings(response.listener)?;
        let mut notice = None;
        if let Decision::Busy(_) = response.decision {
            // A running node that is out of links closes the connection here, which is an error.
            notice = Some(handshake::read(&mut reading).await?);
            let own = self.notices().own.clone();
            handshake::write(&mut writing, &own).await?;
        }
        Ok(Sighting {
            cluster: listener.cluster,
            node: listener.node,
            directory: listener.directory,
            release: listener.release,
            notice,
        })
    }

    async fn respond(&self, (mut reading, mut writing): Halves) -> Result<(), Failure> {
        handshake::read::<Hello>(&mut reading).await?;
        let response = HelloResponse {
            listener: self.us.clone(),
            decision: Decision::Busy(self.busy.clone()),
        };
        handshake::write(&mut writing, &response).await?;
        let own = self.notices().own.clone();
        handshake::write(&mut writing, &own).await?;
        let notice = handshake::read(&mut reading).await?;
        let received = &mut self.notices().received;
        if received.len() < RECEIVED_MAX && !received.contains(&notice) {
            received.push(notice);
        }
        Ok(())
    }
}

async fn listen(listener: Box<dyn Listener>, shared: Arc<Shared>) {
    let (mut responding, responding_max) = (JoinSet::new(), Options::default().handshakes_max);
    loop {
        tokio::select! {
            Some(_ended) = responding.join_next() => {}
            accepted = listener.accept(), if responding.len() < responding_max => {
                let Ok((socket, from)) = accepted else {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };
                let shared = shared.clone();
                responding.spawn(async move {
                    let answered = with_timeout(EXCHANGE_TIMEOUT, shared.respond(socket)).await;
                    // A running caller leaves no notice, so most failures are expected.
                    if let Err(failure) = answered {
                        tracing::debug!(%from, %failure, "a caller left no notice");
                    }
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TcpTransport, system_sockets};
    use sqlrep_core::{Peer, Transport, TransportError};

    fn identity(node: u64, mode: &str) -> Identity {
        Identity {
            node: NodeId::new(node).unwrap(),
            directory: DirectoryId(node),
            mode: mode.to_owned(),
            engine: String::new(),
            engine_digest: 0,
            release: format!("release {node}"),
        }
    }

    async fn bind() -> (Arc<dyn Sockets>, Box<dyn Listener>, String) {
        let sockets = system_sockets(&Options::default());
        let listener = sockets.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (sockets, listener, address)
    }

    async fn waiting(node: u64) -> (Rendezvous, String) {
        let (sockets, listener, address) = bind().await;
        let identity = identity(node, "page");
        let rendezvous = Rendezvous::new(sockets, listener, identity, ClusterId(7), "waiting");
        rendezvous.post(node.to_string().repeat(NOTICE_BYTES_MAX));
        (rendezvous, address)
    }

    #[tokio::test]
    async fn waiting_nodes_exchange_notices_in_both_directions() {
        let ((first, _), (second, address)) = (waiting(1).await, waiting(2).await);
        let seen = first.visit(&address).await.unwrap();
        assert_eq!((seen.cluster, seen.node.get()), (ClusterId(7), 2));
        assert_eq!(seen.notice, Some("2".repeat(NOTICE_BYTES_MAX)));
        while second.shared.notices().received.is_empty() {
            tokio::task::yield_now().await;
        }
        assert_eq!(second.take_received(), ["1".repeat(NOTICE_BYTES_MAX)]);
        second.close().await;
        first.sockets.listen(&address).await.unwrap();
    }

    #[tokio::test]
    async fn running_node_is_seen_and_keeps_retrying() {
        let (rendezvous, raft) = waiting(1).await;
        let (sockets, listener, address) = bind().await;
        let (identity, options) = (identity(2, "statement"), Options::default());
        let running = TcpTransport::with_sockets(sockets, listener, identity, options);
        let seen = rendezvous.visit(&address).await.unwrap();
        assert_eq!((&*seen.release, seen.notice), ("release 2", None));
        assert_eq!(running.other_mode(), None, "any stranger can call");

        let peer = Peer {
            raft,
            ..Peer::default()
        };
        let error = running.connect(None, &peer, Lane::Client).await.err();
        let error = error.unwrap();
        assert!(matches!(error, TransportError::Unreachable { .. }));
        assert!(error.to_string().contains("node 1 is waiting"), "{error}");
        assert_eq!(running.other_mode().as_deref(), Some("page"));
    }
}
