//! Tuning parameters of a member: timeouts and queue limits.
//!
//! These settings are local to a node and may differ between members. Values that must be equal on
//! all members are cluster settings, which are stored in the log. There are three profiles:
//! [`Settings::default`] for hosts that share a disk or network, [`Settings::fast`] for lightly
//! loaded hosts, and [`Settings::wide`] for high-latency networks.

use crate::MemberError;
use std::time::Duration;

/// The shortest follower lease of any profile (that of [`Settings::fast`]). During the lease, a
/// follower does not vote for any node other than its leader.
const LEASE_MIN_MS: u64 = 300;

/// The timeouts and limits of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// Interval between the leader's heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// Lower bound of the randomized election timeout, in milliseconds. A follower starts an
    /// election when it has had no contact with the leader for the length of the leader's lease
    /// plus this timeout.
    pub election_timeout_min_ms: u64,
    /// Upper bound of the randomized election timeout, in milliseconds. It is also how long a
    /// follower refuses to vote for another node after contact with its leader. Members may use
    /// different values and do not exchange them, so a value below 300, the smallest of any
    /// profile, must be the same on all members.
    pub election_timeout_max_ms: u64,
    /// Maximum number of requests in one entry.
    pub gather_requests_max: usize,
    /// Size in bytes at which a batch of requests is closed. A larger request gets its own entry.
    pub gather_bytes_max: usize,
    /// Maximum number of entries that this node has proposed but not yet applied (safety rule 21:
    /// entries in flight).
    pub in_flight_entries_max: usize,
    /// Maximum number of requests waiting for the proposer.
    pub queue_requests_max: usize,
    /// Maximum total size in bytes of the requests waiting for the proposer.
    pub queue_bytes_max: usize,
    /// Size in bytes of its unsynced entries above which the leader delays new ones (safety rule
    /// 52: stalled disks). The default doesn't slow down the parts of a large page set.
    #[doc(hidden)]
    pub unsynced_bytes_max: usize,
    /// Hard limit on the size of a request, in bytes. Clusters configure a lower limit.
    pub request_bytes_max: usize,
    /// Maximum number of reads waiting for one round of leadership confirmation.
    pub reads_waiting_max: usize,
    /// Maximum number of calls per peer. It applies separately to calls waiting to be sent, calls
    /// waiting for a response, and incoming calls being handled.
    pub client_calls_max: usize,
    /// Maximum total size in bytes of outgoing calls in flight, and of the incoming calls from one
    /// peer that are being handled. A larger call is allowed if it is the only one.
    pub client_bytes_max: usize,
    /// Maximum number of commit notifications queued between Raft and the state machine (safety
    /// rule 21: entries in flight).
    pub state_machine_channel_size: u64,
    /// Interval between checks for whether a checkpoint is due, in milliseconds.
    pub checkpoint_every_ms: u64,
    /// Number of checkpointed entries to keep in the log for followers that have fallen behind.
    pub log_retention_entries: u64,
    /// Size in bytes of the checkpointed entries to keep. The stricter of this limit and
    /// `log_retention_entries` applies.
    pub log_retention_bytes: u64,
    /// Maximum number of log bytes to keep for a lagging follower, even one that is receiving a
    /// snapshot or catching up. A follower that needs older entries receives a snapshot instead
    /// (safety rule 17: log retention).
    pub log_retention_max_bytes: u64,
    /// Maximum number of append requests in flight to one follower that responds promptly.
    pub replication_window: usize,
    /// Maximum size in bytes of the entries in one append request. A larger entry is sent alone.
    pub replication_bytes_max: usize,
    /// Time in milliseconds after which a snapshot transfer is aborted if no acknowledgement
    /// arrives (safety rule 18: snapshot timeouts).
    pub snapshot_stall_ms: u64,
    /// How long an interrupted snapshot transfer can be resumed, in milliseconds since it last made
    /// progress. Until then the sender keeps the snapshot pinned and the receiver keeps the partial
    /// data (safety rule 11: pins and spilling).
    pub snapshot_resume_ms: u64,
    /// Time in milliseconds after which the leader removes an unresponsive voter. 0 disables
    /// removal.
    pub reap_voter_ms: u64,
    /// Time in milliseconds after which the leader removes an unresponsive learner. 0 disables
    /// removal.
    pub reap_learner_ms: u64,
    /// Time in milliseconds that an empty node waits before it forms a cluster by itself. If the
    /// node is a member that has lost its data, this gives its former cluster time to contact it. 0
    /// disables the wait.
    pub rejoin_wait_ms: u64,
    /// Whether this node's id was generated randomly. If so, any connection that arrives during
    /// `rejoin_wait_ms` may be meant for this node, whichever node id it is addressed to.
    pub node_id_is_random: bool,
    /// Whether a node that was removed from its cluster while it wasn't running asks to be added
    /// again when it starts with join addresses. A node that is removed while it runs never does.
    pub rejoin_after_removal: bool,
    /// Whether a node without join addresses waits to be called, instead of forming a cluster.
    #[doc(hidden)]
    pub join_only: bool,
    /// Whether an empty node whose join addresses lead to no leader joins a cluster that calls it.
    #[doc(hidden)]
    pub follows_callers: bool,
    /// Time in milliseconds allowed for proposed entries to commit before a leadership transfer,
    /// and for pending writes to finish at shutdown (safety rule 20: leadership transfer).
    pub drain_ms: u64,
    /// Time in milliseconds allowed for the new leader to take over in a transfer (safety rule 20:
    /// leadership transfer).
    pub transfer_ms: u64,
    /// This node's preference for being the leader. A leader transfers leadership to a healthy
    /// voter whose transport announces a higher value.
    #[doc(hidden)]
    pub leader_priority: i32,
    /// Age in milliseconds from which this node, as the leader, may expire an idempotency key to
    /// make room. Only tests change it.
    #[doc(hidden)]
    pub key_age_ms: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            heartbeat_ms: 100,
            election_timeout_min_ms: 300,
            election_timeout_max_ms: 600,
            gather_requests_max: 4096,
            gather_bytes_max: 4 << 20,
            in_flight_entries_max: 3,
            queue_requests_max: 16 * 1024,
            queue_bytes_max: 32 << 20,
            unsynced_bytes_max: 20 << 20,
            request_bytes_max: 256 << 20,
            reads_waiting_max: 16 * 1024,
            client_calls_max: 4096,
            client_bytes_max: 32 << 20,
            state_machine_channel_size: 65_536,
            checkpoint_every_ms: 1000,
            log_retention_entries: 100_000,
            log_retention_bytes: 64 << 20,
            log_retention_max_bytes: 1 << 30,
            replication_window: 4,
            replication_bytes_max: 4 << 20,
            snapshot_stall_ms: 10_000,
            snapshot_resume_ms: 60_000,
            reap_voter_ms: 0,
            reap_learner_ms: 0,
            rejoin_wait_ms: 0,
            node_id_is_random: false,
            rejoin_after_removal: false,
            join_only: false,
            follows_callers: false,
            drain_ms: 2_000,
            transfer_ms: 2_000,
            leader_priority: 0,
            key_age_ms: 300_000,
        }
    }
}

impl Settings {
    /// Returns the profile for lightly loaded hosts with fast disks. Failover takes less than half
    /// a second, but a sync that takes 100 ms triggers an election.
    #[must_use]
    pub fn fast() -> Self {
        Self {
            heartbeat_ms: 50,
            election_timeout_min_ms: 150,
            election_timeout_max_ms: 300,
            ..Self::default()
        }
    }

    /// Returns the profile for high-latency networks or slow disks. It allows 187 ms for a
    /// heartbeat response (default: 75 ms) and 7.5 s for a vote, which is synced twice (default:
    /// 2.25 s). Failover takes 3 to 4 s.
    #[must_use]
    pub fn wide() -> Self {
        Self {
            heartbeat_ms: 250,
            election_timeout_min_ms: 1000,
            election_timeout_max_ms: 2000,
            ..Self::default()
        }
    }

    /// Returns how long a leader can rely on a follower not voting for another node after an
    /// acknowledged request, regardless of the follower's profile.
    pub(crate) fn lease_duration(&self) -> Duration {
        Duration::from_millis(self.election_timeout_max_ms.min(LEASE_MIN_MS))
    }

    /// Converts the settings to an openraft configuration.
    pub(crate) fn raft(&self) -> Result<openraft::Config, MemberError> {
        self.check()?;
        let config = openraft::Config {
            cluster_name: "sqlrep".to_owned(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_timeout_min_ms,
            election_timeout_max: self.election_timeout_max_ms,
            enable_pre_vote: Some(true),
            // A writer epoch is unique only within one process and term (safety rule 19: no
            // restored leader).
            enable_leader_restore: Some(false),
            max_payload_entries: 1024,
            state_machine_channel_size: Some(self.state_machine_channel_size),
            // This crate builds snapshots and purges the log itself, after checkpoints (safety
            // rules 15 (snapshot position) and 17 (log retention)).
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: 20_000,
            // A follower whose disk has stalled closes its links. Once the disk returns, writes may
            // have to wait for the next attempt.
            backoff: Some("100ms 200ms ...400ms".to_owned()),
            // Elections are enabled later, once the node is known not to be quarantined.
            enable_elect: false,
            // See `raft::timers`.
            enable_tick: false,
            ..openraft::Config::default()
        };
        config.validate().map_err(|error| MemberError::Settings {
            what: error.to_string(),
        })
    }

    pub(crate) fn check(&self) -> Result<(), MemberError> {
        let positive = [
            ("gather_requests_max", self.gather_requests_max),
            ("in_flight_entries_max", self.in_flight_entries_max),
            ("queue_requests_max", self.queue_requests_max),
            ("reads_waiting_max", self.reads_waiting_max),
            ("client_calls_max", self.client_calls_max),
            ("replication_window", self.replication_window),
        ];
        match positive.into_iter().find(|(_, value)| *value == 0) {
            None => Ok(()),
            Some((name, _)) => Err(MemberError::Settings {
                what: format!("{name} must be at least 1"),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 19: leader restore, which openraft enables by default, is disabled in every profile.
    #[test]
    fn leader_restore_is_disabled_in_every_profile() {
        for settings in [Settings::default(), Settings::fast(), Settings::wide()] {
            let config = settings.raft().unwrap();
            assert_eq!(config.enable_leader_restore, Some(false));
            assert_eq!(config.enable_pre_vote, Some(true));
        }
    }

    /// Rule 42: a leader does not know its followers' profiles, so it relies on the shortest lease
    /// of any profile.
    #[test]
    fn leader_lease_is_the_shortest_of_all_profiles() {
        let all = [Settings::default(), Settings::fast(), Settings::wide()];
        let leases = all
            .iter()
            .map(|settings| settings.raft().unwrap().election_timeout_max);
        let shortest = Duration::from_millis(leases.min().unwrap());
        assert!(
            all.iter()
                .all(|settings| settings.lease_duration() == shortest)
        );
    }

    /// Rule 21: the capacity of the state machine channel is set explicitly.
    #[test]
    fn state_machine_channel_size_is_set() {
        let config = Settings::default().raft().unwrap();
        assert_eq!(config.state_machine_channel_size, Some(65_536));
    }

    #[test]
    fn invalid_settings_are_rejected_by_name() {
        let settings = Settings {
            in_flight_entries_max: 0,
            ..Settings::default()
        };
        let error = settings.raft().unwrap_err().to_string();
        assert!(error.contains("in_flight_entries_max"), "{error}");
        let settings = Settings {
            election_timeout_min_ms: 50,
            ..Settings::default()
        };
        assert!(settings.raft().is_err());
    }
}
