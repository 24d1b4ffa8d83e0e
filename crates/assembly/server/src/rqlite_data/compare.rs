//! The comparison of rqlite's databases among the nodes that start on them.
//!
//! The nodes find each other through their join addresses, the addresses in rqlite's snapshot, and
//! the addresses in each other's notices. The number of voters comes from `--bootstrap-expect` or
//! from a snapshot. Read replicas aren't compared, because the leader has applied every write that
//! it acknowledged.
//!
//! Invariant: only one node loads its database. It is the first, in a fixed order, of all voters,
//! and it has seen all of them with the same digest. The others wait until they see it running.

use super::difference::Parts;
use super::files::{self, Content, DATABASE};
use crate::error::ServerError;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use sqlrep_node::NodeOptions;
use sqlrep_node::rendezvous::{self, NOTICE_BYTES_MAX, Rendezvous};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The origin of a cluster whose data the operator has chosen. Any other origin is a digest.
pub(super) const CHOSEN: &str = "chosen";

/// Interval between rounds of visits.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum time that a node with a difference to report waits for the others to see it too.
const LINGER_MAX: Duration = Duration::from_secs(10);

/// Maximum number of addresses that a node keeps.
const ADDRESSES_MAX: usize = 256;

/// How a node gets the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Form the cluster and load the own database. `others` are the other voters' addresses.
    Load { others: Vec<String> },
    /// Join the node at `address`.
    Join { address: String, origin: String },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Notice {
    address: String,
    voter: bool,
    /// Whether the node is started with the address of another node.
    joins: bool,
    digest: String,
    rows: u64,
    /// See [`Parts::sketch`]. Earlier releases send none.
    #[serde(default)]
    sketch: String,
    /// The number of voters in the rqlite cluster, or zero if this node doesn't know it.
    voters: usize,
    /// Addresses of the other voters that the node saw in its last round.
    others: Vec<String>,
    /// Whether the node has found a difference.
    rejects: bool,
}

/// The result of one round of visits.
#[derive(Debug, Default)]
struct Round {
    /// The other voters that are comparing, by their own address.
    voters: BTreeMap<String, Notice>,
    /// The running nodes by address, each with its origin.
    running: BTreeMap<String, Option<String>>,
    failures: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Start(Role),
    Wait(String),
    Differ(String),
    Reject(String),
}

/// Waits until this node's role is known.
pub(super) async fn compare(options: &NodeOptions, content: &Content) -> Result<Role, ServerError> {
    let (rendezvous, address) = rendezvous::open(options, "comparing rqlite's data").await?;
    let listed = files::snapshot_voters(&options.directory);
    let own = Notice {
        voter: options.voter,
        joins: !options.forms_alone(),
        digest: content.digest.clone(),
        rows: content.rows,
        sketch: content.parts.sketch(),
        voters: listed
            .len()
            .max(options.bootstrap_expect.unwrap_or(0) as usize),
        address,
        ..Notice::default()
    };
    // If this node has moved, the addresses in the snapshot may belong to anything by now.
    let is_current = listed.contains(&own.address);
    let known = listed.into_iter().filter(|_| is_current).collect();
    let role = run_rounds(&rendezvous, options, &content.parts, own, known).await;
    rendezvous.close().await;
    role.map_err(|reason| ServerError::RqliteUnverified {
        reason,
        database: options.directory.join(DATABASE),
    })
}

async fn run_rounds(
    rendezvous: &Rendezvous,
    options: &NodeOptions,
    parts: &Parts,
    mut own: Notice,
    mut known: BTreeSet<String>,
) -> Result<Role, String> {
    let (since, mut logged) = (Instant::now(), String::new());
    let mut difference: Option<(Instant, String)> = None;
    loop {
        post(rendezvous, &own);
        let round = visit_all(rendezvous, &options.join, &known, &own.address).await;
        let received = rendezvous.take_received();
        let received = received
            .iter()
            .filter_map(|text| serde_json::from_str(text).ok());
        let received: Vec<Notice> = received.collect();
        for notice in round
            .voters
            .values()
            .chain(&received)
            .filter(|notice| notice.voter)
        {
            let addresses = notice.others.iter().chain([&notice.address]).cloned();
            known.extend(addresses.take(ADDRESSES_MAX.saturating_sub(known.len())));
        }
        own.others = round.voters.keys().cloned().collect();
        if let Some((found, reason)) = &difference {
            // Each node that exits must tell its operator why, so none leaves before all know.
            let all_know = round.voters.values().all(|other| other.rejects);
            if all_know || found.elapsed() >= LINGER_MAX {
                return Err(reason.clone());
            }
        } else {
            match round.verdict(&own) {
                Verdict::Start(role) => return Ok(role),
                Verdict::Reject(reason) => return Err(reason),
                Verdict::Differ(reason) => {
                    let reason =
                        reason + &parts.explain(round.voters.values().map(|it| &*it.sketch));
                    (own.rejects, difference) = (true, Some((Instant::now(), reason)));
                }
                Verdict::Wait(why) if since.elapsed() >= options.enter_wait_max => {
                    return Err(format!(
                        "timed out comparing it with the other nodes: {why}"
                    ));
                }
                Verdict::Wait(why) if why != logged => {
                    tracing::warn!(
                        %why,
                        "found rqlite's data; waiting to compare it with the other nodes (see \
                         docs/migrating/rqlite.md)"
                    );
                    logged = why;
                }
                Verdict::Wait(_) => {}
            }
        }
        sleep(ROUND_INTERVAL).await;
    }
}

fn post(rendezvous: &Rendezvous, own: &Notice) {
    let mut own = own.clone();
    loop {
        let text = serde_json::to_string(&own).expect("a notice serializes");
        if text.len() <= NOTICE_BYTES_MAX {
            return rendezvous.post(text);
        }
        if own.others.pop().is_none() {
            return;
        }
    }
}

async fn visit_all(
    rendezvous: &Rendezvous,
    join: &[String],
    known: &BTreeSet<String>,
    own: &str,
) -> Round {
    let resolved = join_all(join.iter().map(|address| rendezvous.resolve(address))).await;
    let mut addresses = known.clone();
    addresses.extend(resolved.concat());
    addresses.remove(own);
    let sightings = join_all(addresses.iter().map(|address| rendezvous.visit(address))).await;
    let mut round = Round::default();
    for (address, sighting) in addresses.into_iter().zip(sightings) {
        let sighting = match sighting {
            Ok(sighting) => sighting,
            Err(error) => {
                round
                    .failures
                    .push(format!("can't reach {address}: {error}"));
                continue;
            }
        };
        let origin = rendezvous::origin(&sighting).map(str::to_owned);
        // A node with an origin has finished comparing, even if it waits for something else.
        let Some(text) = sighting.notice.filter(|_| origin.is_none()) else {
            round.running.insert(address, origin);
            continue;
        };
        match serde_json::from_str::<Notice>(&text) {
            Ok(notice) if notice.voter && notice.address != own => {
                round.voters.insert(notice.address.clone(), notice);
            }
            Ok(_) => {}
            Err(_) => round
                .failures
                .push(format!("the node at {address} is still starting")),
        }
    }
    round
}

impl Round {
    fn verdict(&self, own: &Notice) -> Verdict {
        if let Some(verdict) = self.follow_running_node(own) {
            return verdict;
        }
        let all = || self.voters.values().chain([own]);
        let wait = |why: String| {
            let failures = self.failures.iter().cloned();
            Verdict::Wait(
                [why]
                    .into_iter()
                    .chain(failures)
                    .collect::<Vec<_>>()
                    .join("; "),
            )
        };
        if !own.voter {
            return wait("a read replica starts after the voters".to_owned());
        }
        let stated = all().map(|one| one.voters).max().unwrap_or(0);
        if stated == 0 {
            let why = "the number of nodes in the rqlite cluster is unknown, because rqlite left \
                       no snapshot and there is no --bootstrap-expect with --join";
            return match own.joins {
                true => wait(why.to_owned()),
                false => Verdict::Reject(why.to_owned()),
            };
        }
        let named = all().flat_map(|one| one.others.iter().chain([&one.address]));
        let expected = stated.max(named.collect::<BTreeSet<_>>().len());
        let (expected, present) = (expected.max(1 + usize::from(own.joins)), all().count());
        if present < expected {
            return wait(format!("{present} of {expected} voters have started"));
        }
        if all().any(|one| one.digest != own.digest) {
            let line = |one: &Notice| {
                let (address, rows, digest) = (&one.address, one.rows, &one.digest);
                format!("\n  {address}: {rows} rows, digest {digest}")
            };
            let lines: BTreeSet<String> = all().map(line).collect();
            return Verdict::Differ(format!(
                "the nodes have different data:{}",
                String::from_iter(lines)
            ));
        }
        // The others are most likely to know the address of a node that joins nobody.
        let first = all()
            .min_by_key(|one| (one.joins, &one.address))
            .unwrap_or(own);
        if first != own {
            return Verdict::Wait(format!("the data is equal, and {} loads it", first.address));
        }
        let others = self.voters.keys().cloned().collect();
        Verdict::Start(Role::Load { others })
    }

    fn follow_running_node(&self, own: &Notice) -> Option<Verdict> {
        let (address, origin) = self
            .running
            .iter()
            .max_by_key(|(_, origin)| origin.is_some())?;
        let advice = "To join that node's cluster anyway, use a new data directory";
        Some(match origin {
            Some(origin) if !own.voter || [CHOSEN, &own.digest].contains(&&**origin) => {
                let (address, origin) = (address.clone(), origin.clone());
                Verdict::Start(Role::Join { address, origin })
            }
            Some(_) => Verdict::Reject(format!(
                "the node at {address} has already taken over different data. {advice}"
            )),
            None => Verdict::Reject(format!(
                "the node at {address} has started without rqlite's data. {advice}"
            )),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(address: &str, voters: usize) -> Notice {
        Notice {
            address: address.to_owned(),
            voter: true,
            joins: true,
            digest: "same".to_owned(),
            voters,
            ..Notice::default()
        }
    }

    fn verdict(own: &Notice, others: &[Notice]) -> String {
        let voters = others
            .iter()
            .map(|other| (other.address.clone(), other.clone()));
        let round = Round {
            voters: voters.collect(),
            ..Round::default()
        };
        format!("{:?}", round.verdict(own))
    }

    #[test]
    fn one_node_loads_after_it_has_seen_all_voters_with_equal_data() {
        let (a, b, c) = (voter("a", 3), voter("b", 0), voter("c", 0));
        let first = |notice: &Notice| Notice {
            joins: false,
            ..notice.clone()
        };
        let stale = Notice {
            digest: "other".to_owned(),
            ..c.clone()
        };
        let informed = Notice {
            others: vec!["d".to_owned()],
            ..c.clone()
        };
        let replica = Notice {
            voter: false,
            ..voter("0", 1)
        };
        for (own, others, expected) in [
            (
                &a,
                vec![b.clone(), c.clone()],
                r#"Load { others: ["b", "c"] }"#,
            ),
            (&b, vec![a.clone(), c.clone()], "a loads it"),
            (&a, vec![b.clone(), first(&c)], "c loads it"),
            (&b, vec![a.clone()], "2 of 3 voters"),
            (&a, vec![b.clone(), informed], "3 of 4 voters"),
            (&a, vec![b.clone(), stale], "Differ"),
            (&first(&voter("a", 1)), vec![], "Load"),
            (&voter("a", 1), vec![], "1 of 2 voters"),
            (&first(&b), vec![], "Reject(\"the number of nodes"),
            (&b, vec![c.clone()], "Wait(\"the number of nodes"),
            (&replica, vec![b.clone()], "after the voters"),
        ] {
            let verdict = verdict(own, &others);
            assert!(verdict.contains(expected), "{verdict} lacks {expected}");
        }
    }

    #[test]
    fn running_node_is_joined_only_if_it_has_the_right_data() {
        for (is_voter, origins, expected) in [
            (true, [None, Some("same")], "Join"),
            (true, [Some(CHOSEN), None], "Join"),
            (false, [Some("other"), None], "Join"),
            (true, [Some("other"), None], "different data"),
            (false, [None, None], "without rqlite's data"),
        ] {
            let origins = origins.map(|origin| origin.map(str::to_owned));
            let round = Round {
                running: ["b".to_owned(), "c".to_owned()]
                    .into_iter()
                    .zip(origins)
                    .collect(),
                ..Round::default()
            };
            let own = Notice {
                voter: is_voter,
                ..voter("a", 3)
            };
            let verdict = format!("{:?}", round.verdict(&own));
            assert!(verdict.contains(expected), "{verdict} lacks {expected}");
        }
    }
}
