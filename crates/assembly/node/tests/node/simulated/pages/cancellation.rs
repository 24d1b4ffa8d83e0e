//! A client that disappears, or a connection between nodes that is reset, at each step of a
//! transaction. The steps are found by sweeping over the time of the fault.

use super::faults::mount_all;
use super::*;
use crate::simulated::mode::test_in_mode;
use crate::simulated::sessions::query_integer;
use crate::simulated::world::{LIMIT, simulated, write};
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_core::{FrameReceiver, Lane, Link, NodeId, Peer, Transport, TransportError};
use sqlrep_node::Net;
use sqlrep_pages_wire::Request;
use std::cell::Cell;
use std::sync::Arc;
use tokio::time::{Instant, sleep, timeout};

const MS: Duration = Duration::from_millis(1);

/// What happens to a frame of the calls between nodes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// The connection is reset after this many further requests and responses.
    ResetAfter(u32),
    /// The next frame is handled after the one that follows it, as their tasks may be.
    Swap,
    /// Every frame with a part of a large commit takes 200 ms.
    SlowUpload,
}

thread_local! {
    static FAULT: Cell<Option<Fault>> = const { Cell::new(None) };
}

struct FaultyTransport(Arc<dyn Transport>);

struct FaultyReceiver {
    receiver: Box<dyn FrameReceiver>,
    overtaken: Option<Bytes>,
}

#[async_trait]
impl FrameReceiver for FaultyReceiver {
    async fn receive(&mut self) -> Result<Option<Bytes>, TransportError> {
        if let Some(frame) = self.overtaken.take() {
            return Ok(Some(frame));
        }
        let frame = self.receiver.receive().await?;
        match FAULT.take() {
            Some(Fault::ResetAfter(0)) => return Ok(None),
            Some(Fault::ResetAfter(more)) => FAULT.set(Some(Fault::ResetAfter(more - 1))),
            Some(Fault::Swap) => {
                self.overtaken = frame;
                return self.receiver.receive().await;
            }
            Some(Fault::SlowUpload) => {
                FAULT.set(Some(Fault::SlowUpload));
                if frame.as_ref().is_some_and(|frame| frame.len() > 1 << 20) {
                    sleep(200 * MS).await;
                }
            }
            None => {}
        }
        Ok(frame)
    }
}

fn with_faults(mut link: Link, lane: Lane) -> Link {
    if lane == Lane::Client {
        let (receiver, overtaken) = (link.receiver, None);
        link.receiver = Box::new(FaultyReceiver {
            receiver,
            overtaken,
        });
    }
    link
}

#[async_trait]
impl Transport for FaultyTransport {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        Ok(with_faults(self.0.connect(node, peer, lane).await?, lane))
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        let (from, lane, link) = self.0.accept().await?;
        Some((from, lane, with_faults(link, lane)))
    }

    fn close(&self) {
        self.0.close();
    }
}

async fn start_faulty(world: &mut World) -> (Vec<Node>, usize, usize) {
    world.configure = |_, options| {
        if let Net::Links(links) = &mut options.platform.as_mut().unwrap().network {
            *links = Arc::new(FaultyTransport(links.clone()));
        }
    };
    let started = start(world).await;
    world.network.set_latency(2 * MS);
    sleep(SECOND).await;
    started
}

async fn assert_writer_is_free(leader: &Node, case: impl Debug) {
    sleep(20 * MS).await;
    let began = Instant::now();
    write(leader, INCREMENT.to_owned()).await;
    assert!(began.elapsed() < SECOND / 4, "{case:?}");
}

/// Two other clients run transactions too, so the victim also waits in the line, in the leader's
/// queue and on a chain. Returns whether it has finished before it was cancelled.
async fn cancel_after(service: &PageService, time: Duration, aborts: bool) -> bool {
    let increment = async |client: &mut Client| {
        client.begin_chained().await?;
        sleep(2 * MS).await;
        let change = client.image.execute(INCREMENT).unwrap();
        client.commit(&change, new_key()).await
    };
    let other = async |delay| {
        sleep(delay).await;
        let result = increment(&mut connect_with(service, hello(1)).await.unwrap()).await;
        // The aborted task may have had to send this client's chain.
        assert!(aborts || result.is_ok(), "{result:?}");
    };
    let victim = async {
        sleep(MS).await;
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let task = tokio::spawn(service.serve(theirs));
        let mut client = Client::connect(ours, hello(2)).await.unwrap();
        let finished = timeout(time, increment(&mut client)).await;
        if aborts {
            task.abort();
        }
        finished.is_ok()
    };
    let all = async { tokio::join!(other(Duration::ZERO), victim, other(2 * MS)) };
    timeout(SECOND, all)
        .await
        .expect("a client waits for a hold without an owner")
        .1
}

/// A connection ends when its client closes it, or when its task is dropped, as after a panic.
fn no_hold_outlives_its_connection() {
    simulated(async || {
        let (nodes, leader, follower) = start_faulty(&mut World::new(240)).await;
        for (at, chains) in [
            (leader, false),
            (leader, true),
            (follower, false),
            (follower, true),
        ] {
            let service = mount(&nodes[at], |options| options.chains = chains);
            for aborts in [false, true] {
                let mut time = Duration::ZERO;
                while !Box::pin(cancel_after(&service, time, aborts)).await {
                    assert_writer_is_free(&nodes[leader], (at, chains, aborts, time)).await;
                    time += MS;
                }
                assert!(time > 5 * MS);
            }
        }
    });
}

fn a_release_that_is_early_or_lost_still_ends_the_hold() {
    simulated(async || {
        let (nodes, leader, follower) = start_faulty(&mut World::new(240)).await;
        for fault in [Fault::Swap, Fault::ResetAfter(2)] {
            let mut client = connect(&nodes[follower]).await;
            FAULT.set(Some(fault));
            let (base, offer) = (None, false);
            client
                .send(&Request::Reserve { base, offer })
                .await
                .unwrap();
            sleep(20 * MS).await;
            drop(client);
            assert_writer_is_free(&nodes[leader], fault).await;
            assert_eq!(FAULT.get(), None);
        }
    });
}

/// The commit takes two calls, and a rival would get the writer in any gap between two holds.
fn a_commit_keeps_its_turn_whichever_frame_is_lost() {
    simulated(async || {
        let (nodes, leader, follower) = start_faulty(&mut World::new(240)).await;
        let mut client = connect(&nodes[follower]).await;
        for frames in 0..4 {
            let sql = format!(
                "{INCREMENT}; UPDATE t SET x = printf('%.2500000c', '{frames}') WHERE id = 2"
            );
            let change = prepare(&mut client, &sql).await;
            FAULT.set(Some(Fault::ResetAfter(frames)));
            let rival = write(&nodes[leader], INCREMENT.to_owned());
            let (key, base) = (new_key(), client.state);
            if let ((), Err(error)) = tokio::join!(rival, client.commit(&change, key)) {
                assert_fails::<()>(Err(error), FailureKind::Unknown, "");
                assert!(client.settle(key, base).await.unwrap(), "{frames}");
            }
            assert_eq!(FAULT.get(), None);
            assert_writer_is_free(&nodes[leader], frames).await;
        }
        assert_eq!(query_integer(&nodes[leader], COUNTER).await, 10 + 4 * 3);
    });
}

/// The client's node never learns of the leader in between, so all its calls go to the same node.
fn an_upload_keeps_its_turn_if_its_leader_is_elected_again() {
    simulated(async || {
        let mut world = World::new(240);
        let (nodes, leader, follower) = start_faulty(&mut world).await;
        mount_all(&nodes);
        let [leader, local, third] = [leader, follower, (follower + 1) % 3].map(|at| &nodes[at]);
        let mut client = connect(local).await;
        let sql = format!("{INCREMENT}; UPDATE t SET x = printf('%.24000000c', 'x') WHERE id = 2");
        let change = prepare(&mut client, &sql).await;
        world.network.cut(local.id(), third.id());
        FAULT.set(Some(Fault::SlowUpload));
        let rival = async {
            for (from, to) in [(leader, third), (third, leader)] {
                from.admin().step_down(Some(to.id()), LIMIT).await.unwrap();
            }
            assert_eq!(query_integer(leader, COUNTER).await, 10);
            write(leader, INCREMENT.to_owned()).await;
        };
        let ((), committed) = tokio::join!(rival, client.commit(&change, new_key()));
        committed.unwrap();
        assert_eq!(query_integer(leader, COUNTER).await, 12);
    });
}

test_in_mode!(page, Page:
    no_hold_outlives_its_connection,
    a_release_that_is_early_or_lost_still_ends_the_hold,
    a_commit_keeps_its_turn_whichever_frame_is_lost,
    an_upload_keeps_its_turn_if_its_leader_is_elected_again,
);
