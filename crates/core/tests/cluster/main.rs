//! Cluster tests that run all members in one process, on one thread, with a paused clock.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod administration;
mod authorization;
mod bootstrap;
mod checkpoint;
mod disk_full;
mod divergence;
mod failover;
mod faulty_log;
mod forward;
mod genesis;
mod host_names;
mod hung_disk;
mod idle;
mod incremental_snapshots;
mod key_expiry;
mod keys;
mod lab;
mod lanes;
mod latency;
mod leases;
mod list;
mod list_snapshot;
mod loads;
mod membership;
mod moved;
mod outdated;
mod pacing;
mod panics;
mod peer_calls;
mod priority;
mod proof;
mod proxy;
mod quarantine;
mod readiness;
mod reads;
mod reaping;
mod recording;
mod rejoin;
mod reserve;
mod scenarios;
mod slow_link;
mod snapshots;
mod standby;
mod stop;
mod votes;
mod writes;

use async_trait::async_trait;
use bytes::Bytes;
use faulty_log::FaultyLog;
use list::{List, ListRequest, Style};
use sqlrep_core::memory::{ChannelTransport, MemoryLog, MemoryNetwork, RuntimeTimer};
use sqlrep_core::{
    ClusterId, DirectoryId, Genesis, IdempotencyKey, KeyLimits, LogIndex, Member, MemberError,
    NodeId, Parts, Peer, PeerService, ReadBound, ReadError, ReadLevel, Retry, Route, Settings,
    Transport, WriteError, Written,
};
use sqlrep_env::Env;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) fn node(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// Returns whether to run every case of a test that loops over seeds or sizes, instead of a third.
fn runs_all_cases() -> bool {
    std::env::var_os("SQLREP_TEST_FULL").is_some()
}

/// Returns the seeds from 1 to `count` if `SQLREP_TEST_FULL` is set, and otherwise the first third.
pub(crate) fn seeds(count: u64) -> std::ops::RangeInclusive<u64> {
    match runs_all_cases() {
        true => 1..=count,
        false => 1..=count.div_ceil(3),
    }
}

/// Returns all `sizes` if `SQLREP_TEST_FULL` is set, and otherwise every third one. The last size
/// is always included.
pub(crate) fn sizes<T, const N: usize>(sizes: [T; N]) -> impl Iterator<Item = T> {
    let step = if runs_all_cases() { 1 } else { 3 };
    sizes.into_iter().rev().step_by(step)
}

/// Echoes each request with the caller and the receiver. A request that starts with "slow" takes
/// ten seconds.
struct EchoService(NodeId);

#[async_trait]
impl PeerService for EchoService {
    async fn call(&self, from: NodeId, request: Bytes) -> Bytes {
        let request = String::from_utf8_lossy(&request);
        assert!(request != "panic", "on purpose");
        if request.starts_with("slow") {
            tokio::time::sleep(10 * SECOND).await;
        }
        format!("{from} calls {}: {request}", self.0).into()
    }

    fn expires_keys_by_age(&self, settings: &[u8]) -> bool {
        settings != key_expiry::OFF
    }
}

/// A member with its state machine and log.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) machine: Arc<List>,
    pub(crate) log: MemoryLog,
    pub(crate) member: Member<List>,
}

pub(crate) struct Cluster {
    pub(crate) network: MemoryNetwork,
    pub(crate) settings: Settings,
    pub(crate) keys: KeyLimits,
    pub(crate) style: Style,
    pub(crate) seed: u64,
    /// The duration of each writer job. With `None`, jobs run inline, as on all other workers.
    pub(crate) writer_delay: Option<Duration>,
    pub(crate) nodes: Vec<Node>,
}

impl Cluster {
    /// Starts `size` members and forms a cluster of them.
    pub(crate) async fn form(size: u64, style: Style) -> Self {
        Self::form_with(size, style, Settings::default(), 1).await
    }

    pub(crate) async fn form_with(size: u64, style: Style, settings: Settings, seed: u64) -> Self {
        let cluster = Self::unformed(size, style, settings, seed).await;
        cluster.bootstrap(size).await;
        cluster
    }

    /// Starts `size` members without a cluster.
    pub(crate) async fn unformed(size: u64, style: Style, settings: Settings, seed: u64) -> Self {
        sqlrep_core::memory::exit_at_task_panics();
        let mut cluster = Self {
            network: MemoryNetwork::default(),
            settings,
            keys: KeyLimits::default(),
            style,
            seed,
            writer_delay: None,
            nodes: Vec::new(),
        };
        for id in 1..=size {
            cluster.start(id).await;
        }
        cluster
    }

    /// Forms a cluster of the first `size` members.
    pub(crate) async fn bootstrap(&self, size: u64) {
        let members = (1..=size).map(|id| (node(id), Self::peer(id))).collect();
        let members: BTreeMap<NodeId, Peer> = members;
        self.nodes[0].member.bootstrap(members).await.unwrap();
    }

    pub(crate) fn peer(id: u64) -> Peer {
        Peer {
            directory: DirectoryId(id),
            ..MemoryNetwork::peer(node(id))
        }
    }

    /// Starts a new, empty member.
    pub(crate) async fn start(&mut self, id: u64) -> &Node {
        let machine = Arc::new(List::new(self.style));
        self.start_on(id, machine, MemoryLog::default()).await
    }

    pub(crate) async fn start_on(&mut self, id: u64, machine: Arc<List>, log: MemoryLog) -> &Node {
        let parts = self.parts(id, machine, log.clone());
        self.start_parts(parts, log).await
    }

    /// Starts a member. `log` is the log that tests inspect.
    pub(crate) async fn start_parts(&mut self, parts: Parts<List>, log: MemoryLog) -> &Node {
        let (id, machine) = (parts.node, parts.machine.clone());
        let member = Member::start(parts).await.unwrap();
        self.nodes.push(Node {
            id,
            machine,
            log,
            member,
        });
        self.nodes.last().unwrap()
    }

    /// Starts a new, empty member whose transport is wrapped by `wrap`.
    pub(crate) async fn start_with_transport<T: Transport + 'static>(
        &mut self,
        id: u64,
        wrap: impl FnOnce(ChannelTransport) -> T,
    ) {
        let (machine, log) = (Arc::new(List::new(self.style)), MemoryLog::default());
        let mut parts = self.parts(id, machine, log.clone());
        // Attaching the node again replaces its previous endpoint.
        parts.transport = Arc::new(wrap(self.network.plug(node(id))));
        self.start_parts(parts, log).await;
    }

    fn parts(&self, id: u64, machine: Arc<List>, log: MemoryLog) -> Parts<List> {
        Parts {
            node: node(id),
            directory: DirectoryId(id),
            machine,
            log: Arc::new(log),
            transport: Arc::new(self.network.plug(node(id))),
            service: Arc::new(EchoService(node(id))),
            genesis: Some(Genesis {
                cluster: ClusterId(1000 + id),
                settings: format!("of {id}").into(),
            }),
            env: self.env(self.seed * 1_000_003 + id),
            keys: self.keys,
            settings: self.settings.clone(),
        }
    }

    fn env(&self, seed: u64) -> Env {
        match self.writer_delay {
            None => Env::inline(seed),
            Some(takes) => {
                Env::simulated(seed, RuntimeTimer::begin(), move |worker| match worker {
                    "writer" => takes,
                    _ => Duration::ZERO,
                })
            }
        }
    }

    /// Starts a member on `log`. The node's own `log` field is then an unused placeholder.
    pub(crate) async fn start_with_log(&mut self, id: u64, log: &FaultyLog) {
        let machine = Arc::new(List::new(self.style));
        let parts = Parts {
            log: Arc::new(log.clone()),
            ..self.parts(id, machine, MemoryLog::default())
        };
        self.start_parts(parts, MemoryLog::default()).await;
    }

    /// Starts a member without a genesis.
    pub(crate) async fn start_without_genesis(&self, id: u64) -> Member<List> {
        let machine = Arc::new(List::new(self.style));
        let parts = Parts {
            genesis: None,
            ..self.parts(id, machine, MemoryLog::default())
        };
        Member::start(parts).await.unwrap()
    }

    /// Starts a member whose genesis has the reserved cluster id 0.
    pub(crate) async fn start_zero(&self, id: u64) -> Result<Member<List>, MemberError> {
        let mut parts = self.parts(id, Arc::new(List::new(self.style)), MemoryLog::default());
        parts.genesis.as_mut().unwrap().cluster = ClusterId(0);
        Member::start(parts).await
    }

    /// Waits for a member that can confirm its leadership, and returns it.
    pub(crate) async fn leader(&self) -> &Node {
        for _ in 0..2000 {
            for node in &self.nodes {
                let bound = ReadBound {
                    wait_max: Some(Duration::from_millis(300)),
                    ..ReadBound::default()
                };
                let lease = node.member.permit(ReadLevel::Weak, bound).await;
                if lease.is_ok() {
                    return node;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("no leader after 20 s");
    }

    /// Waits until all members have the same lines, at least `lines` of them, and returns the
    /// lines.
    pub(crate) async fn agreed(&self, lines: usize) -> Vec<String> {
        for _ in 0..1000 {
            let shown: Vec<_> = self.nodes.iter().map(|node| node.machine.lines()).collect();
            if shown.iter().all(|s| *s == shown[0] && s.len() >= lines) {
                return shown[0].clone();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let shown: Vec<_> = self.nodes.iter().map(|node| node.machine.lines()).collect();
        panic!("no agreement after 10 s: {shown:?}");
    }
}

impl Node {
    pub(crate) async fn push(&self, line: &str) -> Result<Written<String>, WriteError> {
        let request = ListRequest::Push(line.to_owned());
        self.member.write(request, Route::Here, 5 * SECOND).await
    }

    /// Like `push`, but forwards the write to the leader.
    pub(crate) async fn send(&self, line: &str) -> Result<Written<String>, WriteError> {
        let request = ListRequest::Push(line.to_owned());
        self.member.write(request, Route::Forward, 5 * SECOND).await
    }

    pub(crate) async fn show(&self) -> Result<Written<String>, WriteError> {
        self.member
            .write(ListRequest::Show, Route::Here, 5 * SECOND)
            .await
    }
}

/// Waits, in simulated time, until a condition holds.
pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..6000 {
        if holds() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out after a minute waiting until: {what}");
}
