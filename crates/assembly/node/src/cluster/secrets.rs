//! Compares the users files and the backup keys of the voters.
//!
//! The leader reports the differences. A node that has neither sends no request, so its followers
//! report such a leader. Read replicas may differ on purpose.
//!
//! A reloaded backup key begins to encrypt only when the other voters have it, so that any of them
//! can continue the backup. Each node decides that for itself.

use crate::{JoinAuthorizer, NodeOptions};
use futures_util::future::join_all;
use sqlrep_backup::Store;
use sqlrep_backup::rotation::Keyring;
use sqlrep_core::NodeId;
use sqlrep_engine::lazy_worker::LazyWorker;
use sqlrep_engine::peer::{self, MonitorCall, MonitorResponse, PeerRequest, PeerResponse, Peers};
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
        "backup keys; give all voters the same --backup-key file",
    ),
];

pub(crate) struct Secrets {
    join_authorizer: Option<Arc<dyn JoinAuthorizer>>,
    backup: Option<Arc<dyn Store>>,
    problems: Lock<Vec<Problem>>,
}

impl Secrets {
    pub(crate) fn new(options: &NodeOptions) -> Self {
        let secrets = Self {
            join_authorizer: options.join_authorizer.clone(),
            backup: options.backup.as_ref().map(|it| it.store.clone()),
            problems: Lock::default(),
        };
        // A node that starts knows no earlier key to stay with.
        if let Some(keyring) = secrets.keyring() {
            keyring.approve(&keyring.state());
        }
        secrets
    }

    fn keyring(&self) -> Option<&dyn Keyring> {
        self.backup.as_ref()?.keyring()
    }

    pub(crate) fn fingerprints(&self) -> [Option<u64>; 2] {
        // Any audience will do, because the hash of a proof proves nothing.
        let proof = self
            .join_authorizer
            .as_ref()
            .zip(NodeId::new(1))
            .map(|(join_authorizer, to)| join_authorizer.prove(to));
        [
            proof.filter(|it| !it.is_empty()).map(|it| xxh3_64(&it)),
            self.keyring().map(|it| it.state().fingerprint),
        ]
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let mut all = self.problems.lock().clone();
        let reload = self.keyring().and_then(Keyring::reload_failure);
        all.extend(reload.map(|failure| ProblemKind::ReloadFailing.with(failure)));
        all
    }

    /// `inspector` checks the files, because this task runs on Raft's thread.
    pub(crate) async fn compare(self: Arc<Self>, peers: Peers, inspector: Arc<LazyWorker>) {
        while self.join_authorizer.is_some() || self.keyring().is_some() {
            tokio::time::sleep(INTERVAL).await;
            let secrets = self.clone();
            let own = match inspector.submit(move || secrets.fingerprints()).await {
                None => continue,
                Some(NEITHER) => return,
                Some(own) => own,
            };
            let status = peers.member.status();
            let leads = status.leader == Some(peers.node);
            let votes = |node: &NodeId| status.members.get(node).is_some_and(|it| it.voter);
            let mut others = Vec::from_iter(status.members.keys().copied());
            others.retain(|node| *node != peers.node && votes(node) && votes(&peers.node));
            self.approve_key(&peers, &others).await;
            others.retain(|node| leads || status.leader == Some(*node));
            let found = join_all(
                others
                    .into_iter()
                    .map(|node| differences(own, &peers, node, leads)),
            )
            .await;
            *self.problems.lock() = found.concat();
        }
    }

    /// Lets a waiting key encrypt if a majority has it and no voter is known to lack it. A voter
    /// that is down must not keep a leaked key in use.
    async fn approve_key(&self, peers: &Peers, others: &[NodeId]) {
        let keys = self.keyring().map(|it| (it, it.state()));
        let Some((keyring, state)) = keys.filter(|(_, state)| state.is_waiting()) else {
            return;
        };
        let requests = others.iter().map(|node| request_fingerprints(peers, *node));
        let responses = join_all(requests).await;
        let theirs = Vec::from_iter(responses.into_iter().flatten().map(|[_, key]| key));
        if 2 * theirs.len() >= others.len()
            && theirs.iter().all(|it| *it == Some(state.fingerprint))
        {
            keyring.approve(&state);
            tracing::info!(
                key = keyring.state().encrypting,
                "encrypting backups with a new key"
            );
        }
    }
}

async fn differences(
    own: [Option<u64>; 2],
    peers: &Peers,
    node: NodeId,
    leads: bool,
) -> Vec<Problem> {
    let theirs = match request_fingerprints(peers, node).await {
        Some(it) if leads || it == NEITHER => it,
        // An unreachable member is a problem of its own.
        _ => return Vec::new(),
    };
    let all = own.into_iter().zip(theirs).zip(MEANINGS);
    all.filter(|((own, theirs), _)| own != theirs)
        .map(|(_, (kind, what))| {
            kind.with(format!(
                "the nodes {} and {node} have different {what}",
                peers.node
            ))
        })
        .collect()
}

async fn request_fingerprints(peers: &Peers, node: NodeId) -> Option<[Option<u64>; 2]> {
    let request = PeerRequest::Monitor(MonitorCall::Fingerprints);
    match peer::call(&peers.member, node, &request, INTERVAL).await {
        Ok(PeerResponse::Monitor(MonitorResponse::Fingerprints(it))) => Some(it),
        _ => None,
    }
}
