//! Readable scenarios. Each script in `tests/scenarios` lists commands, and the messages that
//! members exchange in response. A test fails when a message changes. Set `UPDATE_GOLDENFILES=1` to
//! record the current messages, and review them before committing.
//!
//! Heartbeats and repeated messages are omitted. Time is simulated and advances only while a
//! command runs.

use super::recording::{Messages, RecordingTransport};
use super::*;
use goldenscript::{Context, Runner};
use sqlrep_core::{LogStore, Role, describe_entry};
use std::error::Error;
use std::fmt::Write;
use std::str::FromStr;
use std::sync::Mutex;
use tokio::runtime::{Builder, Runtime};

/// Time to wait after a command, so that followers learn of a commit.
const SETTLE: Duration = Duration::from_millis(60);

/// A nonzero latency, so that each response is recorded after its request.
const LATENCY: Duration = Duration::from_millis(1);

#[derive(goldenscript::Command)]
enum Command {
    /// Forms a cluster of `size` members. In page mode the leader executes requests.
    Cluster {
        size: u64,
        #[arg(key, optional)]
        page: bool,
        /// Number of applied entries to keep in the log.
        #[arg(key)]
        retention: Option<u64>,
    },
    /// Starts a new, empty member. `disk` sets a directory id that differs from the node id.
    Start {
        node: u64,
        #[arg(key)]
        disk: Option<u64>,
    },
    /// Appends a line to the replicated list, through any node.
    Write {
        node: u64,
        line: String,
        #[arg(key)]
        key: Option<String>,
    },
    /// Reads the list on a node.
    Read {
        node: u64,
        #[arg(key)]
        level: Level,
    },
    /// Advances the clock.
    Sleep {
        ms: u64,
    },
    /// Drops all messages between two nodes.
    Cut {
        a: u64,
        b: u64,
    },
    Isolate {
        node: u64,
    },
    Heal,
    /// Crashes a member.
    Kill {
        node: u64,
    },
    /// Restarts a member from its log and durable state.
    Restart {
        node: u64,
    },
    /// Shuts a member down gracefully.
    Stop {
        node: u64,
    },
    Join {
        node: u64,
        #[arg(key, optional)]
        learner: bool,
    },
    Remove {
        node: u64,
    },
    Transfer {
        to: u64,
    },
    /// Silently modifies a line of one node's list.
    Corrupt {
        node: u64,
    },
    /// Compares the checksums of all members.
    Compare {
        node: u64,
    },
    Checkpoint {
        node: u64,
    },
    /// Prints the role and state of each member.
    Status,
    /// Prints a member's log.
    Log {
        node: u64,
    },
}

struct Level(ReadLevel);

impl FromStr for Level {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self(match text {
            "none" => ReadLevel::None,
            "weak" => ReadLevel::Weak,
            "linearizable" => ReadLevel::Linearizable,
            "strong" => ReadLevel::Strong,
            _ => return Err(format!("unknown level {text}")),
        }))
    }
}

/// The state and log of a killed member.
struct Left {
    id: u64,
    machine: Arc<List>,
    log: MemoryLog,
}

struct Scenario {
    runtime: Runtime,
    cluster: Option<Cluster>,
    messages: Arc<Mutex<Messages>>,
    left: Vec<Left>,
}

impl Scenario {
    fn new() -> Self {
        let mut runtime = Builder::new_current_thread();
        runtime.enable_time().start_paused(true);
        Self {
            runtime: runtime.build().unwrap(),
            cluster: None,
            messages: Arc::default(),
            left: Vec::new(),
        }
    }
}

/// A scenario's cluster and its recorded messages.
struct ScenarioContext<'a> {
    cluster: &'a mut Cluster,
    messages: Arc<Mutex<Messages>>,
    left: &'a mut Vec<Left>,
}

impl ScenarioContext<'_> {
    fn member(&self, id: u64) -> &Node {
        let is_it = |one: &&Node| one.id == node(id);
        self.cluster
            .nodes
            .iter()
            .find(is_it)
            .expect("the node is running")
    }

    async fn start(&mut self, id: u64, machine: List, log: MemoryLog) {
        self.start_on_disk(id, id, machine, log).await;
    }

    async fn start_on_disk(&mut self, id: u64, disk: u64, machine: List, log: MemoryLog) {
        let mut parts = self.cluster.parts(id, Arc::new(machine), log.clone());
        parts.directory = DirectoryId(disk);
        let mut peer = Cluster::peer(id);
        peer.directory = parts.directory;
        parts.transport = Arc::new(RecordingTransport {
            transport: self.cluster.network.plug_at(node(id), &peer),
            from: node(id),
            messages: self.messages.clone(),
        });
        self.cluster.start_parts(parts, log).await;
    }

    /// Removes the member without a graceful shutdown.
    fn kill(&mut self, id: u64) {
        let at = self.cluster.nodes.iter().position(|one| one.id == node(id));
        let Node { machine, log, .. } = self.cluster.nodes.remove(at.expect("the node is running"));
        self.left.push(Left { id, machine, log });
    }

    async fn run(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
        let style = self.cluster.style;
        Ok(match command {
            Command::Cluster { size, .. } => {
                for id in 1..=*size {
                    self.start(id, List::new(style), MemoryLog::default()).await;
                }
                self.cluster.bootstrap(*size).await;
                format!("node {} is the leader", self.cluster.leader().await.id)
            }
            Command::Start { node: id, disk } => {
                let (machine, log) = (List::new(style), MemoryLog::default());
                self.start_on_disk(*id, disk.unwrap_or(*id), machine, log)
                    .await;
                String::new()
            }
            Command::Write { node, line, key } => {
                let (request, member) =
                    (ListRequest::Push(line.clone()), &self.member(*node).member);
                let key = key.as_ref().map(|key| IdempotencyKey::new(key).unwrap());
                let written = member.write_keyed(request, key, Route::Forward, 2 * SECOND);
                match written.await {
                    Ok(written) => format!(
                        "reply {}: entry {} of node {}{}",
                        written.reply,
                        written.at,
                        written.by,
                        if written.replayed { ", replayed" } else { "" }
                    ),
                    Err(error) => format!("{:?}: {error}", error.retry()),
                }
            }
            Command::Read { node, level } => {
                let node = self.member(*node);
                let bound = ReadBound {
                    wait_max: Some(SECOND),
                    ..ReadBound::default()
                };
                match node.member.permit(level.0, bound).await {
                    Ok(_) => format!("[{}]", node.machine.lines().join(" ")),
                    Err(error) => format!("{error}"),
                }
            }
            Command::Sleep { ms } => {
                tokio::time::sleep(Duration::from_millis(*ms)).await;
                String::new()
            }
            Command::Cut { a, b } => {
                self.cluster.network.cut(node(*a), node(*b));
                String::new()
            }
            Command::Isolate { node: one } => {
                self.cluster.network.isolate(node(*one));
                String::new()
            }
            Command::Heal => {
                self.cluster.network.heal();
                String::new()
            }
            Command::Kill { node } => {
                self.kill(*node);
                String::new()
            }
            Command::Restart { node } => {
                let at = self.left.iter().position(|left| left.id == *node);
                let left = self.left.remove(at.expect("the node was killed"));
                let machine = List::on(style, left.machine.durable_state());
                self.start(*node, machine, left.log).await;
                String::new()
            }
            Command::Stop { node } => {
                self.member(*node).member.stop().await;
                self.kill(*node);
                String::new()
            }
            Command::Join { node: id, learner } => {
                let peer = Peer {
                    directory: self.member(*id).member.status().directory,
                    ..Cluster::peer(*id)
                };
                let any = &self.cluster.nodes[0].member;
                outcome(any.join(node(*id), peer, !learner, 5 * SECOND).await)
            }
            Command::Remove { node: id } => {
                let other = self
                    .cluster
                    .nodes
                    .iter()
                    .find(|other| other.id != node(*id));
                outcome(other.unwrap().member.remove(node(*id), SECOND).await)
            }
            Command::Transfer { to } => {
                let any = &self.cluster.nodes[0].member;
                outcome(any.transfer(Some(node(*to)), SECOND).await)
            }
            Command::Corrupt { node } => {
                self.member(*node).machine.corrupt();
                String::new()
            }
            Command::Compare { node } => {
                let found = self.member(*node).member.compare(SECOND).await;
                match found.equal() {
                    Some(true) => "equal".to_owned(),
                    Some(false) => "different".to_owned(),
                    None => "inconclusive".to_owned(),
                }
            }
            Command::Checkpoint { node } => {
                let durable = self.member(*node).member.checkpoint(true).await?;
                durable.map_or("nothing".to_owned(), |at| format!("durable up to {at}"))
            }
            Command::Status => self.status()?,
            Command::Log { node } => self.log(*node)?,
        })
    }

    fn status(&self) -> Result<String, std::fmt::Error> {
        let mut out = String::new();
        let mut nodes: Vec<&Node> = self.cluster.nodes.iter().collect();
        nodes.sort_by_key(|node| node.id);
        for node in nodes {
            let status = node.member.status();
            let role = match status.role {
                Role::Leader => "leader",
                Role::Learner => "learner",
                Role::Follower => "follower",
                Role::Candidate => "candidate",
                Role::Stopped => "stopped",
            };
            let applied = status
                .applied
                .map_or("nothing".to_owned(), |at| at.to_string());
            let lines = node.machine.lines().join(" ");
            write!(
                out,
                "{}: {role} in term {}, applied {applied}, [{lines}]",
                node.id, status.term
            )?;
            if let Some(why) = status.in_doubt {
                write!(out, ", suspected: {why}")?;
            }
            if let Some(why) = status.out_of_service {
                write!(out, ", out of service: {why}")?;
            }
            writeln!(out)?;
        }
        Ok(out)
    }

    fn log(&self, node: u64) -> Result<String, Box<dyn Error>> {
        let (sender, receiver) = std::sync::mpsc::channel();
        let done = Box::new(move |read| sender.send(read).unwrap());
        let log = &self.member(node).log;
        let first = log.state().purged.map_or(LogIndex(0), |id| id.index.next());
        let last = log.state().last.map_or(first, |id| id.index.next());
        log.read(first..last, usize::MAX, done);
        let entries = receiver.recv()??;
        let entries: Vec<String> = entries.iter().map(describe_entry).collect();
        Ok(entries.join("\n"))
    }
}

fn outcome(done: Result<(), MemberError>) -> String {
    done.err()
        .map_or("ok".to_owned(), |error| error.to_string())
}

impl Runner for Scenario {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        if let Command::Cluster {
            page, retention, ..
        } = command
        {
            let style = if *page { Style::Page } else { Style::Statement };
            let mut settings = Settings::default();
            if let Some(entries) = retention {
                settings.log_retention_entries = *entries;
            }
            let cluster = Cluster::unformed(0, style, settings, 1);
            let cluster = self.runtime.block_on(cluster);
            cluster.network.set_latency(LATENCY);
            self.cluster = Some(cluster);
        }
        let mut context = ScenarioContext {
            cluster: self
                .cluster
                .as_mut()
                .ok_or("the first command must be cluster")?,
            messages: self.messages.clone(),
            left: &mut self.left,
        };
        let outcome = self.runtime.block_on(async {
            let outcome = context.run(command).await;
            tokio::time::sleep(SETTLE).await;
            outcome
        });
        let message = self.messages.lock().unwrap().take();
        Ok(format!("{message}{}", outcome?))
    }
}

macro_rules! scenarios {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                let script = format!("{}/{}", SCRIPTS, stringify!($name));
                goldenscript::run(&mut Scenario::new(), script).unwrap();
            }
        )*

        #[test]
        fn every_script_is_run() {
            let run = [$(stringify!($name)),*];
            for script in std::fs::read_dir(SCRIPTS).unwrap() {
                let name = script.unwrap().file_name();
                assert!(run.contains(&name.to_str().unwrap()), "{name:?}");
            }
        }
    };
}

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios");

scenarios! {
    an_election
    a_lost_leader
    an_isolated_follower_causes_no_election
    a_write_on_the_leader
    a_write_through_a_follower
    a_write_without_a_majority
    a_write_in_a_minority
    a_conflicting_log
    an_idempotent_retry
    an_idempotent_retry_after_a_lost_leader
    a_key_reused_for_another_request
    a_read_at_level_none
    a_weak_read
    a_linearizable_read_on_the_leader
    a_linearizable_read_on_a_follower
    a_strong_read
    a_read_on_an_isolated_leader
    a_read_on_a_learner
    a_page_mode_write
    a_page_mode_abort
    a_quarantine_and_repair
    a_diverged_leader
    a_member_joins
    a_learner_joins
    a_member_leaves
    the_leader_leaves
    a_member_is_replaced
    an_old_id_with_a_new_disk
    a_leadership_transfer
    the_leader_stops
    a_snapshot_for_a_new_member
    a_restarted_follower
    a_restart_of_all_nodes
    a_single_node
    a_partition_that_heals
    a_checkpoint_and_a_purge
}
