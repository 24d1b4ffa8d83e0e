//! The leadership follows a singleton that makes most of the writes.

use super::*;
use crate::simulated::world::write;
use sqlrep_pages_wire::Response;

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

test_in_mode!(page, Page:
    the_leadership_follows_each_instance_within_13_seconds,
    a_manual_transfer_holds_under_every_leader_until_the_next_start,
    singletons_that_write_in_turns_move_the_leadership_once,
    a_minor_writer_and_a_read_replica_leave_the_leadership_alone,
);
