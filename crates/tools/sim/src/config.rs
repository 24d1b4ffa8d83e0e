//! The configuration that a seed selects.
//!
//! Odd seeds use page mode, and those that end in 8 or 9 load SQLite files. A file replaces all
//! tables, so those seeds run no other clients. Four seeds in five have such small limits that they
//! keep purging the log and expiring backup files.

use crate::check::feed::FeedConfig;
use crate::random::Random;
use crate::world::DATABASES;
use sqlrep_backup::Levels;
use sqlrep_core::KeyLimits;
use sqlrep_node::{CheckpointPolicy, Mode, Profile};
use sqlrep_sql::Rules;
use std::time::Duration;

/// The limit of the entries that a leader hasn't synced, if disks hang.
pub(crate) const UNSYNCED_BYTES_MAX: usize = 256 << 10;

/// The age from which the leader may expire an idempotency key.
pub(crate) const KEY_AGE: Duration = Duration::from_millis(500);

/// The settings of the continuous backup.
#[derive(Clone)]
pub(crate) struct BackupConfig {
    pub(crate) interval: Duration,
    pub(crate) levels: Levels,
    pub(crate) verify: Option<Duration>,
}

impl BackupConfig {
    /// Chooses intervals so short that files are merged and expire within a simulation.
    fn generate(random: &Random) -> Self {
        let seconds = |choices| Duration::from_secs(*random.pick(choices));
        Self {
            interval: random.millis(50, 1_000),
            levels: Levels {
                merge: vec![seconds(&[1, 2]), seconds(&[4, 300])],
                snapshot: seconds(&[3, 8, 86_400]),
                keep: seconds(&[2, 86_400]),
                keep_changes: seconds(&[1, 300]),
                ..Levels::default()
            },
            verify: random.chance(50).then(|| seconds(&[2, 3_600])),
        }
    }
}

/// The configuration of a simulation. It depends on the seed and is constant during a run.
#[derive(Clone)]
pub(crate) struct SimulationConfig {
    /// Number of voters in the cluster.
    pub(crate) nodes: u64,
    pub(crate) mode: Mode,
    pub(crate) profile: Profile,
    pub(crate) checkpoint: CheckpointPolicy,
    pub(crate) log_segment_bytes: u64,
    pub(crate) log_retention_entries: u64,
    pub(crate) page_bytes: u32,
    /// Duration of a sync, in microseconds.
    pub(crate) sync_us: u64,
    /// Whether disks can run out of space. This requires larger log segments, because the entries
    /// in flight must fit into half a segment.
    pub(crate) full_disks: bool,
    /// Number of padding bytes appended to each INSERT statement.
    pub(crate) padding_bytes: usize,
    /// The newest SQL rules that nodes support. Under the oldest rules, some statements cause
    /// internal errors.
    pub(crate) rules_max: Rules,
    /// The `statements_max` setting, if this run lowers it so that a batch of queued writes can
    /// exceed it.
    pub(crate) statements_max: Option<u32>,
    pub(crate) backup: Option<BackupConfig>,
    /// Whether loads replace the whole database. If so, only the journal clients run, because the
    /// checks for the other clients assume that their tables persist.
    pub(crate) file_loads: bool,
    /// The `pipelined_transactions` setting, which has an effect only in page mode.
    pub(crate) pipelined: bool,
    pub(crate) feed: Option<FeedConfig>,
    /// Whether mounts use read leases.
    pub(crate) leases: bool,
    /// Whether mounts have chained commits, and several clients that write at the same time.
    pub(crate) chains: bool,
    /// Whether each machine has its own profile and leader priority.
    pub(crate) is_mixed: bool,
    /// Number of databases, including the default one.
    pub(crate) databases: usize,
    /// Whether disks pause and hang. It takes long, so only a third of the seeds have it.
    pub(crate) has_hanging_disks: bool,
    /// The limits of idempotency keys, if they are so small that keys are evicted.
    pub(crate) key_limits: Option<KeyLimits>,
}

impl SimulationConfig {
    /// Returns whether the run ends with a singleton that writes alone. Few do, as it takes long.
    pub(crate) fn has_steady_writer(&self, seed: u64) -> bool {
        seed % 7 == 4 && self.mode == Mode::Page && !self.file_loads && !self.is_mixed
    }

    /// Returns whether the clients include singletons. Their frozen instances hold up the other
    /// writers, which other seeds must leave alone.
    pub(crate) fn has_singletons(&self, seed: u64) -> bool {
        matches!(seed % 7, 0 | 1 | 4) && self.mode == Mode::Page
    }

    /// Generates a configuration. Four in five behave like a cluster that has run for years.
    pub(crate) fn generate(seed: u64) -> Self {
        let mut config = Self::choose(seed);
        let random = Random::new(seed, "aged");
        if random.chance(80) {
            config.age(&random);
        }
        config
    }

    /// Lowers the limits that a short run wouldn't reach.
    fn age(&mut self, random: &Random) {
        // Only the newest rules can expire keys by their age.
        let by_age = self.rules_max == Rules::default() && random.chance(50);
        self.key_limits = random.chance(80).then_some(match by_age {
            true => KeyLimits {
                retention_entries: 1_000_000,
                table_bytes: 8 << 10,
            },
            false => KeyLimits {
                retention_entries: 100,
                table_bytes: 16 << 10,
            },
        });
        self.checkpoint.entries_max = self.checkpoint.entries_max.min(200);
        self.log_retention_entries = self.log_retention_entries.min(200);
        if !self.full_disks {
            self.log_segment_bytes = self.log_segment_bytes.min(128 << 10);
        }
        if let Some(backup) = &mut self.backup {
            let levels = &mut backup.levels;
            levels.snapshot = levels.snapshot.min(Duration::from_secs(8));
            levels.keep = levels.keep.min(Duration::from_secs(10));
            levels.keep_changes = levels.keep_changes.min(Duration::from_secs(10));
        }
    }

    /// Chooses each limit at random. Many are very small, so that rare code paths run often.
    fn choose(seed: u64) -> Self {
        let random = Random::new(seed, "shape");
        let full_disks = random.chance(40);
        let entries_max = *random.pick(&[5, 50, 500, 1_000_000]);
        // Half of the runs in statement mode behave like a cluster of an earlier release, where
        // writers don't wait. The rules have no effect in page mode.
        let is_upgraded = seed.is_multiple_of(4);
        // Two consecutive seeds out of every ten, so that both modes are covered.
        let file_loads = seed % 10 >= 8;
        Self {
            nodes: *Random::new(seed, "nodes").pick(&[3, 3, 3, 3, 5]),
            // Alternate by seed, so that any range of seeds covers both modes.
            mode: [Mode::Statement, Mode::Page][usize::from(!seed.is_multiple_of(2))],
            profile: *random.pick(&[Profile::Standard, Profile::Fast]),
            checkpoint: CheckpointPolicy {
                entries_max,
                age_max: random.millis(1_000, 60_000),
                ..CheckpointPolicy::default()
            },
            log_segment_bytes: if full_disks {
                4 << 20
            } else {
                *random.pick(&[4 << 10, 32 << 10, 1 << 20])
            },
            log_retention_entries: *random.pick(&[1, 20, 200, 100_000]),
            page_bytes: *random.pick(&[512, 1024, 4096]),
            sync_us: *random.pick(&[500, 2_000, 8_000]),
            full_disks,
            padding_bytes: if full_disks { 16 << 10 } else { 0 },
            rules_max: {
                let older = [1, 1, 2, 3, 4, 5].map(Rules::from_number);
                let older = random.pick(&older).expect("these versions exist");
                if is_upgraded { older } else { Rules::default() }
            },
            statements_max: random.chance(25).then_some(20),
            backup: random.chance(75).then(|| BackupConfig::generate(&random)),
            file_loads,
            pipelined: seed % 4 == 3,
            // The feed requires the newest rules.
            feed: (!is_upgraded && seed % 3 != 2).then(|| FeedConfig::generate(seed, file_loads)),
            leases: Random::new(seed, "leases").chance(75),
            chains: Random::new(seed, "chains").chance(50),
            is_mixed: Random::new(seed, "mixed").chance(30),
            databases: match !is_upgraded && matches!(seed % 11, 2 | 4 | 8 | 9) {
                true => DATABASES.len(),
                false => 1,
            },
            has_hanging_disks: matches!(seed % 17, 2 | 8 | 9 | 11 | 14 | 15),
            key_limits: None,
        }
    }
}
