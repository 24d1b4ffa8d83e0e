//! The node's implementation of [`Admin`]: status, metrics, health and membership changes.

use crate::Mode;
use crate::advertised::{self, AdvertisedAddresses};
use crate::backup::BackupState;
use crate::extensions::ExtensionState;
use crate::files::ScratchSpace;
use crate::mirror::MirrorStatus;
use crate::open::Replay;
use crate::peer::{self, Description, PeerRequest, PeerResponse};
use crate::service::NodeService;
use async_trait::async_trait;
use futures_util::future::join_all;
use sqlrep_core::{
    ClusterId, Comparison, DirectoryId, LogIndex, LogStore, MemberError, MemberStatus, NodeId, Role,
};
use sqlrep_env::{LatencyCounts, Moment, UnixMillis};
use sqlrep_raft_log::RaftLog;
use sqlrep_replica::Replica;
use sqlrep_service::{
    Admin, AdminError, AutoBackupStatus, Backup, BackupOptions, ByteStream, ChangeFeed, FileError,
    Health, Histogram, LoadOptions, Loaded, LogStatus, NodeStatus, NodeTls, RENAMED_METRICS,
    Role as ServiceRole, SqliteStatus, Status, Task, TaskStatus,
};
use sqlrep_sql::{Counters, Rules};
use sqlrep_store::Store;
use sqlrep_transport_tcp::TcpTransport;
use sqlrep_vfs::{Engine, PRAGMAS};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The node's immutable properties, and handles to the components that its status is read from.
pub(crate) struct NodeInfo {
    pub(crate) node: NodeId,
    pub(crate) directory: DirectoryId,
    pub(crate) directory_path: String,
    pub(crate) scratch: ScratchSpace,
    pub(crate) mode: Mode,
    pub(crate) description: Description,
    pub(crate) advertised: AdvertisedAddresses,
    pub(crate) raft_address: String,
    pub(crate) node_tls: Option<NodeTls>,
    pub(crate) engine: Engine,
    pub(crate) extensions: ExtensionState,
    pub(crate) store: Arc<Store>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) log: Arc<RaftLog>,
    pub(crate) replay: Replay,
    /// `None` if the application supplied its own transport.
    pub(crate) tcp: Option<Arc<TcpTransport>>,
    /// Returns how many times this node's checksum differed from the checksum in a log entry
    /// (safety rule 31: divergence).
    pub(crate) mismatches: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// `None` if no mirror is configured.
    pub(crate) mirror: Option<Arc<MirrorStatus>>,
    /// `None` if no continuous backup is configured.
    pub(crate) backup: Option<Arc<BackupState>>,
    /// `None` if no scheduled uploads are configured.
    pub(crate) auto_backup: tokio::sync::watch::Sender<Option<AutoBackupStatus>>,
    /// The results of the background tasks that the application runs.
    pub(crate) tasks: tokio::sync::watch::Sender<BTreeMap<Task, TaskStatus>>,
    /// Whether the node is still applying its options to the cluster settings.
    pub(crate) is_configuring: AtomicBool,
    /// The newest execution rules that this node allows.
    pub(crate) rules_max: Rules,
    pub(crate) started: Moment,
    pub(crate) started_wall: UnixMillis,
}

fn service_role(role: Role) -> ServiceRole {
    match role {
        Role::Leader => ServiceRole::Leader,
        Role::Follower => ServiceRole::Follower,
        Role::Candidate => ServiceRole::Candidate,
        Role::Learner => ServiceRole::Learner,
        Role::Stopped => ServiceRole::Shutdown,
    }
}

impl NodeInfo {
    fn sqlite(&self, readers: (usize, usize)) -> SqliteStatus {
        let (stats, end) = (self.store.stats(), self.store.committed());
        let (durable, page_bytes) = (self.store.durable(), self.store.page_size().bytes());
        let durable_index = durable.position.map(|position| LogIndex(position.index));
        let pragmas = |of: fn(&(&str, &str, &str)) -> String| {
            PRAGMAS
                .iter()
                .map(|one| (one.0.to_owned(), of(one)))
                .collect::<BTreeMap<_, _>>()
        };
        SqliteStatus {
            version: self.engine.version.clone(),
            compile_options: self.engine.compile_options.clone(),
            page_bytes,
            pages: stats.pages,
            version_bytes: stats.version_bytes,
            checksum: end.checksum.0,
            path: format!("{}/db/{}/main.db", self.directory_path, stats.generation),
            file_bytes: u64::from(durable.pages.0) * u64::from(page_bytes),
            log_bytes_behind: self.log.bytes_behind(durable_index),
            readers,
            reading_pragmas: pragmas(|one| one.1.to_owned()),
            writing_pragmas: pragmas(|one| one.2.to_owned()),
        }
    }

    fn links(&self) -> sqlrep_transport_tcp::Stats {
        let tcp = self.tcp.as_ref();
        tcp.map(|tcp| tcp.stats()).unwrap_or_default()
    }

    fn own(&self, leads: bool, voter: bool) -> NodeStatus {
        NodeStatus {
            id: self.node.name(),
            raft_address: self.raft_address.clone(),
            http_address: Some(self.description.http_address.clone()),
            version: Some(self.description.release.clone()),
            voter,
            reachable: true,
            leader: leads,
            matched: None,
            // There is no round trip, but rqlite's format omits a time of zero.
            took: Some(Duration::from_nanos(1)),
            error: None,
        }
    }
}

impl NodeService {
    /// Returns whether this node has applied the entries that it missed, including the genesis.
    pub(crate) fn is_caught_up(&self) -> bool {
        let status = self.member.status();
        status.caught_up && status.cluster.0 != 0
    }

    /// Requests a member's client address and release.
    pub(crate) async fn describe(
        &self,
        node: NodeId,
        wait_max: Duration,
    ) -> Result<Description, String> {
        let response = peer::call(&self.member, node, &PeerRequest::Describe, wait_max).await;
        match response.map_err(|error| error.to_string())? {
            PeerResponse::Describe(description) => Ok(description),
            PeerResponse::Rejected(what) => Err(what),
            _ => Err("the node sent an unexpected response".to_owned()),
        }
    }

    async fn probe_member(
        &self,
        node: NodeId,
        status: &MemberStatus,
        leader: Option<NodeId>,
        wait_max: Duration,
    ) -> NodeStatus {
        let leads = leader == Some(node);
        if node == self.info.node {
            return self.info.own(leads, status.voter);
        }
        let since = Instant::now();
        let described = self.describe(node, wait_max).await;
        let (http_address, version, error) = match described {
            Ok(description) => (
                Some(description.http_address),
                Some(description.release),
                None,
            ),
            Err(error) => (None, None, Some(error)),
        };
        let reachable = error.is_none();
        NodeStatus {
            id: node.name(),
            raft_address: status.peer.raft.clone(),
            http_address,
            version,
            voter: status.voter,
            reachable,
            leader: leads,
            matched: None,
            took: reachable.then(|| since.elapsed()),
            error,
        }
    }

    /// Returns a member's status from the Raft membership, without contacting the member.
    fn membership_status(
        node: NodeId,
        status: &MemberStatus,
        leader: Option<NodeId>,
    ) -> NodeStatus {
        NodeStatus {
            id: node.name(),
            raft_address: status.peer.raft.clone(),
            http_address: Some(status.peer.http_address().to_owned()),
            version: None,
            voter: status.voter,
            reachable: true,
            leader: leader == Some(node),
            matched: status.matched.map(|entry| entry.index),
            took: None,
            error: None,
        }
    }

    fn metrics(&self, status: &sqlrep_core::Status) -> BTreeMap<String, f64> {
        let (store, log) = (self.info.store.stats(), self.info.log.stats());
        let due = self.info.store.checkpoint_due();
        let checkpoints = self.info.replica.checkpoints();
        let counts = status.counts;
        let links = self.info.links();
        #[allow(
            clippy::cast_precision_loss,
            reason = "gauges may lose precision above 2^53"
        )]
        let number = |value: u64| value as f64;
        let count = |value: &AtomicU64| number(value.load(Ordering::Relaxed));
        let flag = |holds: bool| f64::from(u8::from(holds));
        let size = |value: usize| number(u64::try_from(value).unwrap_or(u64::MAX));
        let mut metrics = BTreeMap::from_iter(
            [
                ("state_machine_channel_entries", number(status.unapplied)),
                ("state_machine_channel_max", number(status.unapplied_max)),
                ("proposer_waiting_requests", size(status.waiting)),
                ("proposer_in_flight_entries", size(status.in_flight)),
                ("proposed_entries_total", number(counts.entries)),
                ("proposed_requests_total", number(counts.requests)),
                ("batch_requests_max", number(counts.gathered_max)),
                ("read_index_rounds_total", number(counts.read_rounds)),
                ("lease_rounds_total", number(counts.lease_rounds)),
                ("readers_waiting_requests", size(self.readers.queued())),
                ("readers_busy", size(self.readers.busy())),
                ("store_version_bytes", number(store.version_bytes)),
                ("store_spill_bytes", number(store.spill_bytes)),
                ("store_pins", size(store.pins)),
                ("store_pages", number(u64::from(store.pages))),
                ("checkpoint_due_bytes", number(due.image_bytes)),
                ("checkpoint_due_entries", number(due.entries)),
                ("checkpoints_total", number(checkpoints.completed)),
                ("checkpoint_failures_total", number(checkpoints.failed)),
                ("checkpoint_pages_total", number(checkpoints.pages)),
                ("checkpoint_bytes_written_total", number(checkpoints.bytes)),
                (
                    "checksum_mismatches_total",
                    number((self.info.mismatches)()),
                ),
                (
                    "internal_errors_total",
                    number(self.info.replica.internal_error_count()),
                ),
                ("divergence_checks_total", number(counts.trials)),
                ("state_repairs_total", number(counts.repairs)),
                (
                    "snapshot_sent_bytes_total",
                    number(counts.snapshot_sent_bytes),
                ),
                (
                    "snapshot_skipped_pages_total",
                    number(counts.snapshot_spared_pages),
                ),
                ("snapshot_resumes_total", number(counts.snapshot_resumes)),
                ("out_of_service", flag(status.out_of_service.is_some())),
                ("suspected", flag(status.in_doubt.is_some())),
                ("disk_full", flag(status.is_full)),
                (
                    "extension_differences",
                    size(self.info.extensions.difference_count()),
                ),
                ("log_bytes", number(log.file_bytes)),
                ("log_syncs_total", number(log.syncs)),
                ("log_written_bytes_total", number(log.bytes_written)),
                ("replayed_entries", number(self.info.replay.entries)),
                ("replayed_bytes", number(self.info.replay.bytes)),
                ("log_entries_total", number(log.entries_appended)),
                ("load_pages", count(&self.loading.pages)),
                ("load_replicated_pages", count(&self.loading.replicated)),
                ("links", number(links.links)),
                ("links_in_bytes_total", number(links.bytes_in)),
                ("links_out_bytes_total", number(links.bytes_out)),
                ("log_sync_last_seconds", log.last_sync.as_secs_f64()),
            ]
            .map(|(name, value)| (name.to_owned(), value))
            .into_iter()
            .chain(self.session_metrics()),
        );
        let mirror = self.info.mirror.iter().flat_map(|mirror| mirror.metrics());
        let local = mirror.chain(self.pages.metrics());
        metrics.extend(local.map(|(name, value)| (name.to_owned(), number(value))));
        let backup = self.info.backup.iter();
        metrics.extend(backup.flat_map(|shared| shared.metrics(self.env.clock.wall().0)));
        for (task, status) in self.tasks() {
            let values = [
                ("failing", flag(status.failing.is_some())),
                ("failures_total", number(status.failures)),
                ("successes_total", number(status.successes)),
            ];
            metrics.extend(values.map(|(name, value)| (format!("{}_{name}", task.name()), value)));
        }
        for (old, new) in RENAMED_METRICS {
            metrics.insert(old.to_owned(), metrics[new]);
        }
        metrics
    }

    fn session_metrics(&self) -> impl Iterator<Item = (String, f64)> {
        #[allow(
            clippy::cast_precision_loss,
            reason = "counters may lose precision above 2^53"
        )]
        let number = |value: u64| value as f64;
        let counts = self.sessions.counts();
        let open = u64::try_from(counts.open).unwrap_or(u64::MAX);
        let ended = counts.ended.into_iter();
        let ended = ended.map(|(word, count)| (format!("sessions_ended_{word}_total"), count));
        let all = [
            ("sessions_open".to_owned(), open),
            ("sessions_opened_total".to_owned(), counts.opened),
        ];
        all.into_iter()
            .chain(ended)
            .map(move |(name, value)| (name, number(value)))
    }

    fn histograms(&self) -> BTreeMap<String, Histogram> {
        let info = &self.info;
        BTreeMap::from(
            [
                ("write_seconds", self.writes.read()),
                ("query_seconds", self.queries.read()),
                ("log_sync_seconds", info.log.sync_times()),
                ("checkpoint_seconds", info.replica.checkpoint_times()),
            ]
            .map(|(name, read)| (name.to_owned(), histogram(read))),
        )
    }
}

/// Converts latency counts into a histogram in seconds, as Prometheus expects.
fn histogram(read: LatencyCounts) -> Histogram {
    Histogram {
        bounds_seconds: read.bounds.iter().map(Duration::as_secs_f64).collect(),
        counts: read.counts,
        sum_seconds: read.sum.as_secs_f64(),
    }
}

/// Returns the Raft ID of the member with the user-visible ID `name`.
fn find_member(members: &BTreeMap<NodeId, MemberStatus>, name: NodeId) -> Option<NodeId> {
    let is_it = |node: &&NodeId| node.name() == name.name();
    members.keys().find(is_it).copied()
}

pub(crate) fn admin_error(error: MemberError) -> AdminError {
    match error {
        MemberError::NotLeader { .. } => AdminError::NoLeader,
        MemberError::Timeout { waited } => AdminError::Timeout(waited),
        other => AdminError::Refused(other.to_string()),
    }
}

#[async_trait]
impl Admin for NodeService {
    fn status(&self) -> Status {
        let (status, info) = (self.member.status(), &self.info);
        let leads = status.role == Role::Leader;
        let voter = status.members.get(&info.node).is_some_and(|own| own.voter);
        let members: Vec<NodeStatus> = status
            .members
            .iter()
            .map(|(node, member)| Self::membership_status(*node, member, status.leader))
            .collect();
        let leader = members.iter().find(|member| member.leader).cloned();
        Status {
            node: info.node.name(),
            directory: info.directory,
            cluster: status.cluster,
            mode: info.mode.to_string(),
            raft_address: info.raft_address.clone(),
            http_address: info.description.http_address.clone(),
            node_tls: info.node_tls,
            role: service_role(status.role),
            voter,
            term: status.term,
            leader,
            last_contact: if leads {
                Some(Duration::ZERO)
            } else {
                status.contact
            },
            members,
            out_of_service: status.out_of_service.clone(),
            in_doubt: status.in_doubt.clone(),
            log: LogStatus {
                last: status.last,
                committed: status.committed.map(|id| id.index),
                applied: status.applied,
                durable: status.durable,
                purged: status.purged,
                unapplied: status.unapplied,
                bytes: info.log.stats().file_bytes,
            },
            sqlite: info.sqlite((self.readers.count(), self.readers.busy())),
            settings: self.shared_settings.get().describe(),
            metrics: self.metrics(&status),
            histograms: self.histograms(),
            started_unix_ms: info.started_wall.0,
            uptime: self.env.clock.now().since(info.started),
            directory_path: info.directory_path.clone(),
            backup: (info.backup.as_ref()).map(|shared| shared.status(self.env.clock.wall().0)),
        }
    }

    fn role(&self) -> ServiceRole {
        service_role(self.member.role())
    }

    fn writer_holder(&self) -> Option<sqlrep_core::WriterHolder> {
        self.member.writer_holder()
    }

    fn cluster(&self) -> ClusterId {
        self.member.cluster()
    }

    fn applied_index(&self) -> Option<LogIndex> {
        self.member.applied().borrow().map(|entry| entry.index)
    }

    async fn nodes(&self, wait_max: Duration) -> Vec<NodeStatus> {
        let status = self.member.status();
        let probes = status
            .members
            .iter()
            .map(|(node, member)| self.probe_member(*node, member, status.leader, wait_max));
        join_all(probes).await
    }

    async fn health(&self, sync: bool, wait_max: Duration) -> Health {
        let status = self.member.status();
        let leader_contact = match status.leader {
            None => Err("leader does not exist".to_owned()),
            Some(leader) if leader == self.info.node => Ok(()),
            Some(leader) => self.probe_leader(leader, status.contact, wait_max).await,
        };
        // Without a leader, the node isn't ready whatever a wait would show.
        let waits = sync && leader_contact.is_ok();
        let reached = if waits {
            let reached = self.member.catch_up(wait_max).await;
            reached.map_err(|error| error.to_string())
        } else {
            leader_contact.clone()
        };
        let sync = sync.then_some(reached);
        // Read the status again, because the waits above may have been long.
        let status = self.member.status();
        let database = self.probe_database(waits, wait_max).await;
        Health {
            leader: status.leader.is_some(),
            leader_contact,
            store: self.is_caught_up()
                && self.check_gate().is_ok()
                && status.out_of_service.is_none()
                && !self.info.is_configuring.load(Ordering::Acquire),
            sync,
            database,
        }
    }

    async fn leader(&self, wait_max: Duration) -> Option<NodeStatus> {
        let status = self.member.status();
        let leader = status.leader?;
        let member = status.members.get(&leader)?;
        let probed = self
            .probe_member(leader, member, Some(leader), wait_max)
            .await;
        // The membership records the leader's advertised address even if it is unreachable.
        let http_address = probed
            .http_address
            .clone()
            .or_else(|| Some(member.peer.http_address().to_owned()));
        Some(NodeStatus {
            http_address,
            ..probed
        })
    }

    async fn dqlite_address(
        &self,
        node: NodeId,
        wait_max: Duration,
    ) -> Result<Option<String>, AdminError> {
        self.advertised_address(node, advertised::LEGACY_PROTOCOL, wait_max)
            .await
    }

    async fn advertised_address(
        &self,
        node: NodeId,
        protocol: &str,
        wait_max: Duration,
    ) -> Result<Option<String>, AdminError> {
        if node.name() == self.info.node.name() {
            return Ok(self.info.advertised.get(protocol));
        }
        let unknown = || AdminError::UnknownNode(node.to_string());
        let node = find_member(&self.member.status().members, node).ok_or_else(unknown)?;
        let response =
            peer::call(&self.member, node, &advertised::request(protocol), wait_max).await;
        match response.map_err(|error| AdminError::Refused(error.to_string()))? {
            PeerResponse::Address(address) => Ok(address),
            // An older release rejects the request, and does not serve the protocol either.
            _ => Ok(None),
        }
    }

    async fn compare(&self, wait_max: Duration) -> Comparison {
        let mut found = self.member.compare(wait_max).await;
        for member in &mut found.members {
            member.node = member.node.name();
        }
        found
    }

    async fn remove(&self, node: NodeId, wait_max: Duration) -> Result<(), AdminError> {
        let members = self.member.status().members;
        // A node that is missing from the local membership may still be a member, so let the leader
        // decide.
        let node = find_member(&members, node).unwrap_or(node);
        self.member
            .remove(node, wait_max)
            .await
            .map_err(admin_error)
    }

    async fn set_vote(
        &self,
        node: NodeId,
        votes: bool,
        wait_max: Duration,
    ) -> Result<(), AdminError> {
        let unknown = || AdminError::UnknownNode(node.to_string());
        let node = find_member(&self.member.status().members, node).ok_or_else(unknown)?;
        let changed = self.member.set_vote(node, votes, wait_max).await;
        changed.map_err(admin_error)
    }

    async fn step_down(&self, to: Option<NodeId>, wait_max: Duration) -> Result<(), AdminError> {
        let status = self.member.status();
        let to = match to {
            Some(name) => {
                let unknown = || AdminError::UnknownNode(name.to_string());
                Some(find_member(&status.members, name).ok_or_else(unknown)?)
            }
            None => None,
        };
        if to.is_some() && status.leader == to {
            return Err(AdminError::AlreadyLeader);
        }
        self.member
            .transfer(to, wait_max)
            .await
            .map_err(admin_error)
    }

    async fn checkpoint(&self) -> Result<bool, AdminError> {
        Box::pin(self.checkpoint_all()).await
    }

    async fn change_settings(
        &self,
        values: BTreeMap<String, String>,
        wait_max: Duration,
    ) -> Result<BTreeMap<String, String>, AdminError> {
        self.replicate_settings(&values, wait_max).await
    }

    async fn backup(&self, options: BackupOptions) -> Result<Backup, FileError> {
        self.admit(options.wait_max).await?;
        self.stream_backup(options).await
    }

    fn auto_backup_status(&self) -> Option<AutoBackupStatus> {
        self.info.auto_backup.borrow().clone()
    }

    fn tasks(&self) -> BTreeMap<Task, TaskStatus> {
        self.info.tasks.borrow().clone()
    }

    fn extensions(&self) -> sqlrep_service::ExtensionStatus {
        self.info.extensions.status(&self.info.directory_path)
    }

    fn backed_up_index(&self) -> Option<LogIndex> {
        self.info.backup.as_ref()?.index()
    }

    fn change_feed(&self) -> Option<Arc<dyn ChangeFeed>> {
        Some(self.feed.clone())
    }

    async fn backed_up(&self, index: LogIndex, wait_max: Duration) -> Result<(), AdminError> {
        self.await_backup(index, wait_max).await
    }

    async fn load(
        &self,
        file: Box<dyn ByteStream>,
        options: LoadOptions,
    ) -> Result<Loaded, FileError> {
        Ok(self.load_with_counters(file, options).await?.0)
    }

    async fn load_with_counters(
        &self,
        file: Box<dyn ByteStream>,
        options: LoadOptions,
    ) -> Result<(Loaded, Counters), FileError> {
        self.admit(crate::WRITE_WAIT_MAX).await?;
        let loaded = Box::pin(self.load_upload(file, options, None)).await?;
        self.log_missing_parts(loaded.0.index).await;
        Ok(loaded)
    }

    async fn missing_parts(&self) -> Result<Vec<String>, FileError> {
        self.find_missing_parts().await
    }
}
