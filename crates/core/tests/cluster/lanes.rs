//! Independence of the lanes when one of them is stalled, and the limit on requests in flight.

use super::*;
use sqlrep_core::{FrameReceiver, FrameSender, Lane, Link, Role, TransportError};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;

/// Observes and controls one lane of all members.
pub(crate) struct Traffic {
    lane: Lane,
    /// The destination of each frame sent.
    sent: Mutex<Vec<NodeId>>,
    /// Frames to these nodes are held back.
    held: watch::Sender<Vec<NodeId>>,
    /// The highest number of frames without a response on any link.
    unanswered_max: AtomicUsize,
}

impl Traffic {
    pub(crate) fn sent_to(&self, id: u64) -> usize {
        let sent = self.sent.lock().unwrap();
        sent.iter().filter(|to| **to == node(id)).count()
    }

    pub(crate) fn hold(&self, nodes: &[u64]) {
        let nodes = nodes.iter().map(|id| node(*id)).collect();
        self.held.send_replace(nodes);
    }
}

struct Watched {
    transport: ChannelTransport,
    traffic: Arc<Traffic>,
}

struct WatchedSender {
    sender: Box<dyn FrameSender>,
    to: NodeId,
    traffic: Arc<Traffic>,
    unanswered: Arc<Mutex<usize>>,
}

struct WatchedReceiver {
    receiver: Box<dyn FrameReceiver>,
    unanswered: Arc<Mutex<usize>>,
}

#[async_trait]
impl FrameSender for WatchedSender {
    async fn send(&mut self, frame: Bytes) -> Result<(), TransportError> {
        let mut held = self.traffic.held.subscribe();
        let goes_on = |held: &Vec<NodeId>| !held.contains(&self.to);
        held.wait_for(goes_on).await.unwrap();
        {
            let mut unanswered = self.unanswered.lock().unwrap();
            *unanswered += 1;
            let most = &self.traffic.unanswered_max;
            most.fetch_max(*unanswered, Ordering::AcqRel);
        }
        self.traffic.sent.lock().unwrap().push(self.to);
        self.sender.send(frame).await
    }
}

#[async_trait]
impl FrameReceiver for WatchedReceiver {
    async fn receive(&mut self) -> Result<Option<Bytes>, TransportError> {
        let frame = self.receiver.receive().await;
        *self.unanswered.lock().unwrap() -= usize::from(matches!(frame, Ok(Some(_))));
        frame
    }
}

#[async_trait]
impl Transport for Watched {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        let link = self.transport.connect(node, peer, lane).await?;
        if lane != self.traffic.lane {
            return Ok(link);
        }
        let unanswered = Arc::new(Mutex::new(0));
        Ok(Link {
            sender: Box::new(WatchedSender {
                sender: link.sender,
                to: node.unwrap(),
                traffic: self.traffic.clone(),
                unanswered: unanswered.clone(),
            }),
            receiver: Box::new(WatchedReceiver {
                receiver: link.receiver,
                unanswered,
            }),
        })
    }
    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        self.transport.accept().await
    }
    fn close(&self) {
        self.transport.close();
    }
}

/// Returns a cluster of three members, its traffic on `lane`, the leader and the followers.
pub(crate) async fn three(
    lane: Lane,
    settings: Settings,
) -> (Cluster, Arc<Traffic>, u64, [u64; 2]) {
    let mut cluster = Cluster::unformed(0, Style::Statement, settings, 1).await;
    let traffic = Arc::new(Traffic {
        lane,
        sent: Mutex::default(),
        held: watch::channel(Vec::new()).0,
        unanswered_max: AtomicUsize::new(0),
    });
    for id in 1..=3 {
        let traffic = traffic.clone();
        let watched = |transport| Watched { transport, traffic };
        cluster.start_with_transport(id, watched).await;
    }
    cluster.bootstrap(3).await;
    cluster.leader().await.push("a").await.unwrap();
    cluster.agreed(1).await;
    let leader = cluster.leader().await.id.get();
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    (cluster, traffic, leader, others.try_into().unwrap())
}

/// Heartbeats have their own lane, so stalled entries do not trigger an election.
#[tokio::test(start_paused = true)]
async fn stalled_entries_cause_no_election() {
    let (cluster, entries, leader, others) = three(Lane::Append, Settings::default()).await;
    let term = cluster.node(leader).member.status().term;
    entries.hold(&[1, 2, 3]);
    let (stuck, ()) = tokio::join!(cluster.node(leader).push("b"), async {
        for _ in 0..200 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            for id in others {
                let status = cluster.node(id).member.status();
                assert!(status.contact.unwrap() < SECOND, "{status:?}");
                assert_eq!((status.term, status.leader), (term, Some(node(leader))));
            }
        }
    });
    assert_eq!(stuck.unwrap_err().retry(), Retry::Ambiguous);
    entries.hold(&[]);
    cluster.node(leader).push("c").await.unwrap();
    assert_eq!(cluster.agreed(3).await, ["a", "b", "c"]);
    assert_eq!(cluster.node(leader).member.status().term, term);
}

/// Votes also use the control lane, so a leader is elected while entries are stalled.
#[tokio::test(start_paused = true)]
async fn votes_do_not_wait_for_entries() {
    let (cluster, entries, leader, others) = three(Lane::Append, Settings::default()).await;
    entries.hold(&[1, 2, 3]);
    cluster.network.isolate(node(leader));
    let leads = |id: &u64| cluster.node(*id).member.status().role == Role::Leader;
    until("elected", || others.iter().any(leads)).await;
    entries.hold(&[]);
    cluster.network.heal();
    cluster.node(others[0]).send("b").await.unwrap();
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
}

/// The number of append requests in flight to a follower reaches the window size. It exceeds that
/// size only if the responses are late, and then has another limit.
#[tokio::test(start_paused = true)]
async fn replication_window_is_respected() {
    for (window, latency_ms, most) in [
        (1, 5, 1..=1),
        (2, 5, 2..=2),
        (5, 5, 5..=5),
        (2, 100, 3..=64),
    ] {
        let mut settings = Settings::default();
        settings.replication_window = window;
        settings.in_flight_entries_max = 100;
        settings.gather_requests_max = 1;
        let (cluster, entries, leader, _) = three(Lane::Append, settings).await;
        (cluster.network).set_latency(Duration::from_millis(latency_ms));
        let pushes = (0..100).map(|n| {
            let member = cluster.node(leader).member.clone();
            tokio::spawn(async move {
                // Stagger the writes, so that they are not sent in one request.
                tokio::time::sleep(Duration::from_millis(n)).await;
                let request = ListRequest::Push(n.to_string());
                member.write(request, Route::Here, 30 * SECOND).await
            })
        });
        for push in pushes.collect::<Vec<_>>() {
            push.await.unwrap().unwrap();
        }
        assert_eq!(cluster.agreed(101).await.len(), 101);
        let reached = entries.unanswered_max.load(Ordering::Acquire);
        assert!(
            most.contains(&reached),
            "{reached} with a window of {window}"
        );
    }
}

/// Freshness is measured from the last contact. Strict freshness is measured from when the node had
/// applied everything that the leader had committed.
#[tokio::test(start_paused = true)]
async fn lagging_follower_with_leader_contact_is_not_strictly_fresh() {
    let (cluster, entries, leader, [lagging, _]) = three(Lane::Append, Settings::default()).await;
    let fresh = async |freshness_strict| {
        let bound = ReadBound {
            freshness: Some(SECOND),
            freshness_strict,
            ..ReadBound::default()
        };
        let member = &cluster.node(lagging).member;
        member.permit(ReadLevel::None, bound).await.map(drop)
    };
    assert_eq!((fresh(false).await, fresh(true).await), (Ok(()), Ok(())));
    entries.hold(&[lagging]);
    cluster.node(leader).push("b").await.unwrap();
    tokio::time::sleep(3 * SECOND).await;
    assert_eq!(
        fresh(false).await,
        Ok(()),
        "the follower has leader contact"
    );
    assert_eq!(fresh(true).await, Err(ReadError::Stale));
    entries.hold(&[]);
    cluster.agreed(2).await;
    assert_eq!(fresh(true).await, Ok(()));
}
