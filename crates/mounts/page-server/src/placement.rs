//! Chooses the singleton whose node should lead, because a commit takes one round trip there and
//! three on a follower. `sqlrep_core` checks the node's health and priority, and transfers the
//! leadership once the choice has lasted. Safety doesn't depend on it.
//!
//! Time is counted in checks, which are a second apart. Followers make them too, so that a new
//! leader knows how busy its own singletons were, and which nodes have lost the leadership.
//!
//! After a manual transfer, the settings list the generations on other nodes as *overruled*, so
//! that no later leader undoes the transfer.

use sqlrep_core::NodeId;
use sqlrep_engine::peer::Peers;
use sqlrep_engine::settings::{ClusterSettings, SharedSettings};
use sqlrep_env::Lock;
use std::collections::{BTreeMap, VecDeque};

/// Number of checks over which writes are summed.
const WINDOW: usize = 5;

/// Fewer commits in a window aren't worth a transfer.
const COMMITS_MIN: u64 = 3;

/// Number of checks for which a singleton defends the leadership with its node's busiest window.
/// Programs that write in turns would otherwise pass the leadership back and forth.
const PEAK_CHECKS: usize = 600;

/// An instance whose node has lost the leadership twice within this many checks isn't followed.
const LOSS_CHECKS: u64 = 3600;

/// Neither is a program that has moved away from the leader this often in that time.
const DEPARTURES_MAX: usize = 3;

/// The leader's count of each generation's commits since the last check.
#[derive(Default)]
pub(super) struct Tally(Lock<BTreeMap<u64, u64>>);

impl Tally {
    pub(super) fn add(&self, generations: impl Iterator<Item = u64>) {
        generations.for_each(|it| *self.0.lock().entry(it).or_default() += 1);
    }
}

/// The last `N` values, starting with the newest.
#[derive(Default)]
struct Recent<const N: usize>(VecDeque<u64>);

impl<const N: usize> Recent<N> {
    fn push(&mut self, value: u64) {
        self.0.truncate(N - 1);
        self.0.push_front(value);
    }

    fn sum(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Returns whether there are `N` values, and all are checks of the last [`LOSS_CHECKS`].
    fn is_frequent(&self, now: u64) -> bool {
        self.0.get(N - 1).is_some_and(|at| now - at < LOSS_CHECKS)
    }
}

/// What has happened since the last check.
struct Sample {
    /// The name of the current leader.
    leader: Option<String>,
    /// Number of writes that this node took as the leader.
    writes: u64,
    /// The part of `writes` that each generation made.
    commits: BTreeMap<u64, u64>,
    /// Number of commits through this node's mounts, under any leader.
    local: u64,
}

/// What this node has seen of one instance.
#[derive(Default)]
struct Activity {
    name: String,
    node: String,
    commits: Recent<WINDOW>,
    /// The sums of [`History::local`] while the instance ran on this node.
    windows: Recent<PEAK_CHECKS>,
    leads: bool,
    /// The checks at which its node had lost the leadership.
    losses: Recent<2>,
}

/// What this node has seen of all instances with one name.
#[derive(Default)]
struct Program {
    /// The last check at which it ran.
    seen: u64,
    /// The node of its last instance, if that node led.
    leading_node: Option<String>,
    /// The checks at which it had moved from the leader to another node.
    departures: Recent<DEPARTURES_MAX>,
}

impl Program {
    /// Adds the check `now`, at which the program runs on `node`.
    fn record(&mut self, now: u64, node: &str, leader: &str) {
        let has_left = self.leading_node.as_ref().is_some_and(|it| it != node);
        if has_left && node != leader {
            self.departures.push(now);
        }
        self.leading_node = (node == leader).then(|| node.to_owned());
        self.seen = now;
    }
}

#[derive(Default)]
struct History {
    checks: u64,
    writes: Recent<WINDOW>,
    local: Recent<WINDOW>,
    instances: BTreeMap<u64, Activity>,
    programs: BTreeMap<String, Program>,
}

impl History {
    /// Adds a check of the node with the name `own`.
    fn record(&mut self, own: &str, settings: &ClusterSettings, sample: &Sample) {
        self.checks += 1;
        self.writes.push(sample.writes);
        self.local.push(sample.local);
        self.instances.retain(|it, _| settings.has_generation(*it));
        let now = self.checks;
        self.programs.retain(|_, it| now - it.seen < LOSS_CHECKS);
        for (name, instance) in &settings.singletons {
            let activity = self.instances.entry(instance.generation).or_default();
            activity.name.clone_from(name);
            activity.node.clone_from(&instance.node);
            let commits = sample.commits.get(&instance.generation);
            activity.commits.push(commits.copied().unwrap_or(0));
            if instance.node == own {
                activity.windows.push(self.local.sum());
            }
            if let Some(leader) = &sample.leader {
                let led = std::mem::replace(&mut activity.leads, *leader == instance.node);
                if led && !activity.leads {
                    activity.losses.push(now);
                }
                let program = self.programs.entry(name.clone()).or_default();
                program.record(now, &instance.node, leader);
            }
        }
    }

    /// Returns the name of the follower that should lead, and a generation that writes there.
    fn choose(&self, overruled: &[u64]) -> Option<(&str, u64)> {
        let mut nodes = BTreeMap::<&str, (u64, u64)>::new();
        for (generation, it) in &self.instances {
            let program = self.programs.get(&it.name);
            let is_unsteady = it.losses.is_frequent(self.checks)
                || program.is_some_and(|program| program.departures.is_frequent(self.checks));
            let commits = it.commits.sum();
            if commits > 0 && !it.leads && !is_unsteady && !overruled.contains(generation) {
                nodes.entry(&it.node).or_insert((0, *generation)).0 += commits;
            }
        }
        let (node, (commits, generation)) = nodes.into_iter().max_by_key(|(_, it)| *it)?;
        let mut own = self.instances.values().flat_map(|it| &it.windows.0);
        let prevails = 2 * commits > self.writes.sum() && own.all(|it| commits > 2 * it);
        (prevails && commits >= COMMITS_MIN).then_some((node, generation))
    }
}

pub(super) struct Placement {
    peers: Peers,
    settings: SharedSettings,
    /// Also has the totals of the last check.
    history: Lock<(History, [u64; 2])>,
}

impl Placement {
    pub(super) fn new(peers: Peers, settings: SharedSettings) -> Self {
        Self {
            peers,
            settings,
            history: Lock::default(),
        }
    }

    /// Makes a check, given the totals of [`Sample::writes`] and [`Sample::local`].
    pub(super) fn check(
        &self,
        leader: Option<NodeId>,
        totals: [u64; 2],
        tally: &Tally,
    ) -> Option<(NodeId, u64)> {
        let name = |node: NodeId| node.name().to_string();
        let (history, last) = &mut *self.history.lock();
        let (before, settings) = (std::mem::replace(last, totals), self.settings.get());
        let sample = Sample {
            leader: leader.map(name),
            writes: totals[0] - before[0],
            commits: std::mem::take(&mut *tally.0.lock()),
            local: totals[1] - before[1],
        };
        history.record(&name(self.peers.node), &settings, &sample);
        let (chosen, generation) = history.choose(&settings.overruled)?;
        let cluster = self.peers.member.membership().borrow().clone();
        let node = cluster.members.keys().find(|it| name(**it) == chosen)?;
        Some((*node, generation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_engine::settings::Instance;

    /// The node `a`, in a cluster whose singletons have the generations 0, 1 and so on.
    struct Observer(History, ClusterSettings);

    impl Observer {
        fn with_singletons_on(nodes: &[&str]) -> Self {
            let mut settings = ClusterSettings::default();
            for (generation, node) in (0..).zip(nodes) {
                let instance = Instance {
                    generation,
                    holder: 0,
                    node: (*node).to_owned(),
                    lease_ms: 0,
                };
                settings.singletons.insert(generation.to_string(), instance);
            }
            Self(History::default(), settings)
        }

        /// Returns the choice after `checks` with these rates. A surplus rate is of other clients.
        fn after(&mut self, checks: u64, leader: &str, rates: &[u64]) -> Option<&str> {
            let own = self.1.singletons.values().zip(rates);
            let seen = if leader == "a" { rates } else { &[] };
            let sample = Sample {
                leader: Some(leader.to_owned()),
                writes: seen.iter().sum(),
                commits: (0..).zip(seen.iter().copied()).collect(),
                local: own.filter(|it| it.0.node == "a").map(|it| it.1).sum(),
            };
            (0..checks).for_each(|_| self.0.record("a", &self.1, &sample));
            self.0.choose(&[]).map(|(node, _)| node)
        }
    }

    #[test]
    fn the_singletons_of_one_node_must_make_most_of_the_writes() {
        let mut node = Observer::with_singletons_on(&["b", "b", "c"]);
        assert_eq!(node.after(5, "a", &[3, 3, 4, 1]), Some("b"));
        assert_eq!(node.after(5, "a", &[3, 3, 4, 2]), None);
        assert_eq!(node.after(5, "a", &[0, 0, 1]), Some("c"));
        assert_eq!(node.after(3, "a", &[]), None);
    }

    #[test]
    fn a_singleton_on_the_leader_yields_to_twice_its_recent_peak() {
        let mut node = Observer::with_singletons_on(&["a", "b"]);
        node.after(5, "c", &[10, 0]);
        assert_eq!(node.after(500, "a", &[0, 20]), None);
        assert_eq!(node.after(5, "a", &[0, 21]), Some("b"));
        assert_eq!(node.after(100, "a", &[0, 1]), Some("b"));
    }

    #[test]
    fn a_node_that_has_lost_the_leadership_twice_waits_for_an_hour() {
        let mut node = Observer::with_singletons_on(&["b"]);
        for expected in [Some("b"), None] {
            node.after(10, "b", &[9]);
            assert_eq!(node.after(10, "a", &[9]), expected);
        }
        assert_eq!(node.after(3500, "a", &[9]), None);
        assert_eq!(node.after(100, "a", &[9]), Some("b"));
    }

    #[test]
    fn a_program_that_has_left_the_leader_three_times_waits_for_an_hour() {
        let mut node = Observer::with_singletons_on(&["a"]);
        let mut restart_on = |place: &str, checks, leader| {
            place.clone_into(&mut node.1.singletons.get_mut("0").unwrap().node);
            node.0.instances.clear();
            node.after(checks, leader, &[9]).is_some()
        };
        for is_followed in [true, true, false] {
            restart_on("a", 60, "a");
            restart_on("a", 60, "a");
            assert_eq!(restart_on("b", 60, "a"), is_followed);
        }
        assert!(!restart_on("c", 3000, "a"));
        assert!(restart_on("b", 600, "a"));
    }

    #[test]
    fn programs_that_have_ended_are_forgotten() {
        let mut node = Observer::with_singletons_on(&["b"]);
        node.after(1, "a", &[]);
        node.1.singletons.clear();
        node.after(LOSS_CHECKS, "a", &[]);
        assert!(node.0.programs.is_empty() && node.0.instances.is_empty());
    }
}
