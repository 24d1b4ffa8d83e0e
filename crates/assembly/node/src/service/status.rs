//! Collects the status and the metrics of a node from its components.

use super::database::DatabaseService;
use super::extras::Extras;
use super::problems::is_reachable;
use crate::cluster::Members;
use crate::extensions::ExtensionState;
use sqlrep_core::{DirectoryId, LogIndex, LogStore, MemberStatus, NodeId, Role};
use sqlrep_disk::{Disk, DiskError};
use sqlrep_engine::machine::Machine;
use sqlrep_engine::peer::Peers;
use sqlrep_engine::tasks::Tasks;
use sqlrep_env::{Clock, LatencyCounts, Moment, UnixMillis};
use sqlrep_feed::mirror::MirrorStatus;
use sqlrep_raft_log::RaftLog;
use sqlrep_service::{
    Histogram, LogStatus, NodeStatus, NodeTls, Role as ServiceRole, SqliteStatus, Status,
};
use sqlrep_vfs::{Engine, PRAGMAS};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The node's immutable properties, and handles to the components that its status is read from.
pub(crate) struct NodeInfo {
    pub(crate) directory: DirectoryId,
    pub(crate) directory_path: String,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) link_tls: Option<crate::LinkTls>,
    pub(crate) engine: Engine,
    pub(crate) extensions: Arc<ExtensionState>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) log: Arc<RaftLog>,
    pub(crate) replay: Replay,
    pub(crate) tasks: Tasks,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) started: Moment,
    pub(crate) started_wall: UnixMillis,
}

/// The part of the log after the last checkpoint. A restart replays it once it is known to be
/// committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replay {
    pub(crate) entries: u64,
    /// Size in bytes of the frames to replay.
    pub(crate) bytes: u64,
}

pub(super) fn service_role(role: Role) -> ServiceRole {
    match role {
        Role::Leader => ServiceRole::Leader,
        Role::Follower => ServiceRole::Follower,
        Role::Candidate => ServiceRole::Candidate,
        Role::Learner => ServiceRole::Learner,
        Role::Stopped => ServiceRole::Shutdown,
    }
}

impl NodeInfo {
    pub(super) fn status(
        &self,
        own: &Members,
        database: &DatabaseService,
        extras: &Extras,
    ) -> Status {
        let (status, node) = (own.peers.member.status(), own.peers.node);
        let leads = status.role == Role::Leader;
        let voter = status.members.get(&node).is_some_and(|own| own.voter);
        let members: Vec<NodeStatus> = status
            .members
            .iter()
            .map(|(node, member)| Self::membership_status(*node, member, status.leader))
            .collect();
        let leader = members.iter().find(|member| member.leader).cloned();
        Status {
            node: node.name(),
            directory: self.directory,
            cluster: status.cluster,
            mode: database.storage.mode.to_string(),
            raft_address: own.raft_address.clone(),
            http_address: own.description.http_address.clone(),
            node_tls: self.link_tls.as_ref().map(|tls| NodeTls {
                plain_too: tls.plain_too,
            }),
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
                bytes: self.log.stats().file_bytes,
            },
            sqlite: self.sqlite(database),
            settings: database.storage.settings.get().describe(),
            metrics: self.metrics(&own.peers, &status, database, extras),
            histograms: self.histograms(database, extras),
            started_unix_ms: self.started_wall.0,
            uptime: self.clock.now().since(self.started),
            directory_path: self.directory_path.clone(),
            backup: (extras.backups.continuous.as_ref())
                .map(|shared| shared.status(self.clock.wall().0)),
        }
    }

    fn sqlite(&self, database: &DatabaseService) -> SqliteStatus {
        let (store, readers) = (database.storage.store(), &database.queries.readers);
        let (stats, end) = (store.stats(), store.committed());
        let (durable, page_bytes) = (store.durable(), store.page_size().bytes());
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
            readers: {
                let busy = readers.busy();
                (readers.count().max(busy), busy)
            },
            reading_pragmas: pragmas(|one| one.1.to_owned()),
            writing_pragmas: pragmas(|one| one.2.to_owned()),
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

    fn metrics(
        &self,
        peers: &Peers,
        status: &sqlrep_core::Status,
        database: &DatabaseService,
        extras: &Extras,
    ) -> BTreeMap<String, f64> {
        let (log, counts) = (self.log.stats(), status.counts);
        let links = peers
            .tcp
            .as_ref()
            .map(|tcp| tcp.stats())
            .unwrap_or_default();
        let flag = |holds: bool| f64::from(u8::from(holds));
        let values = [
            ("state_machine_channel_entries", number(status.unapplied)),
            ("state_machine_channel_max", number(status.unapplied_max)),
            ("proposer_waiting_requests", size(status.waiting)),
            ("proposer_in_flight_entries", size(status.in_flight)),
            ("proposed_entries_total", number(counts.entries)),
            ("proposed_requests_total", number(counts.requests)),
            ("batch_requests_max", number(counts.gathered_max)),
            ("read_index_rounds_total", number(counts.read_rounds)),
            ("lease_rounds_total", number(counts.lease_rounds)),
            (
                "checksum_mismatches_total",
                number(sqlrep_state_machine::Mode::checksum_mismatches(
                    &*self.machine,
                )),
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
                size(self.extensions.difference_count()),
            ),
            ("key_table_bytes", number(status.key_bytes)),
            ("log_unsynced_bytes", size(status.unsynced_bytes)),
            ("log_syncs_total", number(log.syncs)),
            ("log_written_bytes_total", number(log.bytes_written)),
            ("replayed_entries", number(self.replay.entries)),
            ("replayed_bytes", number(self.replay.bytes)),
            ("log_entries_total", number(log.entries_appended)),
            ("links", number(links.links)),
            ("links_in_bytes_total", number(links.bytes_in)),
            ("links_out_bytes_total", number(links.bytes_out)),
            ("log_sync_last_seconds", log.last_sync.as_secs_f64()),
        ];
        let mut metrics = database_metrics(database, extras, self.clock.wall());
        metrics.extend(values.map(|(name, value)| (name.to_owned(), value)));
        if let Err(error) = self.add_disk_space(&mut metrics) {
            tracing::debug!(%error, "failed to read the disk's free space");
        }
        for (task, status) in self.tasks.statuses() {
            let values = [
                ("failing", flag(status.failing.is_some())),
                ("failures_total", number(status.failures)),
                ("successes_total", number(status.successes)),
            ];
            metrics.extend(values.map(|(name, value)| (format!("{}_{name}", task.name()), value)));
        }
        if status.role == Role::Leader {
            let voters = status.members.iter().filter(|(_, member)| member.voter);
            let reachable = voters.filter(|(node, it)| **node == status.node || is_reachable(it));
            metrics.insert("raft_reachable_voters".to_owned(), size(reachable.count()));
        }
        let acceptor = self.link_tls.as_ref().map(|tls| &tls.acceptor);
        let left = acceptor.and_then(|it| it.seconds_until_expiry(self.clock.wall()));
        metrics.extend(left.map(|left| ("node_certificate_expiry_seconds".to_owned(), left)));
        metrics
    }

    fn add_disk_space(&self, metrics: &mut BTreeMap<String, f64>) -> Result<(), DiskError> {
        if let Some(used) = self.disk.used_bytes()? {
            metrics.insert(
                "disk_free_bytes".to_owned(),
                number(self.disk.free_bytes()?),
            );
            metrics.insert("disk_used_bytes".to_owned(), number(used));
        }
        Ok(())
    }

    fn histograms(
        &self,
        database: &DatabaseService,
        extras: &Extras,
    ) -> BTreeMap<String, Histogram> {
        let common = [
            ("write_seconds", database.writes.latency.read()),
            ("query_seconds", database.queries.latency.read()),
            ("log_sync_seconds", self.log.sync_times()),
            (
                "checkpoint_seconds",
                database.storage.replica.checkpoint_times(),
            ),
        ];
        let all = common.into_iter().chain(extras.mounts.histograms());
        all.map(|(name, read)| (name.to_owned(), histogram(read)))
            .collect()
    }
}

fn database_metrics(
    database: &DatabaseService,
    extras: &Extras,
    now: UnixMillis,
) -> BTreeMap<String, f64> {
    let (replica, readers) = (&database.storage.replica, &database.queries.readers);
    let (store, due) = (replica.store().stats(), replica.store().checkpoint_due());
    let (checkpoints, sessions) = (replica.checkpoints(), database.router.registry.counts());
    let (named, deleted) = database.member.catalog().borrow().counts();
    let pages = replica.store().tenant_pages() + u64::from(store.pages);
    let values = [
        ("databases", size(named + 1)),
        ("databases_deleted", size(deleted)),
        (
            "databases_bytes",
            number(pages * u64::from(replica.store().page_size().bytes())),
        ),
        ("readers_waiting_requests", size(readers.queued())),
        ("readers_busy", size(readers.busy())),
        ("store_version_bytes", number(store.version_bytes)),
        ("store_spill_bytes", number(store.spill_bytes)),
        (
            "store_pins",
            size(store.pins + replica.store().tenant_pins()),
        ),
        ("store_pages", number(u64::from(store.pages))),
        ("checkpoint_due_bytes", number(due.image_bytes)),
        ("checkpoint_due_entries", number(due.entries)),
        ("checkpoints_total", number(checkpoints.completed)),
        ("checkpoint_failures_total", number(checkpoints.failed)),
        ("checkpoint_pages_total", number(checkpoints.pages)),
        ("checkpoint_bytes_written_total", number(checkpoints.bytes)),
        (
            "internal_errors_total",
            number(replica.internal_error_count()),
        ),
        ("slow_queries_total", number(database.tracker.slow_count())),
        ("sessions_open", size(sessions.open)),
        ("sessions_opened_total", number(sessions.opened)),
    ];
    let mut metrics = BTreeMap::from(values.map(|(name, value)| (name.to_owned(), value)));
    for (word, count) in sessions.ended {
        metrics.insert(format!("sessions_ended_{word}_total"), number(count));
    }
    let mirror = MirrorStatus::metrics(&extras.mirrors).into_iter().flatten();
    let counts = mirror
        .chain(extras.mounts.metrics())
        .chain(database.loads.replicator.metrics());
    metrics.extend(counts.map(|(name, value)| (name.to_owned(), number(value))));
    let backup = extras.backups.continuous.iter();
    metrics.extend(backup.flat_map(|shared| shared.metrics(now.0)));
    metrics
}

#[allow(
    clippy::cast_precision_loss,
    reason = "metrics may lose precision above 2^53"
)]
fn number(value: u64) -> f64 {
    value as f64
}

fn size(value: usize) -> f64 {
    number(u64::try_from(value).unwrap_or(u64::MAX))
}

/// Converts latency counts into a histogram in seconds, as Prometheus expects.
fn histogram(read: LatencyCounts) -> Histogram {
    Histogram {
        bounds_seconds: read.bounds.iter().map(Duration::as_secs_f64).collect(),
        counts: read.counts,
        sum_seconds: read.sum.as_secs_f64(),
    }
}
