//! The leader keeps the target number of voters, and spreads them over failure domains.

use super::mode::select;
use super::world::{LIMIT, World, rows, simulated, write};
use sqlrep_core::ReadLevel;
use sqlrep_disk::Loss;
use sqlrep_env::{Entropy, SimulatedEntropy};
use sqlrep_node::{Mode, Node};
use sqlrep_service::{Role, WriteOptions};
use sqlrep_sql::{Request, Value};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// Nodes 1 to 3 form the cluster, and node 6 is a read replica.
const DOMAINS: [&str; 6] = ["a", "a", "b", "c", "c", "d"];

async fn start(seed: u64, voters: &str) -> (World, Vec<Option<Node>>) {
    select(Mode::Page);
    let mut world = World::new(seed);
    world.configure = |id, options| {
        options.failure_domain = DOMAINS[usize::try_from(id).unwrap() - 1].to_owned();
        options.voter = id != 6;
    };
    let mut nodes = world.ready().await;
    for _ in 3..DOMAINS.len() {
        nodes.push(world.add_node().await);
    }
    write(
        &nodes[0],
        "CREATE TABLE t (id INTEGER PRIMARY KEY)".to_owned(),
    )
    .await;
    let setting = [("voters".to_owned(), voters.to_owned())].into();
    nodes[0]
        .admin()
        .change_settings(setting, LIMIT)
        .await
        .unwrap();
    (world, nodes.into_iter().map(Some).collect())
}

/// Returns the indexes of the voters, as the newest leader sees them.
fn voters(nodes: &[Option<Node>]) -> Vec<usize> {
    let statuses = nodes.iter().flatten().map(Node::status);
    let leader = statuses
        .filter(|it| it.role == Role::Leader)
        .max_by_key(|it| it.term);
    let members = leader.into_iter().flat_map(|status| status.members);
    let index = |id: u64| usize::try_from(id).unwrap() - 1;
    members
        .filter(|it| it.voter)
        .map(|it| index(it.id.get()))
        .collect()
}

fn domains(nodes: &[Option<Node>]) -> Vec<&'static str> {
    voters(nodes).into_iter().map(|at| DOMAINS[at]).collect()
}

fn kill(world: &mut World, nodes: &mut [Option<Node>], at: usize) {
    world.network.isolate(nodes[at].take().unwrap().id());
    world.power_loss(at, Loss::Everything);
}

async fn restart(world: &mut World, nodes: &mut [Option<Node>], at: usize) {
    world.network.heal();
    nodes[at] = Some(world.start_one(at).await.unwrap());
}

#[test]
fn silent_voter_is_replaced_from_its_domain_and_returns_as_a_spare() {
    simulated(async || {
        let (mut world, mut nodes) = start(1, "3").await;
        sleep(60 * SECOND).await;
        assert_eq!(domains(&nodes), ["a", "b", "c"]);
        let before = voters(&nodes);
        let (lost, spare) = (before[2], 7 - before[2]);
        kill(&mut world, &mut nodes, lost);
        sleep(25 * SECOND).await;
        assert_eq!(voters(&nodes), before, "a restart may take this long");
        sleep(25 * SECOND).await;
        let after = [before[0], before[1], spare];
        assert_eq!(voters(&nodes), after);
        restart(&mut world, &mut nodes, lost).await;
        for _ in 0..100 {
            sleep(SECOND / 2).await;
            assert_eq!(voters(&nodes), after);
        }
        let status = nodes[lost].as_ref().unwrap().status();
        assert_eq!((status.role, status.members.len()), (Role::Learner, 6));
    });
}

#[test]
fn votes_stay_by_default_and_never_go_to_a_read_replica() {
    for target in ["0", "5"] {
        simulated(async || {
            let (mut world, mut nodes) = start(2, target).await;
            kill(&mut world, &mut nodes, 4);
            sleep(90 * SECOND).await;
            assert_eq!(voters(&nodes), [0, 1, 2, 3, 4]);
        });
    }
}

/// Kills and isolates nodes at random times, many of them during a change of roles.
#[test]
fn roles_settle_and_no_write_is_lost_under_random_faults() {
    let seeds = if crate::sweeps_all() { 3 } else { 1 };
    for seed in 10..10 + seeds {
        simulated(async || {
            let (mut world, mut nodes) = start(seed, "3").await;
            let entropy = SimulatedEntropy::new(seed);
            let below = |limit: usize| usize::try_from(entropy.next() % limit as u64).unwrap();
            let (mut done, mut rejected) = (BTreeSet::new(), BTreeSet::new());
            let (mut seen, mut next) = (BTreeSet::new(), 0_i64);
            for _ in 0..6 {
                let voting = voters(&nodes);
                let victim = *voting.get(below(voting.len() + 1)).unwrap_or(&3);
                let id = nodes[victim].as_ref().unwrap().id();
                match below(2) {
                    0 => kill(&mut world, &mut nodes, victim),
                    _ => world.network.isolate(id),
                }
                let end = Instant::now() + SECOND * u32::try_from(25 + below(25)).unwrap();
                while Instant::now() < end {
                    sleep(SECOND).await;
                    seen.insert(voters(&nodes));
                    let Some(node) = &nodes[below(nodes.len())] else {
                        continue;
                    };
                    next += 1;
                    let request = Request::execute(format!("INSERT INTO t VALUES ({next})"));
                    let (wait_max, key) = (Some(SECOND), None);
                    match node
                        .database()
                        .execute(
                            request,
                            WriteOptions {
                                wait_max,
                                key,
                                ..WriteOptions::default()
                            },
                        )
                        .await
                    {
                        Ok(_) => done.insert(next),
                        Err(error) => error.is_rejection() && rejected.insert(next),
                    };
                }
                match nodes[victim] {
                    Some(_) => world.network.heal(),
                    None => restart(&mut world, &mut nodes, victim).await,
                }
            }
            sleep(60 * SECOND).await;
            assert_eq!(domains(&nodes), ["a", "b", "c"], "seed {seed}");
            assert!(seen.len() > 2 && done.len() > 50, "seed {seed}: {seen:?}");
            assert!(
                seen.iter()
                    .all(|it| it.is_empty() || (it.len() >= 3 && !it.contains(&5)))
            );
            for node in nodes.iter().flatten() {
                let stored = rows(node, "SELECT id FROM t", ReadLevel::None)
                    .await
                    .unwrap();
                let has = |id: &i64| stored.contains(&vec![Value::Integer(*id)]);
                assert!(
                    done.iter().all(has) && !rejected.iter().any(has),
                    "seed {seed}"
                );
            }
        });
    }
}
