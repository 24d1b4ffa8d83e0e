//! The leadership follows a singleton that makes most of the writes.

use super::*;
use crate::simulated::world::write;
use sqlrep_pages_wire::Response;
use sqlrep_service::{CommitOptions, RunOptions, SessionOptions};

const PAUSE: Duration = Duration::from_millis(400);

async fn run_on(node: &Node, name: &str) -> Client {
    let machine = Machine::on(node);
    let request = Request {
        name: name.to_owned(),
        // A later instance replaces this one at once.
        holder: name.bytes().map(u64::from).sum(),
        action: Action::Acquire(u32::MAX),
    };
    match supervise(stream(&machine.0), request).await {
        Ok(Reply::Granted(generation)) => machine.program(generation).await,
        other => panic!("{other:?}"),
    }
}

/// Reads and then writes, so that SQLite would fail at once if it had to queue.
async fn write_for(program: &mut Client, seconds: u32) {
    let end = Instant::now() + seconds * SECOND;
    while Instant::now() < end {
        program.begin(Level::Linearizable).await.unwrap();
        let (base, offer) = (Some(program.state), false);
        let reserve = sqlrep_pages_wire::Request::Reserve { base, offer };
        assert_eq!(program.call(&reserve).await.unwrap(), Response::Granted);
        let change = program.image.execute(INCREMENT).unwrap();
        sleep(PAUSE).await;
        program.commit(&change, new_key()).await.unwrap();
    }
}

fn the_leadership_follows_each_instance_within_13_seconds() {
    simulated(async || {
        let mut world = World::new(21);
        let (nodes, first, second) = start(&mut world).await;
        world.network.set_latency(Duration::from_millis(2));
        for at in [second, first, second] {
            write_for(&mut run_on(&nodes[at], "web").await, 13).await;
            assert_eq!(leader(&nodes), at);
        }
    });
}

fn a_manual_transfer_holds_under_every_leader_until_the_next_start() {
    simulated(async || {
        let (mut nodes, first, home) = start(&mut World::new(22)).await;
        let (mut program, third) = (run_on(&nodes[home], "web").await, 3 - first - home);
        let (admin, to) = (nodes[home].admin(), Some(nodes[third].id()));
        admin.step_down(to, LEASE).await.unwrap();
        write_for(&mut program, 15).await;
        assert_eq!(leader(&nodes), third);

        // Without a vote, the program's node can't become the successor.
        let id = nodes[home].id();
        admin.set_vote(id, false, LEASE).await.unwrap();
        let stopped = nodes.remove(third);
        admin.remove(stopped.id(), LEASE).await.unwrap();
        admin.set_vote(id, true, LEASE).await.unwrap();
        write_for(&mut program, 15).await;
        let home = 1 - leader(&nodes);
        assert_eq!(nodes[home].id(), id);

        write_for(&mut run_on(&nodes[home], "web").await, 13).await;
        assert_eq!(leader(&nodes), home);
    });
}

fn singletons_that_write_in_turns_move_the_leadership_once() {
    simulated(async || {
        let (nodes, first, home) = start(&mut World::new(23)).await;
        let mut web = run_on(&nodes[home], "web").await;
        let mut jobs = run_on(&nodes[first], "jobs").await;
        for program in [&mut web, &mut jobs] {
            write_for(program, 20).await;
            assert_eq!(leader(&nodes), home);
        }
    });
}

fn a_minor_writer_and_a_read_replica_leave_the_leadership_alone() {
    simulated(async || {
        let (nodes, first, home) = start(&mut World::new(24)).await;
        let (mut program, node) = (run_on(&nodes[home], "web").await, &nodes[first]);
        let (mut other, term) = (connect(&nodes[home]).await, node.status().term);
        // The program makes more writes than either kind of client alone.
        for _ in 0..15 {
            for _ in 0..2 {
                execute(&mut program, INCREMENT).await;
                execute(&mut other, INCREMENT).await;
                write(node, INCREMENT.to_owned()).await;
            }
            execute(&mut program, INCREMENT).await;
            sleep(SECOND).await;
        }
        let (admin, id) = (node.admin(), nodes[home].id());
        admin.set_vote(id, false, LEASE).await.unwrap();
        write_for(&mut program, 15).await;
        assert_eq!(node.status().term, term);
    });
}

/// Runs transactions of 0.4 s in the database `shop`, none of which may fail.
async fn use_shop_until(node: &Node, begin: Begin, end: Instant) {
    let shop = node.catalog().open("shop").await.unwrap();
    let first = match begin {
        Begin::Immediate => "INSERT INTO t (x) VALUES (1)",
        _ => "SELECT count(*) FROM t",
    };
    while Instant::now() < end {
        let session = shop.open(SessionOptions::new(begin).into()).await.unwrap();
        for sql in [first, "INSERT INTO t (x) VALUES (2)"] {
            let request = sessions::request_of(&[sql]);
            shop.run(session, request, RunOptions::default())
                .await
                .unwrap();
            sleep(PAUSE / 2).await;
        }
        shop.commit(session, CommitOptions::default())
            .await
            .unwrap();
    }
}

async fn create_shop(node: &Node) {
    databases::enable(node).await.unwrap();
    node.catalog().create("shop").await.unwrap();
    databases::write(node, "shop", "CREATE TABLE t (x)").await;
}

async fn write_quickly_until(program: &mut Client, end: Instant) {
    while Instant::now() < end {
        execute(program, INCREMENT).await;
        sleep(SECOND / 10).await;
    }
}

fn following_fails_no_transaction_of_another_database() {
    for begin in [Begin::Immediate, Begin::Deferred] {
        simulated(async || {
            let (nodes, first, home) = start(&mut World::new(25)).await;
            create_shop(&nodes[first]).await;
            let mut program = run_on(&nodes[home], "web").await;
            let end = Instant::now() + 15 * SECOND;
            tokio::join!(
                write_quickly_until(&mut program, end),
                use_shop_until(&nodes[3 - first - home], begin, end),
            );
            assert_eq!(leader(&nodes), home, "{begin:?}");
        });
    }
}

fn following_waits_for_a_long_transaction_that_has_only_read() {
    simulated(async || {
        let (nodes, first, home) = start(&mut World::new(26)).await;
        let options = SessionOptions {
            idle_max: 60 * SECOND,
            total_max: 60 * SECOND,
            ..SessionOptions::new(Begin::Deferred)
        };
        let session = nodes[first].database().open(options.into()).await.unwrap();
        let read = sessions::run(&nodes[first], session, &["SELECT count(*) FROM t"]);
        read.await.unwrap();
        let mut program = run_on(&nodes[home], "web").await;
        write_for(&mut program, 15).await;
        sessions::commit(&nodes[first], session).await.unwrap();
        write_for(&mut program, 25).await;
        assert_eq!(leader(&nodes), home);
    });
}

fn a_program_that_keeps_starting_elsewhere_stops_moving_the_leadership() {
    simulated(async || {
        let (nodes, _, _) = start(&mut World::new(27)).await;
        let mut moves = 0;
        for _ in 0..6 {
            let home = (leader(&nodes) + 1) % 3;
            write_for(&mut run_on(&nodes[home], "web").await, 15).await;
            moves += u32::from(leader(&nodes) == home);
        }
        assert_eq!(moves, 3);
    });
}

test_in_mode!(page, Page:
    following_fails_no_transaction_of_another_database,
    following_waits_for_a_long_transaction_that_has_only_read,
    a_program_that_keeps_starting_elsewhere_stops_moving_the_leadership,
    the_leadership_follows_each_instance_within_13_seconds,
    a_manual_transfer_holds_under_every_leader_until_the_next_start,
    singletons_that_write_in_turns_move_the_leadership_once,
    a_minor_writer_and_a_read_replica_leave_the_leadership_alone,
);
