//! Probing: requesting node info from an address, and producing this node's own info.
//!
//! The decisions based on the results are made in `bootstrap`.

use crate::cluster::Membership;
use crate::cluster::bootstrap::{Heard, Silence};
use crate::peers::{Answer, Ask, Bearing, Greeting, Visit, VisitError};
use crate::{NodeId, Peer, StateMachine, Transport, TransportError};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for probing one address.
const GREETING_MAX: Duration = Duration::from_secs(2);

fn silence(error: &VisitError) -> Silence {
    let other_cluster = matches!(
        error,
        VisitError::Transport(TransportError::OtherCluster { .. })
    );
    let refused = matches!(error, VisitError::Transport(TransportError::Refused { .. }));
    Silence {
        why: error.to_string(),
        refused: refused || other_cluster,
        other_cluster,
    }
}

async fn greeting(visit: &mut Visit) -> Result<Greeting, VisitError> {
    match visit.ask(Ask::Greet).await? {
        Answer::Greeting(greeting) => Ok(*greeting),
        _ => Err(VisitError::Mismatch),
    }
}

/// Sends this member's address, `own`, and returns the other node's election state. Nodes of older
/// releases do not support this request and close the link.
async fn introduce(visit: &mut Visit, own: &Peer) -> Option<Bearing> {
    let peer = own.clone();
    match visit.ask(Ask::Meet { peer }).await {
        Ok(Answer::Met(bearing)) => Some(bearing),
        Ok(_) | Err(_) => None,
    }
}

/// Probes `address`, and also sends this member's address if `own` is given. Returns `None` if the
/// address is this node's own.
async fn greet(transport: &dyn Transport, address: &str, own: Option<&Peer>) -> Option<Heard> {
    let deadline = Instant::now() + GREETING_MAX;
    let greeted = tokio::time::timeout_at(deadline, async {
        let mut visit = Visit::to(transport, address).await?;
        Ok::<_, VisitError>((greeting(&mut visit).await?, visit))
    });
    let greeted = greeted.await;
    let (said, bearing) = match greeted.unwrap_or(Err(VisitError::Late(GREETING_MAX))) {
        Ok((greeting, mut visit)) => {
            let bearing = match own {
                Some(own) => tokio::time::timeout_at(deadline, introduce(&mut visit, own)).await,
                None => Ok(None),
            };
            (Ok(greeting), bearing.unwrap_or(None))
        }
        Err(VisitError::Transport(TransportError::Itself { .. })) => return None,
        Err(error) => (Err(silence(&error)), None),
    };
    Some(Heard {
        address: address.to_owned(),
        said,
        bearing,
    })
}

/// Probes all addresses concurrently. Returns the results in the same order, omitting this node
/// itself. A member passes `own` to announce its address.
pub(crate) async fn greet_all(
    transport: &dyn Transport,
    addresses: &[String],
    own: Option<&Peer>,
) -> Vec<Heard> {
    let greet = |address: &String| {
        let (address, own) = (address.clone(), own.cloned());
        async move { greet_named(transport, address, own.as_ref()).await }
    };
    join_all(addresses.iter().map(greet)).await.concat()
}

/// Probes `address`, whose host name may resolve to several hosts. Each responding node is returned
/// once.
async fn greet_named(transport: &dyn Transport, address: String, own: Option<&Peer>) -> Vec<Heard> {
    let places = transport.resolve(&address).await;
    let all = join_all(places.iter().map(|place| greet(transport, place, own))).await;
    let mut heard: Vec<Heard> = all.into_iter().flatten().collect();
    if places.len() == 1 || heard.is_empty() {
        return heard;
    }
    let mut seen = BTreeSet::new();
    let mut is_news = |heard: &&Heard| {
        let said = heard.said.as_ref();
        said.is_ok_and(|said| seen.insert(said.directory))
    };
    let answered = heard.iter().filter(|heard| is_news(heard)).cloned();
    let answered: Vec<Heard> = answered.collect();
    if answered.len() > 1 {
        return answered;
    }
    let one = answered.into_iter().next();
    let one = one.unwrap_or_else(|| heard.swap_remove(0));
    // At most one node responded, possibly at several addresses. Report the result under the host
    // name, unless the name has no port and so cannot be dialed.
    match address.contains(':') {
        true => vec![Heard { address, ..one }],
        false => vec![one],
    }
}

impl<M: StateMachine> Membership<M> {
    /// Returns the info of the node at `address`, or `None` if no node responds.
    pub(super) async fn greeting_at(&self, address: &str) -> Option<Greeting> {
        let heard = greet(&*self.raft.shared.transport, address, None).await;
        heard?.said.ok()
    }

    /// Returns this node's info.
    pub(crate) fn greeting(&self) -> Greeting {
        let metadata = self.state.metadata.borrow().clone();
        let addresses = &self.raft.shared.addresses;
        let place = |(id, peer): (&NodeId, &Peer)| (*id, addresses.of(*id, peer));
        Greeting {
            node: self.state.node,
            directory: self.state.directory,
            empty: self.state.log.state().last.is_none() && metadata.members_at.is_none(),
            cluster: metadata.cluster_of(self.state.node),
            settings: metadata.settings.clone(),
            leader: self.raft.view().leader,
            members: metadata.members.peers.iter().map(place).collect(),
            members_at: metadata.members_at,
            terms: self.terms.borrow().clone(),
        }
    }
}
