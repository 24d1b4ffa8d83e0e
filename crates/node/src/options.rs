//! What a node is started with.

use crate::{ContinuousBackup, NodeError};
use async_trait::async_trait;
use sqlrep_core::{NodeId, Settings, Transport, is_name};
use sqlrep_disk::Disk;
use sqlrep_env::{Clock, Env};
use sqlrep_replica::CheckpointPolicy;
use sqlrep_sql::{Functions, Rules};
use sqlrep_transport_tcp::{LinkTls, Sockets};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// How changes travel: a property of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The log carries SQL, every node executes it.
    Statement,
    /// The log carries changed pages, the leader executes.
    Page,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Statement => "statement",
            Self::Page => "page",
        })
    }
}

impl FromStr for Mode {
    type Err = NodeError;

    fn from_str(text: &str) -> Result<Self, NodeError> {
        match text {
            "statement" => Ok(Self::Statement),
            "page" => Ok(Self::Page),
            other => Err(NodeError::refused(format!(
                "{other:?} is no mode; they are statement and page"
            ))),
        }
    }
}

/// Times that suit a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// Machines that share a disk or a network with others: writes go on about 1.5 s after a leader is lost.
    #[default]
    Standard,
    /// Quiet machines with fast disks: within 0.5 s.
    Fast,
    /// Up to 150 ms for a round trip between the nodes, or 200 ms for a sync: within 4 s.
    Wide,
}

impl Profile {
    pub(crate) fn settings(self) -> Settings {
        match self {
            Self::Standard => Settings::default(),
            Self::Fast => Settings::fast(),
            Self::Wide => Settings::wide(),
        }
    }
}

/// A network that isn't this machine's.
#[derive(Clone)]
pub enum Net {
    /// Links as they are, without handshake. The node's id is the one that it is given, and never that of another data directory.
    Links(Arc<dyn Transport>),
    /// Sockets; the node's own handshake and frames run on them.
    Sockets(Arc<dyn Sockets>),
}

/// Where a node's disk, time and network come from, if not from this machine: for simulations, and for several
/// nodes in one process without sockets.
#[derive(Clone)]
pub struct Surroundings {
    /// The data directory.
    pub disk: Arc<dyn Disk>,
    /// Towards the other nodes.
    pub network: Net,
    /// Time, randomness, threads.
    pub env: Env,
}

impl fmt::Debug for Surroundings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Surroundings")
    }
}

/// Judges nodes that want to join, where certificates don't.
#[async_trait]
pub trait Door: fmt::Debug + Send + Sync {
    /// What this node shows when it joins a cluster. Empty: nothing.
    fn pass(&self) -> Vec<u8>;

    /// Whether a node that shows this may join, as a voter or a read replica. The error is told to it.
    async fn admits(&self, pass: &[u8], voter: bool) -> Result<(), String>;

    /// A proof for the node `to` that this node authorizes its clients by the same rules. A read
    /// replica may forward writes and changes of the cluster only with such a proof, or with a pass
    /// that admits a voter. The proof must be useless at any other node. Default: none.
    fn prove(&self, to: NodeId) -> Vec<u8> {
        let _ = to;
        Vec::new()
    }

    /// Whether `proof` is a valid [proof](Self::prove) for this node, whose id is `own`.
    fn verify(&self, own: NodeId, proof: &[u8]) -> bool {
        let _ = (own, proof);
        false
    }
}

/// Everything a node is started with. The same options start and restart it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeOptions {
    /// The data directory.
    pub directory: PathBuf,
    /// The cluster's mode; none: what the directory holds.
    pub mode: Option<Mode>,
    /// What people call this node, a number or [`NodeId::named`]; none: what the directory holds, else drawn. It stays when the disk is
    /// replaced.
    pub node_id: Option<NodeId>,
    /// `host:port` to listen on for the other nodes.
    pub raft_address: String,
    /// `host:port` under which the others reach it; none: as listened on.
    pub raft_advertised: Option<String>,
    /// `host:port` under which clients reach this node: what `/nodes` and redirects show.
    pub http_advertised: String,
    /// The `host:port` at which this node serves each additional client protocol, by protocol
    /// name. Any member can look these up with [`sqlrep_service::Admin::advertised_address`].
    pub advertised: BTreeMap<String, String>,
    /// The `host:port` at which this node serves dqlite clients. An entry for `"dqlite"` in
    /// `advertised` takes precedence.
    #[deprecated(note = "add an entry for \"dqlite\" to `advertised`")]
    pub dqlite_advertised: Option<String>,
    /// Raft addresses of members to join, the own one may be among them.
    pub join: Vec<String>,
    /// Form a cluster of this many nodes once all of `join` are reached and empty.
    pub bootstrap_expect: Option<u32>,
    /// False: a read replica.
    pub voter: bool,
    /// The leader removes a voter that hasn't answered for this long. None, the default: never.
    pub reap_voter_after: Option<Duration>,
    /// The same for a read replica.
    pub reap_learner_after: Option<Duration>,
    /// Cluster settings by name; what isn't named is as the cluster has it, or its default.
    pub cluster_settings: BTreeMap<String, String>,
    /// Times.
    pub profile: Profile,
    /// Bytes of page images in memory. Default 128 MiB.
    pub version_bytes_max: u64,
    /// Bytes that a transaction holds in memory, its journal and temporary files included; more goes to scratch files. Default
    /// 32 MiB.
    pub transaction_bytes_max: u64,
    /// Bytes of the newest entries of the log that are kept in memory, for followers that read them. Default 8 MiB.
    pub log_cache_bytes_max: usize,
    /// Bytes of writes that wait on the leader to be proposed; a larger one goes alone. Default 32 MiB.
    pub queue_bytes_max: usize,
    /// Bytes of calls to other nodes, and of one other node's calls, that are under way; a larger one goes alone. Default 32 MiB.
    pub client_bytes_max: usize,
    /// Bytes of rows that all queries gather at the same time. Default 64 MiB, what one may answer.
    pub read_bytes_max: u64,
    /// Bytes that SQLite may allocate for all queries and sessions together. A write may use as
    /// much again, unless another member has less or the cluster setting `write_memory_bytes_max`
    /// is set. Default 1 GiB.
    pub sql_memory_bytes_max: u64,
    /// Bytes of page images in the spill file. Default 4 GiB.
    pub spill_bytes_max: u64,
    /// Reader connections. Default 4.
    pub readers: usize,
    /// Queries that wait for a reader; one more is refused at once. Default 4,096.
    pub read_queue_max: usize,
    /// Writes that wait on the leader to be proposed; one more is refused at once. Default 16,384.
    pub queue_requests_max: usize,
    /// Requests that the leader puts into one entry of the log, at most. Default 4,096; 1 switches group commit off.
    pub gather_requests_max: usize,
    /// Entries of the leader that wait to be applied, at most. Default 3: one is applied, one synced, one gathered.
    pub in_flight_entries_max: usize,
    /// So many entries stay in the log behind what is durable, for nodes that were away; one that needs older
    /// ones is sent a snapshot. Default 100,000.
    pub log_retention_entries: u64,
    /// And so many bytes of them; whichever is less. Default 64 MiB.
    pub log_retention_bytes: u64,
    /// So many bytes of it can a node hold that is slow or takes in a snapshot; then it is cut off and sent a new one
    /// (safety rule 17: log retention). Never less than what stays anyway. Default 1 GiB.
    pub log_retention_max_bytes: u64,
    /// The newest rules by which this node lets SQL of statement mode be run. Default: the newest. While an older one stands here
    /// at any member, the whole cluster keeps to those, and its members can go back to the release that had them.
    pub rules_max: Rules,
    /// Length of a segment file of the log. Default 64 MiB.
    pub log_segment_bytes: u64,
    /// When the state is written into the database file.
    pub checkpoint: CheckpointPolicy,
    /// Functions of the program's own, on every connection of the node. Page mode alone: in statement mode every node would have
    /// to compute the same, which can't be checked.
    pub functions: Functions,
    /// How long a node tries to enter a cluster before it gives up. Default ten years: as long as it takes.
    pub enter_wait_max: Duration,
    /// Before a node with an empty directory forms a cluster by itself, it waits this long for
    /// calls from a cluster that it belonged to, and then rejoins that cluster or refuses to start.
    /// Default 1.5 s. There is no wait on port 0 or with [`Net::Links`].
    pub rejoin_wait: Duration,
    /// Each sync of this machine's disk lasts at least this long: shows on a fast disk how a cluster behaves on a slow
    /// one. None, the default: as long as it takes.
    pub sync_floor: Option<Duration>,
    /// TLS towards the other nodes. None, the default: in the clear, and whoever reaches the port is believed.
    pub tls: Option<LinkTls>,
    /// Who may join the cluster, and as who this node does. None, the default: whoever reaches the port for nodes.
    pub door: Option<Arc<dyn Door>>,
    /// An ordinary SQLite file that follows what this node has applied, for other programs to read. None, the default: there is none.
    pub mirror: Option<PathBuf>,
    /// The cluster's copy outside of it, which whoever leads keeps up to date. None, the default: there is none.
    pub backup: Option<ContinuousBackup>,
    /// Owners whose backup this cluster may replace at the destination of `backup`. Default: none.
    pub backup_takeover: Vec<sqlrep_backup::Owner>,
    /// Takes the place of this machine's clock, where there are no `surroundings`. Default none.
    pub clock: Option<Arc<dyn Clock>>,
    /// None: this machine.
    pub surroundings: Option<Surroundings>,
    /// With `surroundings`: the host directory under which their disk stores `tmp/scratch-*`. Loads
    /// of files or long texts fail without it, because SQLite opens these files by path.
    pub scratch_directory: Option<PathBuf>,
}

impl NodeOptions {
    /// A lone node on loopback with free ports, its data in `directory`.
    #[must_use]
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        let settings = Settings::default();
        Self {
            directory: directory.into(),
            mode: None,
            node_id: None,
            raft_address: "127.0.0.1:0".to_owned(),
            raft_advertised: None,
            http_advertised: String::new(),
            advertised: BTreeMap::new(),
            #[allow(deprecated, reason = "the deprecated name must keep working")]
            dqlite_advertised: None,
            join: Vec::new(),
            bootstrap_expect: None,
            voter: true,
            reap_voter_after: None,
            reap_learner_after: None,
            cluster_settings: BTreeMap::new(),
            profile: Profile::Standard,
            version_bytes_max: 128 << 20,
            transaction_bytes_max: 32 << 20,
            log_cache_bytes_max: 8 << 20,
            queue_bytes_max: settings.queue_bytes_max,
            client_bytes_max: settings.client_bytes_max,
            read_bytes_max: sqlrep_sql::READ_BYTES_MAX,
            sql_memory_bytes_max: sqlrep_replica::SQL_MEMORY_BYTES_DEFAULT,
            spill_bytes_max: 4 << 30,
            readers: 4,
            read_queue_max: 4096,
            queue_requests_max: settings.queue_requests_max,
            gather_requests_max: settings.gather_requests_max,
            in_flight_entries_max: settings.in_flight_entries_max,
            log_retention_entries: settings.log_retention_entries,
            log_retention_bytes: settings.log_retention_bytes,
            log_retention_max_bytes: settings.log_retention_max_bytes,
            rules_max: Rules::default(),
            log_segment_bytes: 64 << 20,
            checkpoint: CheckpointPolicy::default(),
            functions: Functions::default(),
            enter_wait_max: Duration::from_secs(10 * 365 * 24 * 3600),
            rejoin_wait: Duration::from_millis(1500),
            sync_floor: None,
            tls: None,
            door: None,
            mirror: None,
            backup: None,
            backup_takeover: Vec::new(),
            clock: None,
            surroundings: None,
            scratch_directory: None,
        }
    }

    /// What the member is tuned by. What a snapshot on its way holds is never less than what stays anyway.
    pub(crate) fn settings(&self) -> Settings {
        let mut settings = self.profile.settings();
        let ms = |time: Option<Duration>| {
            let ms = time.unwrap_or_default().as_millis();
            u64::try_from(ms).unwrap_or(u64::MAX)
        };
        settings.reap_voter_ms = ms(self.reap_voter_after);
        settings.reap_learner_ms = ms(self.reap_learner_after);
        if self.can_be_called() {
            settings.rejoin_wait_ms = ms(Some(self.rejoin_wait));
            settings.node_id_is_random = self.node_id.is_none();
        }
        settings.log_retention_entries = self.log_retention_entries;
        settings.log_retention_bytes = self.log_retention_bytes;
        settings.queue_requests_max = self.queue_requests_max;
        settings.queue_bytes_max = self.queue_bytes_max;
        settings.client_bytes_max = self.client_bytes_max;
        settings.gather_requests_max = self.gather_requests_max;
        settings.in_flight_entries_max = self.in_flight_entries_max;
        settings.log_retention_max_bytes =
            self.log_retention_max_bytes.max(self.log_retention_bytes);
        settings
    }

    /// Whether a cluster may know this node's address from an earlier run, and call it there.
    fn can_be_called(&self) -> bool {
        let network = self.surroundings.as_ref().map(|own| &own.network);
        let address = self.raft_advertised.as_ref().unwrap_or(&self.raft_address);
        !matches!(network, Some(Net::Links(_))) && !address.ends_with(":0")
    }

    /// Whether this node forms a cluster by itself if its directory is empty.
    pub(crate) fn forms_alone(&self) -> bool {
        self.join.is_empty() || self.bootstrap_expect == Some(1)
    }

    /// Whether what is registered suits the mode.
    pub(crate) fn check_functions(&self, mode: Mode) -> Result<(), NodeError> {
        match self.functions.first() {
            Some(name) if mode == Mode::Statement => Err(NodeError::refused(format!(
                "the function {name} can't be registered in statement mode: every node executes each write there and would \
                 have to get the same from it, which sqlrep can't check; use page mode, where the leader alone executes"
            ))),
            _ => Ok(()),
        }
    }

    /// Whether these contradict each other, as far as that can be told without looking at the machine.
    ///
    /// # Errors
    ///
    /// What is wrong and what to do.
    pub fn check(&self) -> Result<(), NodeError> {
        let functions = self.functions.check();
        functions.map_err(|failure| NodeError::refused(failure.to_string()))?;
        self.mode
            .map_or(Ok(()), |mode| self.check_functions(mode))?;
        let mut seen = BTreeSet::new();
        if let Some(twice) = self.join.iter().find(|address| !seen.insert(*address)) {
            return Err(NodeError::refused(format!(
                "{twice} stands twice in --join; name each node once"
            )));
        }
        self.check_founding().map_err(NodeError::refused)
    }

    fn check_founding(&self) -> Result<(), String> {
        let Some(expect) = self.bootstrap_expect else {
            return Ok(());
        };
        let named = self.join.len();
        if named == 0 {
            return Err(format!(
                "--bootstrap-expect {expect} needs --join; name the Raft addresses of all {expect} nodes"
            ));
        }
        let one_for_all = named == 1 && expect > 1 && is_name(&self.join[0]);
        if usize::try_from(expect) != Ok(named) && !one_for_all {
            return Err(format!(
                "--bootstrap-expect is {expect}, but --join names {named}; name all {expect} nodes, this one too, or \
                 one name that leads to all"
            ));
        }
        if !self.voter {
            return Err(
                "--non-voter contradicts --bootstrap-expect: founding nodes vote; drop one of the two"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 17: how much of the log stays is the operator's to say, and never more than what is held for a snapshot.
    #[test]
    fn retention_reaches_the_member() {
        let standard = NodeOptions::new("x");
        assert_eq!(standard.settings(), Settings::default());
        let long = NodeOptions {
            log_retention_entries: 7,
            log_retention_bytes: 2 << 30,
            ..standard
        };
        let settings = long.settings();
        assert_eq!(settings.log_retention_entries, 7);
        assert_eq!(settings.log_retention_bytes, 2 << 30);
        assert_eq!(settings.log_retention_max_bytes, 2 << 30);
    }

    #[test]
    fn only_a_node_with_a_fixed_address_waits_for_its_former_cluster() {
        let mut options = NodeOptions::new("x");
        assert_eq!(options.settings().rejoin_wait_ms, 0);
        options.raft_advertised = Some("db:4002".to_owned());
        let settings = options.settings();
        assert_eq!(settings.rejoin_wait_ms, 1500);
        assert!(settings.node_id_is_random);
    }

    #[test]
    fn contradictions_are_refused_by_name() {
        let options = |join: &[&str], expect, voter| NodeOptions {
            join: join.iter().map(|one| (*one).to_owned()).collect(),
            bootstrap_expect: expect,
            voter,
            ..NodeOptions::new("x")
        };
        let text = |options: NodeOptions| options.check().unwrap_err().to_string();
        assert!(text(options(&["a:1", "a:1"], None, true)).contains("twice"));
        assert!(text(options(&["a:1"], Some(1), false)).contains("--non-voter"));
        assert!(
            options(&["a:1", "b:1", "c:1"], Some(3), true)
                .check()
                .is_ok()
        );
        assert!(options(&["a:1"], None, false).check().is_ok());
        assert!(text(options(&["10.0.0.1:1"], Some(3), true)).contains("names 1"));
        assert!(text(options(&["a:1", "b:1"], Some(3), true)).contains("names 2"));
        assert!(options(&["a:1"], Some(3), true).check().is_ok());
    }
}
