//! Rule 50: the leases and generations of programs that run as one instance.

mod placement;
mod standbys;

use super::*;
use crate::changes::history;
use crate::simulated::mode::test_in_mode;
use crate::simulated::world::simulated;
use crate::simulated::{databases, sessions};
use sqlrep_disk::Loss;
use sqlrep_page_client::supervise;
use sqlrep_pages_wire::Level;
use sqlrep_pages_wire::opening::Opening;
use sqlrep_pages_wire::singleton::{Action, Reply, Request};
use sqlrep_sql::Begin;
use std::cell::Cell;
use tokio::time::{Instant, sleep, timeout};

const LEASE: Duration = Duration::from_secs(10);
const ACQUIRE: Action = Action::Acquire(10_000);

fn stream(service: &PageService) -> DuplexStream {
    let (ours, theirs) = tokio::io::duplex(1 << 16);
    tokio::spawn(service.serve(theirs));
    ours
}

/// A supervisor, and its program.
struct Machine(PageService, u64);

impl Machine {
    fn on(node: &Node) -> Self {
        Self(mount(node, |_| {}), new_key().try_into().unwrap())
    }

    async fn call(&self, action: Action) -> Result<Reply, ClientError> {
        let (name, holder) = ("web".to_owned(), self.1);
        supervise(
            stream(&self.0),
            Request {
                name,
                holder,
                action,
            },
        )
        .await
    }

    async fn acquire(&self) -> u64 {
        for _ in 0..200 {
            if let Ok(Reply::Granted(generation)) = self.call(ACQUIRE).await {
                return generation;
            }
            sleep(SECOND / 4).await;
        }
        panic!("the lease was never granted");
    }

    async fn program(&self, generation: u64) -> Client {
        let greeting = Opening::Hello(hello(77), Some(generation));
        Client::open(stream(&self.0), &greeting).await.unwrap()
    }
}

fn a_frozen_instance_commits_nothing_after_its_successor_has_started() {
    for is_on_leader in [true, false] {
        simulated(async || {
            let mut world = World::new(1);
            let (nodes, leader, follower) = start(&mut world).await;
            let first = Machine::on(&nodes[if is_on_leader { leader } else { follower }]);
            let (second, begun) = (Machine::on(&nodes[3 - leader - follower]), Instant::now());
            let former = first.acquire().await;
            let mut frozen = first.program(former).await;
            execute(&mut frozen, INCREMENT).await;
            let change = prepare(&mut frozen, INCREMENT).await;

            let mut successor = second.program(second.acquire().await).await;
            assert!((LEASE..LEASE + 2 * SECOND).contains(&begun.elapsed()));
            let late = frozen.commit(&change, new_key()).await;
            assert_fails(late, FailureKind::Rejected, "active instance");
            assert_eq!(
                first.call(Action::Renew(former)).await.unwrap(),
                Reply::Ended
            );
            first.call(Action::Release).await.unwrap();
            execute(&mut successor, INCREMENT).await;
            assert_eq!(counter(&successor), 11);
        });
    }
}

fn a_former_instance_neither_commits_in_a_chain_nor_harms_it() {
    simulated(async || {
        let (nodes, _, follower) = start(&mut World::new(9)).await;
        let machine = Machine(mount(&nodes[follower], |_| {}), 1);
        let former = machine.acquire().await;
        machine.call(Action::Release).await.unwrap();
        let (current, mut line) = (machine.acquire().await, Vec::new());
        for generation in [current, former, current, current] {
            line.push(machine.program(generation).await);
        }
        chains::line_up(&mut line).await;
        for (at, program) in line.iter_mut().enumerate() {
            assert!(at == 0 || chains::follow(program).await.is_some() == (at != 2));
            chains::submit(program, INCREMENT).await;
        }
        assert_fails(
            line.remove(1).receive().await,
            FailureKind::Rejected,
            "active instance",
        );
        for program in &mut line {
            chains::committed(program).await;
        }
        assert_eq!(counter(&line[2]), 12);
    });
}

fn a_successor_reads_every_commit_that_races_with_its_start() {
    simulated(async || {
        let mut world = World::new(2);
        let (nodes, leader, _) = start(&mut world).await;
        world.network.set_latency(Duration::from_millis(2));
        // The leader's response reaches this node before it has applied the leader's entries.
        world.cost = |_| Duration::from_millis(20);
        let slow = world.add_node().await;
        sleep(10 * SECOND).await;
        let (first, second) = (Machine::on(&nodes[leader]), Machine::on(&slow));
        let (mut reader, mut expected) = (connect(&slow).await, 10);
        for delay_ms in 0..30 {
            let Ok(Reply::Granted(former)) = first.call(Action::Acquire(0)).await else {
                panic!("a released lease is free at once");
            };
            let mut program = first.program(former).await;
            let change = prepare(&mut program, INCREMENT).await;
            let commit = async {
                sleep(Duration::from_millis(delay_ms * delay_ms * 2)).await;
                program.commit(&change, new_key()).await.is_ok()
            };
            let succeed = async {
                second.acquire().await;
                let index = reader.begin(Level::Local).await.unwrap().state.index;
                assert_eq!(index, nodes[leader].admin().applied_index().unwrap().0);
                counter(&reader)
            };
            let (is_committed, seen) = tokio::join!(commit, succeed);
            expected += i64::from(is_committed);
            assert_eq!(seen, expected);
            second.call(Action::Release).await.unwrap();
        }
        assert!((11..40).contains(&expected), "both orders must occur");
    });
}

fn renewals_write_nothing_and_outlast_changes_of_the_leader() {
    simulated(async || {
        let mut world = World::new(3);
        let (nodes, _, follower) = start(&mut world).await;
        let [active, standby] = [(); 2].map(|()| Machine::on(&nodes[follower]));
        let generation = active.acquire().await;
        let taken = Reply::Taken(nodes[follower].id().name().to_string());
        // With three nodes, one becomes the leader again long after its last renewal.
        for _ in 0..4 {
            let old = &nodes[leader(&nodes)];
            let before = old.status().log.last;
            for _ in 0..15 {
                assert_eq!(standby.call(ACQUIRE).await.unwrap(), taken);
                let renewed = active.call(Action::Renew(generation)).await;
                assert_eq!(renewed.unwrap(), Reply::Granted(generation));
                sleep(SECOND).await;
            }
            assert_eq!(old.status().log.last, before);
            world.network.isolate(old.id());
            sleep(3 * SECOND).await;
            world.network.heal();
            sleep(2 * SECOND).await;
        }
        execute(&mut active.program(generation).await, INCREMENT).await;
    });
}

fn a_leader_that_is_cut_off_loses_its_instance_within_15_seconds() {
    simulated(async || {
        let mut world = World::new(4);
        let (nodes, leader, follower) = start(&mut world).await;
        let (first, second) = (Machine::on(&nodes[leader]), Machine::on(&nodes[follower]));
        let generation = first.acquire().await;
        world.network.isolate(nodes[leader].id());
        let lost = Instant::now();
        let (renewed, _) = tokio::join!(first.call(Action::Renew(generation)), second.acquire());
        assert_fails(renewed, FailureKind::Unavailable, "");
        assert!(
            (LEASE..15 * SECOND).contains(&lost.elapsed()),
            "{:?}",
            lost.elapsed()
        );
    });
}

fn a_singleton_needs_a_writable_mount() {
    simulated(async || {
        let mut world = World::new(5);
        let (nodes, _, follower) = start(&mut world).await;
        let read_only = Machine(mount(&nodes[follower], |it| it.read_only = true), 1);
        assert_fails(
            read_only.call(ACQUIRE).await,
            FailureKind::ReadOnly,
            "writable",
        );
    });
}

/// Its commits would carry no generation.
fn a_library_from_before_singletons_is_rejected_with_the_remedy() {
    simulated(async || {
        let nodes = World::with_size(5, 1).ready().await;
        let machine = Machine::on(&nodes[0]);
        let greeting = Opening::Earlier(hello(77));
        let rejected = Client::open(stream(&machine.0), &greeting).await.map(drop);
        assert_fails(rejected, FailureKind::Incompatible, "`sqlrep library`");
    });
}

fn a_program_that_fills_its_socket_keeps_its_lease() {
    simulated(async || {
        let nodes = World::with_size(6, 1).ready().await;
        let machine = Machine(mount(&nodes[0], |it| it.connections_max = 1), 1);
        let generation = machine.acquire().await;
        let _program = machine.program(generation).await;
        let renewed = machine.call(Action::Renew(generation)).await;
        assert_eq!(renewed.unwrap(), Reply::Granted(generation));
    });
}

fn a_start_and_a_stop_leave_other_transactions_open() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(10)).await;
        let (machine, node) = (Machine::on(&nodes[follower]), &nodes[leader]);
        let session = sessions::open(node, Begin::Immediate).await;
        sessions::run(node, session, &[INCREMENT]).await.unwrap();
        machine.acquire().await;
        machine.call(Action::Release).await.unwrap();
        sessions::commit(node, session).await.unwrap();
        assert_eq!(sessions::query_integer(node, COUNTER).await, 11);
    });
}

fn a_frozen_instance_loses_the_writer_with_its_generation() {
    simulated(async || {
        let (nodes, leader, follower) = start(&mut World::new(11)).await;
        let (first, second) = (Machine::on(&nodes[follower]), Machine::on(&nodes[leader]));
        let mut frozen = first.program(first.acquire().await).await;
        prepare(&mut frozen, INCREMENT).await;
        let mut successor = second.program(second.acquire().await).await;
        timeout(SECOND, execute(&mut successor, INCREMENT))
            .await
            .unwrap();
        assert_eq!(sessions::query_integer(&nodes[leader], COUNTER).await, 11);
    });
}

fn a_chain_does_not_pass_an_abandoned_release_that_is_in_the_log() {
    simulated(async || {
        let mut world = World::new(12);
        let (nodes, leader, _) = start(&mut world).await;
        let node = &nodes[leader];
        let machine = Machine(mount(node, |_| {}), 1);
        let program = machine.program(machine.acquire().await).await;
        let mut line = [connect_with(&machine.0, hello(1)).await.unwrap(), program];
        world.network.set_latency(Duration::from_millis(20));
        chains::line_up(&mut line).await;

        let (source, before) = (node.named_mounts().unwrap(), node.status().log.last);
        let (name, holder, action) = ("web".to_owned(), 1, Action::Release);
        let mut release = source.supervise(Request {
            name,
            holder,
            action,
        });
        while node.status().log.last == before {
            timeout(SECOND / 1000, &mut release).await.unwrap_err();
        }
        drop(release);
        chains::submit(&mut line[0], INCREMENT).await;
        assert!(chains::follow(&mut line[1]).await.is_some());
        chains::submit(&mut line[1], INCREMENT).await;
        assert_fails(
            line[1].receive().await,
            FailureKind::Rejected,
            "active instance",
        );
        assert_eq!(sessions::query_integer(node, COUNTER).await, 11);
    });
}

thread_local!(static IS_SLOW: Cell<bool> = const { Cell::new(false) });

/// Returns a world in which each part of a commit takes 12 s, if it begins while [`IS_SLOW`].
fn slow_world(seed: u64) -> World {
    let mut world = World::new(seed);
    world.cost = |worker| match worker == "writer" && IS_SLOW.get() {
        true => 12 * SECOND,
        false => Duration::from_micros(50),
    };
    world
}

fn records_between_the_parts_of_another_commit_are_applied_and_replayed() {
    simulated(async || {
        let mut world = slow_world(14);
        let feed = ("change_feed".to_owned(), "true".to_owned());
        world.cluster_settings.extend([feed]);
        let (nodes, leader, follower) = start(&mut world).await;
        let (machine, wait_ms) = (Machine::on(&nodes[leader]), 60_000);
        let mut other = connect_with(
            &machine.0,
            Hello {
                wait_ms,
                ..hello(1)
            },
        )
        .await
        .unwrap();
        let sql = "INSERT INTO t VALUES (3, zeroblob(9e6))";
        let change = prepare(&mut other, sql).await;
        let last = || nodes[leader].status().log.last.unwrap().index.0;
        let (before, events) = (last(), history(&nodes[leader]).await.len());
        IS_SLOW.set(true);
        let restart_program = async {
            sleep(13 * SECOND).await;
            IS_SLOW.set(false);
            assert_eq!(last(), before + 1);
            machine.acquire().await;
            machine.call(Action::Release).await.unwrap();
            (machine.acquire().await, last())
        };
        let (committed, (generation, recorded)) =
            tokio::join!(other.commit(&change, new_key()), restart_program);
        assert!(committed.unwrap().unwrap().index > recorded);
        sleep(SECOND).await;
        let expected = history(&nodes[leader]).await;
        assert_eq!(expected.len(), events + 1);

        drop((other, machine, nodes));
        (0..3).for_each(|at| world.power_loss(at, Loss::Everything));
        let nodes = world.ready().await;
        sessions::assert_same_state(&nodes).await;
        for node in &nodes {
            assert_eq!(
                sessions::query_integer(node, "SELECT count(*) FROM t").await,
                3
            );
            assert!(history(node).await == expected);
        }
        let machine = Machine::on(&nodes[follower]);
        execute(&mut machine.program(generation).await, INCREMENT).await;
    });
}

/// Starts a successor between the two parts of a commit to a named database. Returns the kind of
/// the commit's failure, and the number of rows with which the successor starts.
fn succeed_during_a_large_commit(wait_ms: u32, loses_leader: bool) -> (Option<FailureKind>, i64) {
    simulated(async || {
        let world = &mut slow_world(13);
        let nodes = databases::start(world, &["default", "a"]).await;
        let (leader, follower) = (&nodes[leader(&nodes)], &nodes[(leader(&nodes) + 1) % 3]);
        let machine = async |node: &Node, holder| {
            let database = node.named_mounts().unwrap().find("a").await.unwrap();
            Machine(
                database.serve(PageServiceOptions::default()).unwrap(),
                holder,
            )
        };
        let (first, second) = (machine(leader, 1).await, machine(follower, 2).await);
        let greeting = Opening::Hello(
            Hello {
                wait_ms,
                ..hello(1)
            },
            Some(first.acquire().await),
        );
        let mut program = Client::open(stream(&first.0), &greeting).await.unwrap();
        let change = prepare(&mut program, "INSERT INTO t VALUES (1, zeroblob(9e6))").await;
        IS_SLOW.set(true);
        let succeed = async {
            sleep(13 * SECOND).await;
            IS_SLOW.set(false);
            let since = Instant::now();
            let mut successor = second.program(second.acquire().await).await;
            assert!(since.elapsed() > 10 * SECOND, "the successor didn't wait");
            successor.begin(Level::Local).await.unwrap();
            world.network.heal();
            successor.image.integers("SELECT count(*) FROM t").unwrap()[0]
        };
        let meanwhile = async {
            sleep(14 * SECOND).await;
            // A write to a named database would wake a thread that takes over the slow part.
            let other = databases::write(follower, "default", "INSERT INTO t (x) VALUES (1)");
            timeout(SECOND, other).await.unwrap();
            if loses_leader {
                world.network.isolate(leader.id());
            }
        };
        let (committed, seen, ()) =
            tokio::join!(program.commit(&change, new_key()), succeed, meanwhile);
        sleep(2 * LEASE).await;
        assert_eq!(databases::sum(&nodes, "a").await, seen);
        let kind = |error| match error {
            ClientError::Failed(failure) => failure.kind,
            other => panic!("{other}"),
        };
        (committed.err().map(kind), seen)
    })
}

fn a_successor_waits_for_a_large_commit_whose_client_has_given_up() {
    assert_eq!(
        succeed_during_a_large_commit(1000, false),
        (Some(FailureKind::Unknown), 1)
    );
}

fn a_large_commit_of_a_deposed_leader_does_not_follow_the_successor() {
    let (failure, rows) = succeed_during_a_large_commit(60_000, true);
    assert_eq!((failure.is_some(), rows), (true, 0));
}

/// Jobs with ever new names, whose supervisors were killed, must not use up the names for good.
fn dead_singletons_make_room_for_new_ones() {
    simulated(async || {
        let (nodes, leader, _) = start(&mut World::new(1)).await;
        let service = mount(&nodes[leader], |_| {});
        let acquire = |holder: u64| {
            let request = Request {
                name: format!("job-{holder}"),
                holder,
                action: ACQUIRE,
            };
            supervise(stream(&service), request)
        };
        for holder in 1..=64 {
            assert!(matches!(acquire(holder).await, Ok(Reply::Granted(_))));
        }
        let rejected = acquire(65).await.unwrap_err().to_string();
        assert!(rejected.contains("already has 64 singletons"), "{rejected}");
        sleep(LEASE + SECOND).await;
        assert!(matches!(acquire(65).await, Ok(Reply::Granted(_))));
    });
}

test_in_mode!(page, Page:
    dead_singletons_make_room_for_new_ones,
    a_start_and_a_stop_leave_other_transactions_open,
    records_between_the_parts_of_another_commit_are_applied_and_replayed,
    a_frozen_instance_loses_the_writer_with_its_generation,
    a_chain_does_not_pass_an_abandoned_release_that_is_in_the_log,
    a_successor_waits_for_a_large_commit_whose_client_has_given_up,
    a_large_commit_of_a_deposed_leader_does_not_follow_the_successor,
    a_program_that_fills_its_socket_keeps_its_lease,
    a_frozen_instance_commits_nothing_after_its_successor_has_started,
    a_former_instance_neither_commits_in_a_chain_nor_harms_it,
    a_successor_reads_every_commit_that_races_with_its_start,
    renewals_write_nothing_and_outlast_changes_of_the_leader,
    a_leader_that_is_cut_off_loses_its_instance_within_15_seconds,
    a_singleton_needs_a_writable_mount,
    a_library_from_before_singletons_is_rejected_with_the_remedy,
);
