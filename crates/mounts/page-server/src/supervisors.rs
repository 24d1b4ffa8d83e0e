//! Serves the supervisors of singletons on this node's machine.

use super::leases::within_call;
use super::unavailable;
use sqlrep_core::{ReadLevel, WriteError};
use sqlrep_engine::peer::{self, PeerRequest, PeerResponse, Peers, SingletonCall, Tenure, Watcher};
use sqlrep_engine::requests::InitialDataGate;
use sqlrep_engine::settings::Instance;
use sqlrep_engine::storage::Storage;
use sqlrep_pages_wire::singleton::{
    Action, CALL_MAX, Incumbent, Reply, Request, Watch, check_name,
};
use sqlrep_pages_wire::{Failure, FailureKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The pause before a call is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct Supervisors {
    peers: Peers,
    storage: Storage,
    gate: Arc<InitialDataGate>,
}

fn rejected(why: impl Into<String>) -> Failure {
    Failure::new(FailureKind::Rejected, why)
}

fn reply(tenure: Tenure) -> Reply {
    match tenure {
        Tenure::Granted(generation) => Reply::Granted(generation),
        Tenure::Taken(node) => Reply::Taken(node),
        Tenure::Ended => Reply::Ended,
        Tenure::Occupied {
            generation,
            node,
            address,
        } => Reply::Standing {
            other: Some(Incumbent {
                generation,
                node,
                address,
            }),
            is_due: false,
        },
        Tenure::Vacant { is_due } => Reply::Standing {
            other: None,
            is_due,
        },
    }
}

impl Supervisors {
    pub(super) fn new(peers: Peers, storage: Storage, gate: Arc<InitialDataGate>) -> Self {
        Self {
            peers,
            storage,
            gate,
        }
    }

    pub async fn serve(&self, request: Request) -> Reply {
        match timeout(CALL_MAX, Box::pin(self.pass_on(request))).await {
            Ok(result) => result.unwrap_or_else(Reply::Failed),
            Err(_) => Reply::Failed(unavailable(
                "the node has no leader, or hasn't caught up with it",
            )),
        }
    }

    async fn pass_on(
        &self,
        Request {
            name,
            holder,
            action,
        }: Request,
    ) -> Result<Reply, Failure> {
        check_name(&name).map_err(rejected)?;
        let call = match action {
            Action::Release => return self.release(holder).await.map(reply),
            Action::Watch(watch) => return self.watch(name, holder, watch).await.map(reply),
            Action::Locate => return self.locate().await.map(Reply::Located),
            Action::Renew(generation) => SingletonCall::Renew { generation },
            Action::Acquire(lease_ms) => {
                let instance = Instance {
                    generation: self.storage.env().entropy.next(),
                    holder,
                    node: self.peers.node.name().to_string(),
                    lease_ms,
                };
                SingletonCall::Acquire { name, instance }
            }
        };
        self.catch_up().await?;
        let tenure = self.call(call).await?;
        if matches!((action, &tenure), (Action::Acquire(_), Tenure::Granted(_))) {
            // Local reads must include the predecessor's last commit.
            self.catch_up().await?;
        }
        Ok(reply(tenure))
    }

    /// Outlasts a change of the leader, because a lost release costs the successor a whole lease.
    async fn release(&self, holder: u64) -> Result<Tenure, Failure> {
        self.insist(|| SingletonCall::Release { holder }).await
    }

    /// Keeps the running instances from undoing a manual transfer of the leadership. It follows the
    /// transfer, because the former leader may have been unable to commit.
    pub async fn overrule(&self, wait_max: Duration) {
        if self.storage.settings.get().singletons.is_empty() {
            return;
        }
        let error = match timeout(wait_max, self.insist(|| SingletonCall::Overrule)).await {
            Ok(Ok(_)) => return,
            Ok(Err(it)) => it.message,
            Err(late) => late.to_string(),
        };
        tracing::warn!(
            %error,
            "failed to record the transfer; the leadership may return to a singleton's node"
        );
    }

    async fn insist(&self, call: impl Fn() -> SingletonCall) -> Result<Tenure, Failure> {
        loop {
            match self.call(call()).await {
                Err(it) if it.kind == FailureKind::Unavailable => sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    async fn watch(&self, name: String, holder: u64, watch: Watch) -> Result<Tenure, Failure> {
        let received = Instant::now();
        // Only a supervisor that could take over may stand in line.
        if watch.age_ms.is_some() {
            self.catch_up().await?;
        }
        // The wait for an election must not make the supervisor look younger.
        let waited = u64::try_from(received.elapsed().as_millis()).unwrap_or(u64::MAX);
        let call = SingletonCall::Watch {
            watcher: Watcher {
                name,
                holder,
                node: self.peers.node.name().to_string(),
                address: watch.address,
                age_ms: watch.age_ms.map(|age| age.saturating_add(waited)),
            },
            waits: watch.waits,
            seen: watch.seen,
            has_seen_address: watch.has_seen_address,
        };
        self.call(call).await
    }

    async fn locate(&self) -> Result<String, Failure> {
        self.catch_up().await?;
        let cluster = self.peers.member.membership().borrow().clone();
        let own = cluster.members.get(&self.peers.node);
        let own = own.ok_or_else(|| unavailable("the node isn't a member of its cluster"))?;
        Ok(own.peer.raft.clone())
    }

    async fn catch_up(&self) -> Result<(), Failure> {
        self.gate.admit(CALL_MAX).await.map_err(unavailable)?;
        let permit = self
            .peers
            .member
            .permit(ReadLevel::Linearizable, within_call());
        permit.await.map(drop).map_err(unavailable)
    }

    async fn call(&self, call: SingletonCall) -> Result<Tenure, Failure> {
        let (member, request) = (&self.peers.member, PeerRequest::Singleton(call));
        let leader = member.leader(CALL_MAX).await.map_err(unavailable)?;
        match peer::call_leader(member, leader, &request, CALL_MAX)
            .await
            .map_err(unavailable)?
        {
            PeerResponse::Singleton(Err(WriteError::Unsupported { what })) => Err(rejected(what)),
            PeerResponse::Singleton(result) => result.map_err(unavailable),
            _ => Err(rejected("the leader sent an unexpected response")),
        }
    }
}
