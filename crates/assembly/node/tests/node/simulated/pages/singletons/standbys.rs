//! The watches of supervisors, and the order in which they take over.

use super::*;
use sqlrep_pages_wire::singleton::Watch;
use tokio::task::JoinHandle;

const MOMENT: Duration = Duration::from_millis(100);

/// A supervisor that watches until it has the lease.
struct Standby(Machine, JoinHandle<()>);

impl Standby {
    /// Starts a supervisor that is already `age` seconds old.
    fn on(node: &Node, age: u32) -> Self {
        let (machine, since) = (Machine::on(node), Instant::now());
        let copy = Machine(machine.0.clone(), machine.1);
        let stand_by = async move {
            let mut watch = waiting(None);
            loop {
                watch.age_ms = (age * SECOND + since.elapsed()).as_millis().try_into().ok();
                let Ok(Reply::Standing { other, is_due }) =
                    machine.call(Action::Watch(watch)).await
                else {
                    sleep(MOMENT).await;
                    continue;
                };
                watch.has_seen_address = other.as_ref().is_some_and(|it| it.address.is_some());
                watch.seen = other.map(|it| it.generation);
                if is_due && matches!(machine.call(ACQUIRE).await, Ok(Reply::Granted(_))) {
                    return;
                }
            }
        };
        Self(copy, tokio::spawn(stand_by))
    }

    async fn takes_over_within(&mut self, time: Duration) {
        timeout(time, &mut self.1).await.unwrap().unwrap();
    }

    async fn stop(self) {
        self.1.abort();
        self.0.call(Action::Release).await.unwrap();
    }
}

fn waiting(seen: Option<u64>) -> Watch {
    Watch {
        waits: true,
        seen,
        ..Watch::default()
    }
}

async fn listed(node: &Node) -> Vec<String> {
    let status = node.admin().monitor().unwrap().leader_status().await;
    status.unwrap().singletons["web"].standbys.clone().unwrap()
}

fn the_newest_standby_takes_over_unless_it_is_stopped_or_dead() {
    simulated(async || {
        let nodes = World::new(20).ready().await;
        let active = Machine::on(&nodes[0]);
        active.acquire().await;
        let [_oldest, mut newest, mut older, stopped] =
            [(0, 90), (1, 30), (2, 60), (0, 0)].map(|(at, age)| Standby::on(&nodes[at], age));
        sleep(7 * SECOND).await;
        for node in &nodes {
            assert_eq!(listed(node).await, ["1", "2", "3", "1"]);
        }
        stopped.stop().await;
        active.call(Action::Release).await.unwrap();
        newest.takes_over_within(MOMENT).await;
        assert_eq!(listed(&nodes[0]).await, ["3", "1"]);

        // Its watch is still waiting at the leader when the name becomes free.
        let dead = Standby::on(&nodes[1], 0);
        sleep(MOMENT).await;
        dead.1.abort();
        newest.stop().await;
        older.takes_over_within(SECOND + MOMENT).await;
        sleep(5 * SECOND).await;
        assert_eq!(listed(&nodes[0]).await, ["1"]);
    });
}

fn a_leader_waits_for_the_standbys_that_it_has_yet_to_hear_of() {
    simulated(async || {
        let nodes = World::new(21).ready().await;
        let _older = Standby::on(&nodes[0], 60);
        sleep(3 * MOMENT).await;
        let mut newer = Standby::on(&nodes[1], 30);
        newer.takes_over_within(SECOND).await;
    });
}

fn the_newest_standby_succeeds_a_lost_leader_within_15_seconds() {
    simulated(async || {
        let mut world = World::new(22);
        let (nodes, leader, _) = start(&mut world).await;
        Machine::on(&nodes[leader]).acquire().await;
        let [_lost, mut newer, _older] =
            [(0, 0), (1, 30), (2, 60)].map(|(at, age)| Standby::on(&nodes[(leader + at) % 3], age));
        sleep(SECOND).await;
        world.network.isolate(nodes[leader].id());
        newer.takes_over_within(15 * SECOND).await;
    });
}

fn a_watch_waits_for_the_address_from_each_leader_and_for_the_end() {
    simulated(async || {
        let (mut nodes, leader, follower) = start(&mut World::new(23)).await;
        let [active, observer] = [(); 2].map(|()| Machine::on(&nodes[follower]));
        let located =
            Reply::Located(sqlrep_core::memory::MemoryNetwork::peer(nodes[follower].id()).raft);
        assert_eq!(active.call(Action::Locate).await.unwrap(), located);
        let (address, mut watch) = (
            "10.0.0.1:80".parse().ok(),
            waiting(Some(active.acquire().await)),
        );
        let advertise = Action::Watch(Watch {
            address,
            ..Watch::default()
        });
        let news_after = async |watch, action| {
            let mut news = Box::pin(observer.call(Action::Watch(watch)));
            timeout(SECOND, &mut news).await.unwrap_err();
            active.call(action).await.unwrap();
            match timeout(MOMENT, news).await.unwrap().unwrap() {
                Reply::Standing {
                    other,
                    is_due: false,
                } => other.map(|it| it.address),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(news_after(watch, advertise).await, Some(address));

        // Neither a local watch nor a remote one delays the leader's stop.
        let _waiting = [leader, follower].map(|at| Standby::on(&nodes[at], 0));
        sleep(MOMENT).await;
        timeout(SECOND, Box::pin(nodes.remove(leader).stop()))
            .await
            .unwrap();
        sleep(SECOND).await;
        assert_eq!(news_after(watch, advertise).await, Some(address));
        watch.has_seen_address = true;
        assert_eq!(news_after(watch, Action::Release).await, None);
    });
}

test_in_mode!(page, Page:
    the_newest_standby_takes_over_unless_it_is_stopped_or_dead,
    a_leader_waits_for_the_standbys_that_it_has_yet_to_hear_of,
    the_newest_standby_succeeds_a_lost_leader_within_15_seconds,
    a_watch_waits_for_the_address_from_each_leader_and_for_the_end,
);
