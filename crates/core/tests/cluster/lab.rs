//! A cluster whose members differ in their clocks, disks, releases, priorities and timeouts.

use super::*;
use sqlrep_core::{Lane, Link, Role, TransportError};
use sqlrep_env::{Clock, Moment, UnixMillis};
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Mutex;
use tokio::time::{Instant, sleep};

pub(crate) const MS: Duration = Duration::from_millis(1);

/// The properties of one member, which it keeps across restarts.
#[derive(Clone, Default)]
pub(crate) struct Traits {
    pub(crate) settings: Settings,
    /// Whether a connection across a partition is refused, as a proxy may do.
    pub(crate) sees_refusals: bool,
    /// The share of time that the clock loses, in percent.
    pub(crate) slow_percent: u32,
    /// Time that has passed without tokio's knowledge.
    pub(crate) suspended: Arc<Mutex<Duration>>,
    pub(crate) log: FaultyLog,
    /// The node that the application wants to lead.
    pub(crate) favorite: Option<NodeId>,
}

struct Favoring(NodeId);

#[async_trait]
impl PeerService for Favoring {
    async fn call(&self, _: NodeId, request: Bytes) -> Bytes {
        request
    }

    fn favorite(&self, _: Option<NodeId>, _: u64) -> Option<(NodeId, u64)> {
        Some((self.0, 0))
    }
}

struct LabClock(Arc<dyn Clock>, Traits, Instant);

impl Clock for LabClock {
    fn now(&self) -> Moment {
        self.0.now()
    }

    fn wall(&self) -> UnixMillis {
        self.0.wall()
    }

    fn continuous(&self) -> Option<Moment> {
        let running = self.2.elapsed() * (100 - self.1.slow_percent) / 100;
        Some(Moment(running + *self.1.suspended.lock().unwrap()))
    }
}

struct LabTransport {
    transport: ChannelTransport,
    sees_refusals: bool,
    traits: BTreeMap<u64, Traits>,
}

#[async_trait]
impl Transport for LabTransport {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        let mut link = self.transport.connect(node, peer, lane).await;
        if let (Err(TransportError::Unreachable { source, .. }), true) =
            (&mut link, self.sees_refusals)
        {
            *source = io::ErrorKind::ConnectionRefused.into();
        }
        link
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        self.transport.accept().await
    }

    fn leader_priority(&self, node: NodeId) -> i32 {
        self.traits[&node.get()].settings.leader_priority
    }

    fn close(&self) {
        self.transport.close();
    }
}

/// It dereferences to its [`Cluster`].
pub(crate) struct Lab {
    cluster: Cluster,
    pub(crate) traits: BTreeMap<u64, Traits>,
}

impl Deref for Lab {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Lab {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Lab {
    /// Starts `voters` voters, of which node 1 leads, followed by `learners` read replicas.
    pub(crate) async fn form(
        (voters, learners): (u64, u64),
        seed: u64,
        configure: impl Fn(u64, &mut Traits),
    ) -> Self {
        let ids = 1..=voters + learners;
        let mut lab = Self {
            cluster: Cluster::unformed(0, Style::Page, Settings::default(), seed).await,
            traits: ids.clone().map(|id| (id, Traits::default())).collect(),
        };
        (lab.traits.iter_mut()).for_each(|(id, traits)| configure(*id, traits));
        for id in ids.clone() {
            lab.boot(id).await;
        }
        lab.bootstrap(1).await;
        let leader = &lab.leader().await.member;
        for id in ids.skip(1) {
            let joined = leader.join(node(id), Cluster::peer(id), id <= voters, 10 * SECOND);
            joined.await.unwrap();
        }
        lab.node(1).push("first").await.unwrap();
        sleep(SECOND).await;
        assert_eq!(lab.leads(), Some(1));
        lab
    }

    /// Starts a member, which replays its whole log.
    pub(crate) async fn boot(&mut self, id: u64) {
        let (traits, log) = (self.traits[&id].clone(), MemoryLog::default());
        let mut parts = self.parts(id, Arc::new(List::new(self.style)), log.clone());
        parts.transport = Arc::new(LabTransport {
            transport: self.network.plug(node(id)),
            sees_refusals: traits.sees_refusals,
            traits: self.traits.clone(),
        });
        (parts.log, parts.settings) = (Arc::new(traits.log.clone()), traits.settings.clone());
        if let Some(favorite) = traits.favorite {
            parts.service = Arc::new(Favoring(favorite));
        }
        parts.env.clock = Arc::new(LabClock(parts.env.clock, traits, Instant::now()));
        self.start_parts(parts, log).await;
    }

    /// Ends a member's process, which closes its connections and its port.
    pub(crate) async fn kill(&mut self, id: u64) {
        self.take(id).member.abort();
        self.network.plug(node(id)).close();
        sleep(MS).await;
    }

    pub(crate) fn cut(&self, one: u64, other: u64) {
        self.network.cut(node(one), node(other));
    }

    /// Returns the leader of the highest term.
    pub(crate) fn leads(&self) -> Option<u64> {
        let all = self.nodes.iter().map(|node| node.member.status());
        let leaders = all.filter(|status| status.role == Role::Leader);
        Some(leaders.max_by_key(|status| status.term)?.node.get())
    }

    /// Writes a line on whichever node can commit it first.
    pub(crate) async fn write_anywhere(&self, line: &str) {
        let attempts = self.nodes.iter().map(|node| {
            Box::pin(async move {
                while node.push(line).await.is_err() {
                    sleep(MS).await;
                }
            })
        });
        timed(futures_util::future::select_all(attempts)).await;
    }
}

/// Returns the time that `work` takes, which must be less than a minute.
pub(crate) async fn timed(work: impl Future) -> Duration {
    let began = Instant::now();
    drop(tokio::time::timeout(60 * SECOND, work).await.unwrap());
    began.elapsed()
}
