//! While the cluster setting `voters` is on, the leader keeps that many responding voters.
//!
//! Every change is an ordinary promotion or demotion, so Raft's safety doesn't depend on anything
//! in this module. No member is ever removed.

mod decision;

use crate::{JoinAuthorizer, NodeOptions};
use decision::{Candidate, Change, Condition, decide};
use futures_util::future::join_all;
use sqlrep_core::{MemberStatus, NodeId, Term};
use sqlrep_engine::peer::{self, PeerRequest, PeerResponse, Peers, RoleOffer};
use sqlrep_engine::settings::SharedSettings;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(5);

/// Time without a response after which a voter is replaced. A leader first observes the members for
/// that long.
const SILENT_AFTER: Duration = Duration::from_secs(30);

/// Timeout for the response of a member.
const CALL_MAX: Duration = Duration::from_secs(2);

/// Timeout for a promotion or demotion.
const CHANGE_MAX: Duration = Duration::from_secs(10);

/// This node's part in assigning the votes.
pub(crate) struct Roles {
    peers: Peers,
    settings: SharedSettings,
    authorizer: Option<Arc<dyn JoinAuthorizer>>,
    /// The parts of this node's offer that don't change.
    own: RoleOffer,
}

impl Roles {
    pub(crate) fn new(peers: Peers, settings: SharedSettings, options: &NodeOptions) -> Self {
        Self {
            peers,
            settings,
            authorizer: options.join_authorizer.clone(),
            own: RoleOffer {
                failure_domain: options.failure_domain.clone(),
                priority: options.leader_priority,
                may_vote: options.voter,
                ..RoleOffer::default()
            },
        }
    }

    pub(crate) fn offer(&self) -> RoleOffer {
        let member = &self.peers.member;
        let status = member.status();
        RoleOffer {
            is_healthy: status.caught_up
                && !status.is_full
                && !status.is_stalled
                && member.distrust_reason().is_none(),
            pass: (self.authorizer.as_ref().map(|it| it.pass())).unwrap_or_default(),
            ..self.own.clone()
        }
    }

    pub(crate) async fn run(self: Arc<Self>) {
        // Since when this node has led with a quorum, and without being paused.
        let mut observing: Option<(Term, Instant)> = None;
        loop {
            let before = Instant::now();
            sleep(INTERVAL).await;
            let (target, status) = (self.settings.get().voters, self.peers.member.status());
            let is_leading = target > 0 && status.leader == Some(self.peers.node);
            observing.take_if(|(term, _)| {
                !is_leading || *term != status.term || before.elapsed() > 2 * INTERVAL
            });
            if !is_leading {
                continue;
            }
            let (_, since) = observing.get_or_insert((status.term, Instant::now()));
            if since.elapsed() >= SILENT_AFTER {
                // A demotion follows its promotion at once, because the quorum is larger between.
                while Box::pin(self.step(target.into())).await {}
            }
        }
    }

    /// Makes at most one change, and returns whether it has done so.
    async fn step(&self, target: usize) -> bool {
        let (member, leader) = (&self.peers.member, self.peers.node);
        let before = member.status();
        let members = before.members.iter();
        let members = join_all(members.map(|(node, status)| self.examine(*node, status))).await;
        let now = member.status();
        let is_current = now.leader == Some(leader) && now.term == before.term;
        let (node, votes) = match decide(&members, leader, target).filter(|_| is_current) {
            Some(Change::Promote(node)) => (node, true),
            Some(Change::Demote(node)) => (node, false),
            None => return false,
        };
        let changed = member.set_vote(node, votes, CHANGE_MAX).await;
        match (&changed, votes) {
            (Ok(()), true) => tracing::info!(%node, target, "promoted a spare node to a voter"),
            (Ok(()), false) => tracing::info!(%node, target, "demoted a voter to a spare node"),
            (Err(error), _) => {
                tracing::warn!(%node, votes, %error, "failed to change a member's role; will retry");
            }
        }
        changed.is_ok()
    }

    async fn examine(&self, node: NodeId, status: &MemberStatus) -> Candidate {
        let offer = match node == self.peers.node {
            true => Some(self.offer()),
            false => match peer::call(&self.peers.member, node, &PeerRequest::Role, CALL_MAX).await
            {
                Ok(PeerResponse::Role(offer)) => Some(offer),
                _ => None,
            },
        };
        let is_silent = status.acknowledged.is_none_or(|age| age >= SILENT_AFTER);
        let condition = match &offer {
            Some(offer) if offer.is_healthy => Condition::Healthy,
            None if is_silent => Condition::Silent,
            _ => Condition::Unsteady,
        };
        let offer = offer.unwrap_or_default();
        let authorizer = self.authorizer.as_ref();
        let is_permitted = match authorizer.filter(|_| offer.may_vote && !status.voter) {
            Some(authorizer) => authorizer.admits(&offer.pass, true).await.is_ok(),
            None => true,
        };
        Candidate {
            node,
            is_voter: status.voter,
            condition,
            may_vote: offer.may_vote && is_permitted,
            domain: offer.failure_domain,
            priority: offer.priority,
        }
    }
}
