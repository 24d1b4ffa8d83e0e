//! Rule 42: a response proves leadership only as of the time when its own request was sent.

use super::lab::{Lab, MS};
use super::*;
use futures_util::future::join_all;
use sqlrep_core::{FrameReceiver, FrameSender, Lane, Link, TransportError};
use std::collections::BTreeSet;
use tokio::sync::watch;
use tokio::time::sleep;

/// The traffic of node 1 that can be held back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Traffic {
    AcknowledgementsOf(u64),
    Other,
}

#[derive(Clone)]
struct Valve(watch::Receiver<BTreeSet<Traffic>>, Traffic);

impl Valve {
    async fn wait_until_open(&mut self) {
        let traffic = self.1;
        // The end of the test opens all valves.
        drop(self.0.wait_for(|held| !held.contains(&traffic)).await);
    }
}

struct Stalling<T>(T, Valve);

#[async_trait]
impl FrameSender for Stalling<Box<dyn FrameSender>> {
    async fn send(&mut self, frame: Bytes) -> Result<(), TransportError> {
        self.1.wait_until_open().await;
        self.0.send(frame).await
    }
}

#[async_trait]
impl FrameReceiver for Stalling<Box<dyn FrameReceiver>> {
    async fn receive(&mut self) -> Result<Option<Bytes>, TransportError> {
        let frame = self.0.receive().await;
        self.1.wait_until_open().await;
        frame
    }
}

impl Stalling<ChannelTransport> {
    fn wrap(&self, link: Link, incoming: Traffic) -> Link {
        Link {
            sender: Box::new(Stalling(link.sender, self.1.clone())),
            receiver: Box::new(Stalling(link.receiver, Valve(self.1.0.clone(), incoming))),
        }
    }
}

#[async_trait]
impl Transport for Stalling<ChannelTransport> {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        let incoming = match (lane, node) {
            (Lane::Append, Some(node)) => Traffic::AcknowledgementsOf(node.get()),
            _ => Traffic::Other,
        };
        Ok(self.wrap(self.0.connect(node, peer, lane).await?, incoming))
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        let (from, lane, link) = self.0.accept().await?;
        Some((from, lane, self.wrap(link, Traffic::Other)))
    }

    fn close(&self) {
        self.0.close();
    }
}

/// Returns the levels at which `member` serves a read that must be up to date.
async fn levels_served(member: &Member<List>) -> Vec<ReadLevel> {
    let bound = ReadBound {
        wait_max: Some(200 * MS),
        freshness: Some(200 * MS),
        ..ReadBound::default()
    };
    let read = async |level| member.permit(level, bound).await.ok().map(|_| level);
    let levels = [ReadLevel::Linearizable, ReadLevel::Weak, ReadLevel::None];
    join_all(levels.map(read))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// The first acknowledgements commit the entry, so the leader queues a notice for the other
/// followers. Their acknowledgements of the entry must not count as responses to that notice.
#[tokio::test(start_paused = true)]
async fn late_acknowledgements_confirm_no_read_of_a_deposed_leader() {
    for size in [3, 5] {
        let mut cluster = Cluster::unformed(0, Style::Page, Settings::fast(), 1).await;
        let (held, valve) = watch::channel(BTreeSet::new());
        let wrap = |transport| Stalling(transport, Valve(valve, Traffic::Other));
        cluster.start_with_transport(1, wrap).await;
        for id in 2..=size {
            cluster.start(id).await;
        }
        cluster.bootstrap(size).await;
        let old = cluster.leader().await;
        assert_eq!(old.id, node(1));
        old.push("first").await.unwrap();
        sleep(10 * MS).await;
        assert_eq!(levels_served(&old.member).await.len(), 3);

        held.send_modify(|held| held.extend((2..=size).map(Traffic::AcknowledgementsOf)));
        let depose = async {
            sleep(10 * MS).await;
            held.send_if_modified(|held| held.insert(Traffic::Other));
            let push = || join_all(cluster.nodes[1..].iter().map(|node| node.push("newer")));
            while !push().await.iter().any(Result::is_ok) {
                sleep(MS).await;
            }
            let release = async {
                for id in 2..=size {
                    sleep(10 * MS).await;
                    held.send_if_modified(|held| held.remove(&Traffic::AcknowledgementsOf(id)));
                }
                sleep(10 * MS).await;
                levels_served(&old.member).await
            };
            tokio::join!(levels_served(&old.member), release)
        };
        let (written, served) = tokio::join!(old.push("in flight"), depose);
        written.expect("the late acknowledgements commit the entry");
        assert_eq!(served, (vec![], vec![]), "{size} nodes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspend_ends_the_lease_of_the_leader() {
    let lab = Lab::form((3, 0), 1, |_, _| ()).await;
    let leader = &lab.node(1).member;
    let before = leader.permit(ReadLevel::Weak, ReadBound::default()).await;
    lab.network.isolate(node(1));
    *lab.traits[&1].suspended.lock().unwrap() += 60 * SECOND;
    let before = before.unwrap();
    let (served, finished) = tokio::join!(levels_served(leader), leader.recheck(&before));
    assert_eq!(served, []);
    assert!(finished.is_err());
}
