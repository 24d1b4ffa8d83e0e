//! Restore planning: selects the cheapest sequence of files that reaches a transaction.
//!
//! This is a shortest-path problem. A file is an edge to its last transaction from every state that
//! it can be applied to, and its cost is its size. One pass over the files, sorted by last
//! transaction, finds the cheapest path from the empty database.
//!
//! A plan ignores all files that are covered by the newest snapshot at or before its goal, so a new
//! snapshot repairs any earlier damage. A plan that stops short of its goal is valid only if the
//! next file continues from it; otherwise a lost file might have come closer to the goal.

use crate::error::BackupError;
use crate::headers::listed_header;
use crate::losses;
use crate::stamp::Stamp;
use crate::store::listing::{is_snapshot, list_files};
use crate::store::{Store, StoredFile};
use crate::time_search::{describe, files_before};
use sqlrep_ltx::Txid;
use std::sync::Arc;

/// Fixed cost of the request for one file, expressed as an equivalent number of bytes.
const REQUEST_COST_BYTES: u64 = 64 << 10;

/// The note at the root of a destination whose backup includes named databases.
pub(crate) const REQUIREMENT_NOTE: &str = "sqlrep-databases";

/// The state of the database to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The newest transaction.
    Newest,
    /// Exactly this transaction.
    Txid(Txid),
    /// This transaction, or the newest earlier transaction at which a file ends.
    Until(Txid),
    /// The newest transaction before this time, in milliseconds since 1970.
    Before(i64),
}

/// The files that a restore reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The files in the order in which they are applied. The sequence has no gaps.
    pub files: Vec<StoredFile>,
    /// The transaction that the restored database ends with.
    pub txid: Txid,
}

impl Plan {
    /// Plans a restore of `goal`.
    ///
    /// # Errors
    ///
    /// Fails if the backup can't reach `goal`, or if a request to the destination fails.
    pub async fn find(store: &Arc<dyn Store>, goal: Goal) -> Result<Self, BackupError> {
        let files = list_files(&**store).await?;
        Self::select(&**store, &files, goal).await
    }

    async fn select(
        store: &dyn Store,
        files: &[StoredFile],
        goal: Goal,
    ) -> Result<Self, BackupError> {
        let Some(newest) = files.iter().map(|file| file.id.max).max() else {
            let place = store.name();
            return Err(match store.find_unsupported().await? {
                Some(backup) => BackupError::Unknown {
                    what: format!("{place} holds {backup}"),
                },
                // Any cluster may take an empty destination, and would expire the other databases.
                None if store.note(REQUIREMENT_NOTE).await?.is_some() => BackupError::Unknown {
                    what: format!(
                        "{place}: the files of the default database are missing; start the cluster \
                         that wrote the backup to repair it, or restore the other databases with \
                         `sqlrep restore --database`"
                    ),
                },
                None => BackupError::Empty { place },
            });
        };
        let up_to = |txid| files.iter().filter(move |file| file.id.max <= txid);
        let (usable, limit) = match goal {
            Goal::Newest => return Self::newest(store, files),
            Goal::Txid(txid) if txid > newest => {
                let what = format!("the backup has no transaction {txid}; the newest is {newest}");
                return Err(unknown(store, what));
            }
            Goal::Txid(txid) | Goal::Until(txid) => (up_to(txid).copied().collect(), Some(txid)),
            Goal::Before(unix_ms) => (files_before(store, files, unix_ms).await?, None),
        };
        let plan = Self::longest(&usable);
        if plan.txid > Txid(0) && Some(plan.txid) == limit {
            return Ok(plan);
        }
        // Changes outlive the expired snapshot that they follow, so they prove no loss.
        let bases = files.iter().filter(|file| file.id.min <= Txid(1));
        if plan.files.is_empty()
            && let Some(oldest) = bases.min_by_key(|file| (file.id.max, !is_snapshot(file.id)))
        {
            let point = limit.map_or("that time".to_owned(), |txid| format!("transaction {txid}"));
            let what = format!(
                "the backup contains nothing from before {point} that can be restored; its oldest \
                 state is {}",
                describe(store, *oldest).await?
            );
            return Err(unknown(store, what));
        }
        check_continued(store, files, plan.txid).await?;
        check_recorded_losses(store, files, plan.txid).await?;
        if let Goal::Txid(txid) = goal {
            let what = format!(
                "transaction {txid} was merged with later transactions and can't be restored by \
                 itself; the closest earlier transaction is {}",
                plan.txid
            );
            return Err(unknown(store, what));
        }
        Ok(plan)
    }

    /// Plans a restore of the newest transaction in `files`, the listing of `store`.
    pub(crate) fn newest(store: &dyn Store, files: &[StoredFile]) -> Result<Self, BackupError> {
        let plan = Self::longest(files);
        let later = files.iter().filter(|file| file.id.max > plan.txid);
        match later.map(|file| file.id.min).min() {
            Some(next) => Err(missing(store, plan.txid, next)),
            None => Ok(plan),
        }
    }

    /// Returns the plan for the highest transaction that `files` can reach. The plan is empty if no
    /// file starts at transaction 1.
    pub(crate) fn longest(files: &[StoredFile]) -> Self {
        let snapshots = files.iter().filter(|file| is_snapshot(file.id));
        let base = snapshots.map(|file| file.id).max();
        let mut files = files.to_vec();
        files.retain(|file| base.is_none_or(|base| file.id == base || file.id.max > base.max));
        let paths = Paths::of(&files);
        let txid = paths.last();
        let files = paths.to(txid).unwrap_or_default();
        Self { files, txid }
    }
}

fn unknown(store: &dyn Store, what: String) -> BackupError {
    BackupError::Unknown {
        what: format!("{}: {what}", store.name()),
    }
}

/// Returns the error for a gap between the transactions `last` and `next`.
pub(crate) fn missing(store: &dyn Store, last: Txid, next: Txid) -> BackupError {
    BackupError::Missing {
        place: store.name(),
        from: last.next(),
        to: Txid(next.0.saturating_sub(1)).max(last.next()),
    }
}

/// Verifies that no file is lost or unreadable directly after transaction `last`.
async fn check_continued(
    store: &dyn Store,
    files: &[StoredFile],
    last: Txid,
) -> Result<(), BackupError> {
    let later = files.iter().filter(|file| file.id.max > last);
    let Some(first) = later
        .clone()
        .min_by_key(|file| (file.id.max, !is_snapshot(file.id)))
    else {
        return Ok(());
    };
    let continuing = later
        .clone()
        .filter(|file| !is_snapshot(file.id) && file.id.min <= last.next());
    if let Some(next) = continuing.min_by_key(|file| file.id.level) {
        listed_header(store, next).await?;
        // Within a level, the oldest files expire first. So if a lower level still has the file
        // that ends with `last`, the file after it can't have expired and must be lost.
        let is_finer = |file: &&StoredFile| file.id.level < next.id.level;
        if !files
            .iter()
            .filter(is_finer)
            .any(|file| file.id.max == last)
        {
            return Ok(());
        }
        let resumed = later.filter(is_finer).map(|file| file.id.min).min();
        return Err(missing(store, last, resumed.unwrap_or(next.id.max.next())));
    }
    if !is_snapshot(first.id) {
        return Err(missing(store, last, first.id.min));
    }
    // A file of changes shows that there was a state just before it, even if a snapshot covers it.
    let changes = later.filter(|file| !is_snapshot(file.id));
    let resumed = changes.map(|file| file.id.min).min();
    if let Some(next) = resumed.filter(|next| last > Txid(0) && *next <= first.id.max) {
        return Err(missing(store, last, next));
    }
    // A cluster's transactions are log indexes, so its snapshots may skip numbers.
    let is_cluster = Stamp::of(&listed_header(store, first).await?).is_some();
    if is_cluster || first.id.max == last.next() {
        return Ok(());
    }
    Err(missing(store, last, first.id.max))
}

/// Verifies that the file after transaction `last` doesn't take the place of lost files.
async fn check_recorded_losses(
    store: &dyn Store,
    files: &[StoredFile],
    last: Txid,
) -> Result<(), BackupError> {
    let ends = files.iter().map(|file| file.id.max);
    let Some(next) = ends.filter(|end| *end > last).min() else {
        return Ok(());
    };
    let losses = losses::read(store).await?;
    match losses.range(last.next().0..=next.0).next() {
        Some(_) => Err(missing(store, last, next)),
        None => Ok(()),
    }
}

/// The last step of the cheapest path to one transaction.
#[derive(Clone, Copy)]
struct Step {
    txid: Txid,
    cost: u64,
    file: StoredFile,
    /// Index of the previous step, or `None` for the first step of a path.
    from: Option<usize>,
}

/// The cheapest paths to all transactions at which a file ends, sorted by transaction.
struct Paths(Vec<Step>);

impl Paths {
    fn of(files: &[StoredFile]) -> Self {
        let mut files = files.to_vec();
        files.sort_unstable_by_key(|file| (file.id.max, file.id));
        let mut steps: Vec<Step> = Vec::new();
        // Steps for which no later step is cheaper. Both their transactions and their costs ascend,
        // so the first step that a file can be applied to is also the cheapest.
        let mut best: Vec<usize> = Vec::new();
        for same in files.chunk_by(|one, other| one.id.max == other.id.max) {
            let paths = same.iter().filter_map(|file| {
                let cost = file.bytes + REQUEST_COST_BYTES;
                let txid = file.id.max;
                if file.id.min <= Txid(1) {
                    return Some(Step {
                        txid,
                        cost,
                        file: *file,
                        from: None,
                    });
                }
                let near = best.partition_point(|step| steps[*step].txid.next() < file.id.min);
                let from = *best.get(near)?;
                let cost = cost + steps[from].cost;
                let from = Some(from);
                Some(Step {
                    txid,
                    cost,
                    file: *file,
                    from,
                })
            });
            let Some(step) = paths.min_by_key(|step| step.cost) else {
                continue;
            };
            while best
                .last()
                .is_some_and(|last| steps[*last].cost >= step.cost)
            {
                best.pop();
            }
            best.push(steps.len());
            steps.push(step);
        }
        Self(steps)
    }

    fn to(&self, txid: Txid) -> Option<Vec<StoredFile>> {
        let mut at = self.0.binary_search_by_key(&txid, |step| step.txid).ok();
        at?;
        let mut files = Vec::new();
        while let Some(step) = at.map(|at| self.0[at]) {
            files.push(step.file);
            at = step.from;
        }
        files.reverse();
        Some(files)
    }

    fn last(&self) -> Txid {
        self.0.last().map(|step| step.txid).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{FileId, Level};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn file(level: u8, min: u64, max: u64, bytes: u64) -> StoredFile {
        let (level, min, max) = (Level(level), Txid(min), Txid(max));
        let id = FileId { level, min, max };
        StoredFile {
            id,
            bytes,
            unix_ms: 0,
        }
    }

    fn path(files: &[StoredFile], txid: u64) -> Option<Vec<(u8, u64)>> {
        let files = Paths::of(files).to(Txid(txid))?;
        Some(
            files
                .iter()
                .map(|file| (file.id.level.0, file.id.max.0))
                .collect(),
        )
    }

    #[test]
    fn base_snapshot_is_read_only_once() {
        let files = [
            file(9, 1, 4, 1 << 30),
            file(2, 1, 6, 1 << 30),
            file(1, 1, 4, 1 << 30),
            file(1, 5, 6, 1 << 20),
            file(0, 7, 7, 100),
        ];
        assert_eq!(path(&files, 7), Some(vec![(2, 6), (0, 7)]));
        assert_eq!(path(&files, 4).map(|path| path.len()), Some(1));
        assert_eq!(path(&files, 5), None);
    }

    proptest! {
        /// Compares the planner with a brute-force model that tries every file after every
        /// transaction.
        #[test]
        fn planner_finds_the_cheapest_path(sizes in prop::collection::vec((0..9u8, 1..12u64, 0..6u64, 0..1_000_000u64), 0..30)) {
            let files: Vec<StoredFile> =
                sizes.iter().map(|(level, min, more, bytes)| file(*level, *min, min + more, *bytes)).collect();
            let mut costs = BTreeMap::from([(0, 0)]);
            for txid in 1..20u64 {
                let ending = files.iter().filter(|file| file.id.max.0 == txid);
                let paths = ending.filter_map(|file| {
                    let before = costs.range(file.id.min.0 - 1..txid).map(|(_, cost)| *cost).min()?;
                    // A file that starts at transaction 1 needs no predecessor.
                    let before = if file.id.min.0 == 1 { 0 } else { before };
                    Some(before + file.bytes + REQUEST_COST_BYTES)
                });
                if let Some(cost) = paths.min() {
                    costs.insert(txid, cost);
                }
            }
            let paths = Paths::of(&files);
            for txid in 1..20u64 {
                let found = paths.to(Txid(txid));
                let cost = found.map(|files| files.iter().map(|file| file.bytes + REQUEST_COST_BYTES).sum::<u64>());
                prop_assert_eq!(cost, costs.get(&txid).copied(), "{}", txid);
            }
        }
    }
}
