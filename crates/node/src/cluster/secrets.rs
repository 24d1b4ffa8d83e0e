//! Compares the users files and the backup keys of the voters.
//!
//! The leader reports the differences. A node that has neither sends no request, so its followers
//! report such a leader. Read replicas may differ on purpose.

use crate::peer::{self, MonitorCall, MonitorResponse, PeerRequest, PeerResponse, Peers};
use crate::{JoinAuthorizer, NodeOptions};
use futures_util::future::join_all;
use sqlrep_core::NodeId;
use sqlrep_env::Lock;
use sqlrep_service::monitor::{Problem, ProblemKind};
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// Interval between comparisons, which is also the timeout of a request.
const INTERVAL: Duration = Duration::from_secs(3);

const NEITHER: [Option<u64>; 2] = [None; 2];

/// What a difference of each fingerprint means.
const MEANINGS: [(ProblemKind, &str); 2] = [
    (
        ProblemKind::UsersDiffer,
        "users files; copy one --auth file to all voters, or use sqlrep users",
    ),
    (
        ProblemKind::BackupKeysDiffer,
        "backup keys; restart all voters with the same --backup-key",
    ),
];

pub(crate) struct Secrets {
    door: Option<Arc<dyn JoinAuthorizer>>,
    backup_key: Option<u64>,
    problems: Lock<Vec<Problem>>,
}

impl Secrets {
    pub(crate) fn new(options: &NodeOptions) -> Self {
        Self {
            door: options.door.clone(),
            backup_key: options
                .backup
                .as_ref()
                .and_then(|it| it.store.key_fingerprint()),
            problems: Lock::default(),
        }
    }

    pub(crate) fn fingerprints(&self) -> [Option<u64>; 2] {
        // Any audience will do, because the hash of a proof proves nothing.
        let proof = self
            .door
            .as_ref()
            .zip(NodeId::new(1))
            .map(|(door, to)| door.prove(to));
        [
            proof.filter(|it| !it.is_empty()).map(|it| xxh3_64(&it)),
            self.backup_key,
        ]
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.problems.lock().clone()
    }

    pub(crate) async fn compare(self: Arc<Self>, peers: Peers) {
        while self.fingerprints() != NEITHER {
            tokio::time::sleep(INTERVAL).await;
            let status = peers.member.status();
            let leads = status.leader == Some(peers.node);
            let votes = |node: &NodeId| status.members.get(node).is_some_and(|it| it.voter);
            let mut others = Vec::from_iter(status.members.keys().copied());
            others.retain(|node| *node != peers.node && votes(node) && votes(&peers.node));
            others.retain(|node| {
                (leads || status.leader == Some(*node)) && peers.supports_users(*node)
            });
            let found = join_all(
                others
                    .into_iter()
                    .map(|node| self.differences(&peers, node, leads)),
            )
            .await;
            *self.problems.lock() = found.concat();
        }
    }

    async fn differences(&self, peers: &Peers, node: NodeId, leads: bool) -> Vec<Problem> {
        let request = PeerRequest::Monitor(MonitorCall::Fingerprints);
        let theirs = match peer::call(&peers.member, node, &request, INTERVAL).await {
            Ok(PeerResponse::Monitor(MonitorResponse::Fingerprints(it)))
                if leads || it == NEITHER =>
            {
                it
            }
            // An unreachable member is a problem of its own.
            _ => return Vec::new(),
        };
        let all = self.fingerprints().into_iter().zip(theirs).zip(MEANINGS);
        all.filter(|((own, theirs), _)| own != theirs)
            .map(|(_, (kind, what))| {
                kind.with(format!(
                    "the nodes {} and {node} have different {what}",
                    peers.node
                ))
            })
            .collect()
    }
}
