//! The options that a node is started with.

use crate::{ContinuousBackup, JoinAuthorizer, Mode, NodeError};
use sqlrep_core::{KeyLimits, NodeId, Settings, Transport, has_host_name};
use sqlrep_disk::Disk;
use sqlrep_env::{Clock, Env};
use sqlrep_host::duties::Port;
use sqlrep_service::catalog::DEFAULT_DATABASE;
use sqlrep_sql::{Functions, Rules};
use sqlrep_state_machine::CheckpointPolicy;
use sqlrep_transport_tcp::{LinkTls, Sockets};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A set of heartbeat and election timeouts for a type of deployment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// For hosts that share their disk or network with other workloads. Failover takes about 1.5 s.
    #[default]
    Standard,
    /// For dedicated hosts with fast disks. Failover takes up to 0.5 s.
    Fast,
    /// For round-trip times of up to 150 ms between nodes, or disk syncs of up to 200 ms. Failover
    /// takes up to 4 s.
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

/// A custom network that replaces the host's TCP stack.
#[derive(Clone)]
pub enum Net {
    /// A complete transport, used without a handshake. The node uses exactly the configured ID,
    /// which must never be reused for another data directory.
    Links(Arc<dyn Transport>),
    /// Custom sockets, over which the node runs its own handshake and framing.
    Sockets(Arc<dyn Sockets>),
}

/// A replacement for the host's disk, network and clock. It is used for simulations, and for
/// running several nodes in one process without sockets.
#[derive(Clone)]
pub struct Platform {
    /// The data directory.
    pub disk: Arc<dyn Disk>,
    /// The network to the other nodes.
    pub network: Net,
    /// The clock, entropy source and executor.
    pub env: Env,
}

impl fmt::Debug for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Platform")
    }
}

/// The application's own sockets.
#[derive(Clone)]
pub struct OwnSockets(pub Arc<dyn Sockets>);

impl fmt::Debug for OwnSockets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnSockets")
    }
}

/// The configuration of a node. The same options can be used for the first start and for restarts.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeOptions {
    /// The data directory.
    pub directory: PathBuf,
    /// The replication mode. `None` uses the mode stored in the data directory, or page mode for a
    /// new directory. See also [`Node::required_mode`](crate::Node::required_mode).
    pub mode: Option<Mode>,
    /// The user-visible node ID: a number, or a name from [`NodeId::named`]. It can be reused after
    /// the disk is replaced. `None` uses the ID stored in the data directory, or `default_node_id`.
    pub node_id: Option<NodeId>,
    /// The ID for a new data directory if `node_id` is `None`. With the default, `None`, the ID is
    /// random.
    pub default_node_id: Option<NodeId>,
    /// The `host:port` on which to listen for other nodes.
    pub raft_address: String,
    /// The `host:port` at which other nodes reach this node. `None` uses the listening address.
    pub raft_advertised: Option<String>,
    /// The `host:port` at which HTTP clients reach this node, as shown by `/nodes` and in
    /// redirects.
    pub http_advertised: String,
    /// The `host:port` at which this node serves each additional client protocol, by protocol
    /// name. Any member can look these up with [`sqlrep_service::Admin::advertised_address`].
    pub advertised: BTreeMap<String, String>,
    /// The Raft addresses of the members to join. They may include this node's own address.
    pub join: Vec<String>,
    /// Forms a cluster of this many nodes once all nodes in `join` are reachable and empty.
    pub bootstrap_expect: Option<u32>,
    /// Whether the node joins as a voter rather than as a read replica.
    pub voter: bool,
    /// Time after which the leader removes an unresponsive voter. With the default, `None`, voters
    /// are never removed automatically.
    pub reap_voter_after: Option<Duration>,
    /// Time after which the leader removes an unresponsive read replica. With the default, `None`,
    /// read replicas are never removed automatically.
    pub reap_learner_after: Option<Duration>,
    /// Whether a node that was removed from its cluster joins it again when it next starts with
    /// `join` addresses. Defaults to `false`.
    pub rejoin_after_removal: bool,
    /// Whether an empty node without `join` addresses waits until its cluster calls it.
    pub join_only: bool,
    /// A label for the source of this node's data, which other nodes can read with
    /// [`rendezvous::origin`](crate::rendezvous::origin). It consists of up to 64 ASCII letters and
    /// digits. Defaults to `None`.
    pub origin: Option<String>,
    /// Whether the application is going to load initial data, for which a new cluster then waits.
    pub has_initial_data: bool,
    /// Cluster settings by name. Omitted settings keep the cluster's value or their default. On a
    /// restart, a new value for `foreign_keys`, `writers_wait`, `driver_foreign_keys`,
    /// `driver_drop_keeps_rows`, `key_expiry_by_age`, `pipelined_transactions`, `change_feed` or
    /// `local_time` changes the setting for the whole cluster. So does a longer `backup_retention`.
    pub cluster_settings: BTreeMap<String, String>,
    /// For tests: replaces the cluster's limits for idempotency keys, which can't be as small. It
    /// must be equal on all nodes and at every start.
    pub key_limits: Option<KeyLimits>,
    /// For tests: the age from which `key_expiry_by_age` may expire a key.
    pub key_age: Duration,
    /// The heartbeat and election timeouts.
    pub profile: Profile,
    /// This node's preference for being the leader. The leader transfers leadership to a voter with
    /// a higher value once that voter has been healthy for 10 s. It has no effect with a custom
    /// transport. Defaults to 0.
    pub leader_priority: i32,
    /// The name of the rack or zone that this node shares with the nodes that may fail together
    /// with it. With the cluster setting `voters`, the leader spreads the votes over these names.
    /// Empty by default.
    pub failure_domain: String,
    /// The execution time from which a request is logged as slow. `None` disables that log.
    /// Defaults to 1 s.
    pub slow_query_time: Option<Duration>,
    /// Memory limit in bytes for page images. Defaults to 128 MiB.
    pub version_bytes_max: u64,
    /// Memory limit in bytes for one transaction, including its journal and temporary files.
    /// Anything above it spills to scratch files. Defaults to 32 MiB.
    pub transaction_bytes_max: u64,
    /// Size in bytes of the cache of recent log entries, from which followers are served. Defaults
    /// to 8 MiB.
    pub log_cache_bytes_max: usize,
    /// Maximum total size in bytes of the writes queued on the leader. A larger write is admitted
    /// on its own. Defaults to 32 MiB.
    pub queue_bytes_max: usize,
    /// Size in bytes of its unsynced entries above which the leader delays new ones.
    pub unsynced_bytes_max: usize,
    /// Maximum total size in bytes of this node's in-flight requests to other nodes. The same limit
    /// applies to the incoming requests from each node. A larger request is admitted on its own.
    /// Defaults to 32 MiB.
    pub client_bytes_max: usize,
    /// Maximum total size in bytes of the rows buffered by all concurrent queries. Defaults to 64
    /// MiB, the maximum result size of one query.
    pub read_bytes_max: u64,
    /// Memory limit in bytes for SQLite across all queries and sessions. A write has a separate
    /// limit of the same size, unless another member has a lower limit or the cluster setting
    /// `write_memory_bytes_max` is set. Defaults to 1 GiB.
    pub sql_memory_bytes_max: u64,
    /// Maximum size in bytes of the spill file for page images. Defaults to 4 GiB.
    pub spill_bytes_max: u64,
    /// Number of reader connections. Defaults to 4.
    pub readers: usize,
    /// Maximum number of queries waiting for a reader. Further queries are rejected immediately.
    /// Defaults to 4,096.
    pub read_queue_max: usize,
    /// Maximum number of writes queued on the leader. Further writes are rejected immediately.
    /// Defaults to 16,384.
    pub queue_requests_max: usize,
    /// Maximum number of requests that the leader batches into one log entry. Defaults to 4,096. A
    /// value of 1 disables group commit.
    pub gather_requests_max: usize,
    /// Maximum number of entries that the leader has proposed but not yet applied. Defaults to 3,
    /// so that applying, syncing and batching can overlap.
    pub in_flight_entries_max: usize,
    /// Number of already checkpointed entries that the log retains for lagging nodes. A node that
    /// needs older entries is sent a snapshot. Defaults to 100,000.
    pub log_retention_entries: u64,
    /// Maximum size in bytes of the retained entries. The lower of the two retention limits
    /// applies. Defaults to 64 MiB.
    pub log_retention_bytes: u64,
    /// Maximum size in bytes of the log that is retained for a node that is slow or is receiving a
    /// snapshot. Beyond it, the log is purged and the node is sent a new snapshot (safety rule 17:
    /// log retention). Values below `log_retention_bytes` are raised to it. Defaults to 1 GiB.
    pub log_retention_max_bytes: u64,
    /// The newest version of statement mode's execution rules that this node allows. Defaults to
    /// the newest version. While any member is limited to an older version, the whole cluster uses
    /// that version, so its members can be downgraded to a release that supports it. Below version
    /// 6, `writers_wait`, `driver_foreign_keys` and `pipelined_transactions` must be off, and are
    /// off by default. Below version 7, `change_feed` must be off. Below version 9,
    /// `driver_drop_keeps_rows` must be off, and is off by default. The same applies to
    /// `key_expiry_by_age` below version 10.
    pub rules_max: Rules,
    /// Size in bytes of a log segment file. Defaults to 64 MiB.
    pub log_segment_bytes: u64,
    /// Maximum size in bytes of the change events that this node stores while the cluster setting
    /// `change_feed` is on. The oldest events are deleted first. Defaults to 256 MiB.
    pub change_feed_bytes_max: u64,
    /// The thresholds at which the state is checkpointed to the database file.
    pub checkpoint: CheckpointPolicy,
    /// Application-defined SQL functions, registered on every connection of the node. They are
    /// supported only in page mode. In statement mode every node would have to compute the same
    /// results, which cannot be verified.
    pub functions: Functions,
    /// The loadable SQLite extensions: shared libraries, directories of them, and zip or tar.gz
    /// archives. They are copied to the data directory at startup, and loaded into every connection
    /// of the node. They run with the privileges of the process, and require page mode. Empty by
    /// default.
    pub extensions: Vec<PathBuf>,
    /// Timeout for forming or joining a cluster. Defaults to ten years, which is effectively
    /// unlimited.
    pub enter_wait_max: Duration,
    /// Time that a node with an empty directory waits before it forms a cluster by itself. If its
    /// former cluster contacts it during that time, the node rejoins that cluster or refuses to
    /// start. Defaults to 1.5 s. The node does not wait if it uses port 0 or [`Net::Links`].
    pub rejoin_wait: Duration,
    /// Minimum duration of each disk sync, for simulating a slow disk on a fast one. The default,
    /// `None`, adds no delay.
    pub sync_floor: Option<Duration>,
    /// TLS for connections between nodes. With the default, `None`, traffic is unencrypted and
    /// peers are not authenticated.
    pub tls: Option<LinkTls>,
    /// Whether a port may be on a network address although it doesn't authenticate. On a server
    /// with a mount, this also admits all local users to such ports. Default: false.
    pub allow_unauthenticated: bool,
    /// Authorizes joining nodes and supplies this node's own credentials. With the default, `None`,
    /// any node that can reach the Raft port may join.
    pub join_authorizer: Option<Arc<dyn JoinAuthorizer>>,
    /// The path of an ordinary SQLite file that follows this node's applied state, for other
    /// applications to read. Defaults to `None`.
    pub mirror: Option<PathBuf>,
    /// Like `mirror`, for the databases with these names.
    pub named_mirrors: Vec<(String, PathBuf)>,
    /// The cluster's continuous backup, which the leader keeps up to date. Defaults to `None`.
    pub backup: Option<ContinuousBackup>,
    /// The owners whose existing backup at the `backup` destination this cluster may replace. Empty
    /// by default.
    pub backup_takeover: Vec<sqlrep_backup::Owner>,
    /// A replacement for the host's clock. It is ignored if `platform` is set. Defaults to
    /// `None`.
    pub clock: Option<Arc<dyn Clock>>,
    /// A replacement for the host's disk, network and clock. Defaults to `None`.
    pub platform: Option<Platform>,
    /// A replacement for TCP. It is ignored if `platform` is set.
    pub sockets: Option<OwnSockets>,
    /// The host directory in which the `platform` disk stores `tmp/scratch-*`. SQLite opens
    /// these files by path, so if `platform` is set, this directory is required to load a file
    /// or a long SQL script.
    pub scratch_directory: Option<PathBuf>,
}

impl NodeOptions {
    /// Returns the name of each mirror's database, and its path.
    pub fn mirrors(&self) -> impl Iterator<Item = (&str, &PathBuf)> {
        let default = self.mirror.iter().map(|path| (DEFAULT_DATABASE, path));
        default.chain(
            self.named_mirrors
                .iter()
                .map(|(name, path)| (name.as_str(), path)),
        )
    }

    /// Returns the options for a single node that stores its data in `directory` and listens on a
    /// free loopback port.
    #[must_use]
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        let settings = Settings::default();
        Self {
            directory: directory.into(),
            mode: None,
            node_id: None,
            default_node_id: None,
            raft_address: "127.0.0.1:0".to_owned(),
            raft_advertised: None,
            http_advertised: String::new(),
            advertised: BTreeMap::new(),
            join: Vec::new(),
            bootstrap_expect: None,
            voter: true,
            reap_voter_after: None,
            reap_learner_after: None,
            rejoin_after_removal: false,
            join_only: false,
            origin: None,
            has_initial_data: false,
            cluster_settings: BTreeMap::new(),
            key_limits: None,
            key_age: Duration::from_millis(settings.key_age_ms),
            profile: Profile::Standard,
            leader_priority: 0,
            failure_domain: String::new(),
            slow_query_time: Some(Duration::from_secs(1)),
            version_bytes_max: 128 << 20,
            transaction_bytes_max: 32 << 20,
            log_cache_bytes_max: 8 << 20,
            queue_bytes_max: settings.queue_bytes_max,
            unsynced_bytes_max: settings.unsynced_bytes_max,
            client_bytes_max: settings.client_bytes_max,
            read_bytes_max: sqlrep_sql::READ_BYTES_MAX,
            sql_memory_bytes_max: sqlrep_state_machine::SQL_MEMORY_BYTES_DEFAULT,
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
            change_feed_bytes_max: 256 << 20,
            checkpoint: CheckpointPolicy::default(),
            functions: Functions::default(),
            extensions: Vec::new(),
            enter_wait_max: Duration::from_secs(10 * 365 * 24 * 3600),
            rejoin_wait: sqlrep_host::duties::REJOIN_WAIT,
            sync_floor: None,
            tls: None,
            allow_unauthenticated: false,
            join_authorizer: None,
            mirror: None,
            named_mirrors: Vec::new(),
            backup: None,
            backup_takeover: Vec::new(),
            clock: None,
            platform: None,
            sockets: None,
            scratch_directory: None,
        }
    }

    /// Returns whether every peer must present a trusted certificate.
    #[must_use]
    pub fn authenticates_peers(&self) -> bool {
        let tls = self.tls.as_ref();
        tls.is_some_and(|tls| tls.acceptor.verifies_clients() && !tls.plain_too)
    }

    /// Returns the Raft port, unless another network replaces TCP.
    #[must_use]
    pub fn raft_port(&self) -> Option<Port> {
        let is_tcp = self.platform.is_none() && self.sockets.is_none();
        is_tcp.then(|| Port {
            name: Port::RAFT,
            address: self.raft_address.clone(),
            authenticates: self.authenticates_peers(),
        })
    }

    /// Returns the settings for `core`. The retention limit for lagging nodes is at least the
    /// normal retention size.
    pub(crate) fn settings(&self) -> Settings {
        let mut settings = self.profile.settings();
        let ms = |time: Option<Duration>| {
            let ms = time.unwrap_or_default().as_millis();
            u64::try_from(ms).unwrap_or(u64::MAX)
        };
        settings.reap_voter_ms = ms(self.reap_voter_after);
        settings.reap_learner_ms = ms(self.reap_learner_after);
        settings.leader_priority = self.leader_priority;
        settings.rejoin_after_removal = self.rejoin_after_removal;
        settings.key_age_ms = ms(Some(self.key_age));
        settings.join_only = self.join_only;
        // Without TLS, any caller could collect this node's credentials.
        settings.follows_callers =
            self.join_only || self.tls.as_ref().is_some_and(|tls| !tls.plain_too);
        if self.can_be_called() {
            settings.rejoin_wait_ms = ms(Some(self.rejoin_wait));
            settings.node_id_is_random = self.node_id.is_none();
        }
        settings.log_retention_entries = self.log_retention_entries;
        settings.log_retention_bytes = self.log_retention_bytes;
        settings.queue_requests_max = self.queue_requests_max;
        settings.queue_bytes_max = self.queue_bytes_max;
        settings.unsynced_bytes_max = self.unsynced_bytes_max;
        settings.client_bytes_max = self.client_bytes_max;
        settings.gather_requests_max = self.gather_requests_max;
        settings.in_flight_entries_max = self.in_flight_entries_max;
        settings.log_retention_max_bytes =
            self.log_retention_max_bytes.max(self.log_retention_bytes);
        settings
    }

    /// Returns whether a cluster could know this node's address from an earlier run and contact it
    /// there.
    fn can_be_called(&self) -> bool {
        let network = self.platform.as_ref().map(|own| &own.network);
        let address = self.raft_advertised.as_ref().unwrap_or(&self.raft_address);
        !matches!(network, Some(Net::Links(_))) && !address.ends_with(":0")
    }

    /// Returns whether this node forms a cluster by itself if its directory is empty.
    #[must_use]
    pub fn forms_alone(&self) -> bool {
        self.join.is_empty() || self.bootstrap_expect == Some(1)
    }

    /// Returns the name for a new data directory, unless it is random.
    pub(crate) fn new_name(&self) -> Option<NodeId> {
        self.node_id.or(self.default_node_id)
    }

    /// Checks that the registered SQL functions and extensions are supported in `mode`.
    pub(crate) fn check_functions(&self, mode: Mode) -> Result<(), NodeError> {
        if mode == Mode::Statement && !self.extensions.is_empty() {
            return Err(NodeError::rejected(
                "--extensions-path requires page mode, but this node's cluster uses statement \
                 mode: every node executes each write, and sqlrep cannot verify that an extension \
                 gives the same result on all of them",
            ));
        }
        match self.functions.first() {
            Some(name) if mode == Mode::Statement => Err(NodeError::rejected(format!(
                "the function {name} can't be registered in statement mode: every node executes \
                 each write, and sqlrep cannot verify that the function returns the same result \
                 on all of them; use page mode, where only the leader executes writes"
            ))),
            _ => Ok(()),
        }
    }

    /// Checks the options for contradictions, without accessing the disk or the network.
    ///
    /// # Errors
    ///
    /// Returns a message that describes the problem and how to fix it.
    pub fn check(&self) -> Result<(), NodeError> {
        let functions = self.functions.check();
        functions.map_err(|failure| NodeError::rejected(failure.to_string()))?;
        self.mode
            .map_or(Ok(()), |mode| self.check_functions(mode))?;
        if self.extensions.contains(&PathBuf::new()) {
            return Err(NodeError::rejected(
                "--extensions-path contains an empty path; remove it, or the extra comma",
            ));
        }
        let is_label = |text: &String| {
            text.len() <= 64 && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
        };
        if let Some(origin) = self.origin.as_ref().filter(|origin| !is_label(origin)) {
            return Err(NodeError::rejected(format!(
                "invalid origin {origin:?}: expected up to 64 ASCII letters and digits"
            )));
        }
        let mut seen = BTreeSet::new();
        if let Some(twice) = self.join.iter().find(|address| !seen.insert(*address)) {
            return Err(NodeError::rejected(format!(
                "{twice} appears twice in --join; list each node once"
            )));
        }
        self.check_bootstrap().map_err(NodeError::rejected)
    }

    fn check_bootstrap(&self) -> Result<(), String> {
        let Some(expect) = self.bootstrap_expect else {
            return Ok(());
        };
        let named = self.join.len();
        if named == 0 {
            return Err(format!(
                "--bootstrap-expect {expect} needs --join; list the Raft addresses of all \
                 {expect} nodes"
            ));
        }
        let one_for_all = named == 1 && expect > 1 && has_host_name(&self.join[0]);
        if usize::try_from(expect) != Ok(named) && !one_for_all {
            return Err(format!(
                "--bootstrap-expect is {expect}, but --join lists {named}; list all {expect} \
                 nodes including this one, or one DNS name that resolves to all of them"
            ));
        }
        if !self.voter {
            return Err(
                "--non-voter conflicts with --bootstrap-expect, because the initial members must \
                 be voters; remove one of the two flags"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 17: log retention is configurable, and the limit for lagging nodes is never below the
    /// normal retention size.
    #[test]
    fn retention_options_are_passed_to_core() {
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
    fn conflicting_options_are_rejected_by_name() {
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
        assert!(text(options(&["10.0.0.1:1"], Some(3), true)).contains("lists 1"));
        assert!(text(options(&["a:1", "b:1"], Some(3), true)).contains("lists 2"));
        assert!(options(&["a:1"], Some(3), true).check().is_ok());
    }
}
