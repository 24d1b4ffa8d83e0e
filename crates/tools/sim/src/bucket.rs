//! A simulated object store for the cluster's backup, with faults of its own.
//!
//! The store is not on the nodes' network, so a node that is partitioned from its peers still
//! reaches it. Like S3, it creates a file atomically and never replaces one.

use crate::machine::name;
use crate::random::Random;
use crate::world::World;
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{BackupError, Content, FileId, Level, Store, StoredFile};
use sqlrep_env::Lock;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

const FAILED_REQUEST: &str = "store requests that failed";
const LOST_RESPONSE: &str = "store responses that were lost";
const LATE_UPLOAD: &str = "uploads that arrived late";

/// Counters of the faults that actually affected a request.
pub(crate) const EFFECTS: [&str; 3] = [FAILED_REQUEST, LOST_RESPONSE, LATE_UPLOAD];

/// Maximum one-way latency of a healthy store.
const LATENCY_MS: u64 = 5;

#[derive(Clone, Debug)]
struct Object {
    bytes: Bytes,
    unix_ms: i64,
}

/// The contents of the store. Its [`Store`] implementation is a read-only view without faults.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contents {
    files: BTreeMap<Key, Object>,
    notes: BTreeMap<(Path, String), Bytes>,
    /// The backup that this view shows.
    path: Path,
}

/// The path of a backup in the store. It is empty for the default database.
type Path = Arc<str>;
type Key = (Path, FileId);

#[derive(Default)]
struct State {
    contents: Contents,
    /// Incremented whenever a file is added, changed or removed.
    version: u64,
    /// The time at which each node's outage ends.
    outages: BTreeMap<u64, Duration>,
    unreliable_until: Duration,
    slow_until: Duration,
    /// Uploads that are still in flight after their sender timed out, each with its arrival time.
    late: Vec<(Duration, Key, Object)>,
    /// The backups in which [`Bucket::damage`] has destroyed data.
    damaged: BTreeSet<Path>,
}

/// The simulated object store. Clones share the same contents.
#[derive(Clone)]
pub(crate) struct Bucket {
    world: World,
    random: Arc<Random>,
    state: Arc<Lock<State>>,
}

impl Bucket {
    pub(crate) fn new(world: &World) -> Self {
        Self {
            world: world.clone(),
            random: Arc::new(Random::new(world.seed, "bucket")),
            state: Arc::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the store as `node` sees it.
    pub(crate) fn connect(&self, node: u64) -> Arc<dyn Store> {
        let bucket = self.clone();
        Arc::new(Connection {
            bucket,
            node,
            path: Path::default(),
        })
    }

    pub(crate) fn contents(&self) -> Contents {
        self.state().contents.clone()
    }

    pub(crate) fn version(&self) -> u64 {
        self.state().version
    }

    /// Returns whether [`damage`](Self::damage) has destroyed data of the backup at `path`.
    pub(crate) fn was_damaged(&self, path: &str) -> bool {
        self.state().damaged.contains(path)
    }

    /// Makes every request from `node` fail for `duration`.
    pub(crate) fn start_outage(&self, node: u64, duration: Duration) {
        let until = self.world.now() + duration;
        self.state().outages.insert(node, until);
    }

    /// Fails some requests, loses some responses and delays some uploads for `duration`.
    pub(crate) fn make_unreliable(&self, duration: Duration) {
        let until = self.world.now() + duration;
        self.state().unreliable_until = until;
    }

    pub(crate) fn slow_down(&self, duration: Duration) {
        let until = self.world.now() + duration;
        self.state().slow_until = until;
    }

    /// Truncates the newest file of one backup, or deletes all its snapshots or all its files.
    /// Returns a description of the damage, or `None` if there is no file.
    pub(crate) fn damage(&self) -> Option<String> {
        let mut state = self.state();
        let files = &mut state.contents.files;
        // Choosing among the files makes the short-lived forks unlikely victims.
        let paths = Vec::from_iter(files.keys().map(|(path, _)| path));
        let victim = match paths.last()? {
            only if only.is_empty() => Path::default(),
            _ => Path::clone(*self.random.pick(&paths)),
        };
        let own = files.iter_mut().filter(|((path, _), _)| *path == victim);
        let ((_, id), newest) = own.max_by_key(|((_, id), _)| id.max)?;
        let what = match self.random.below(3) {
            0 => {
                let length = *self.random.pick(&[0, newest.bytes.len() / 2]);
                newest.bytes.truncate(length);
                format!("{id} is truncated to {length} bytes")
            }
            1 => {
                files.retain(|(path, id), _| *path != victim || id.level != Level::SNAPSHOTS);
                "all snapshots are deleted".to_owned()
            }
            _ => {
                files.retain(|(path, _), _| *path != victim);
                "all files are deleted".to_owned()
            }
        };
        state.version += 1;
        state.damaged.insert(victim.clone());
        Some(format!("{what} in {victim}/"))
    }

    /// Ends all faults. Damage stays until the cluster repairs it.
    pub(crate) fn heal(&self) {
        let mut state = self.state();
        state.outages.clear();
        state.unreliable_until = Duration::ZERO;
        state.slow_until = Duration::ZERO;
    }

    /// Stores the late uploads that arrive by `time`.
    pub(crate) fn deliver(&self, time: Duration) {
        let mut state = self.state();
        let due = state.late.extract_if(.., |(arrival, ..)| *arrival <= time);
        let due: Vec<_> = due.collect();
        drop(state);
        for (_, id, object) in due {
            self.world.count(LATE_UPLOAD);
            self.create("a late upload", id, object);
        }
    }

    /// Stores a file. Returns false if it already exists.
    fn create(&self, sender: &str, key: Key, object: Object) -> bool {
        let (mut state, (path, id)) = (self.state(), key.clone());
        let is_new = !state.contents.files.contains_key(&key);
        if is_new {
            let length = object.bytes.len();
            state.contents.files.insert(key, object);
            state.version += 1;
            self.world
                .note(format_args!("{sender} stores {path}/{id}, {length} bytes"));
        }
        is_new
    }

    /// Decides whether an unreliable store misbehaves in this step of a request.
    fn misbehaves(&self, percent: u64) -> bool {
        self.world.now() < self.state().unreliable_until && self.random.chance(percent)
    }

    async fn travel(&self) {
        let is_slow = self.world.now() < self.state().slow_until;
        let latency = self
            .random
            .millis(1, if is_slow { 400 } else { LATENCY_MS });
        tokio::time::sleep(latency).await;
    }
}

const NAME: &str = "the simulated store";

fn error(what: impl ToString) -> BackupError {
    BackupError::Store {
        place: NAME.to_owned(),
        source: what.to_string().into(),
    }
}

impl Contents {
    fn files_of(&self, path: &Path, level: Level) -> Vec<StoredFile> {
        let files = self
            .files
            .iter()
            .filter(|((of, id), _)| of == path && id.level == level);
        let stored = |((_, id), object): (&Key, &Object)| StoredFile {
            id: *id,
            bytes: object.bytes.len() as u64,
            unix_ms: object.unix_ms,
        };
        files.map(stored).collect()
    }

    fn slice(&self, path: &Path, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        let object = self.files.get(&(path.clone(), file));
        let bytes = &object
            .ok_or_else(|| error(format_args!("{file} not found")))?
            .bytes;
        let clamp = |at| usize::try_from(at).map_or(bytes.len(), |at| at.min(bytes.len()));
        Ok(bytes.slice(clamp(range.start)..clamp(range.end)))
    }
}

#[async_trait]
impl Store for Contents {
    fn name(&self) -> String {
        NAME.to_owned()
    }

    fn below(&self, path: &str) -> Option<Arc<dyn Store>> {
        let path = path.into();
        Some(Arc::new(Self {
            path,
            ..self.clone()
        }))
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        Ok(self.files_of(&self.path, level))
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.slice(&self.path, file, range)
    }

    async fn put(&self, _: FileId, _: i64, _: Content) -> Result<bool, BackupError> {
        Err(error("read-only"))
    }

    async fn delete(&self, _: FileId) -> Result<(), BackupError> {
        Err(error("read-only"))
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        Ok(self
            .notes
            .get(&(self.path.clone(), name.to_owned()))
            .cloned())
    }

    async fn set_note(&self, _: &str, _: Option<Bytes>) -> Result<(), BackupError> {
        Err(error("read-only"))
    }
}

/// One node's client of the store.
struct Connection {
    bucket: Bucket,
    node: u64,
    path: Path,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Connection").field(&self.node).finish()
    }
}

impl Connection {
    /// Fails during an outage, or at random while the store is unreliable. A failure increments the
    /// counter `effect`.
    fn try_pass(&self, effect: &'static str) -> Result<(), BackupError> {
        let bucket = &self.bucket;
        let outage = bucket.state().outages.get(&self.node).copied();
        if outage.is_some_and(|until| bucket.world.now() < until) || bucket.misbehaves(12) {
            bucket.world.count(effect);
            return Err(error("connection reset"));
        }
        Ok(())
    }

    /// Runs `operation` between two delays. Either the request or the response may be lost.
    async fn request<T>(&self, operation: impl FnOnce(&Bucket) -> T) -> Result<T, BackupError> {
        self.bucket.travel().await;
        self.try_pass(FAILED_REQUEST)?;
        let result = operation(&self.bucket);
        self.bucket.travel().await;
        self.try_pass(LOST_RESPONSE)?;
        Ok(result)
    }
}

#[async_trait]
impl Store for Connection {
    fn name(&self) -> String {
        NAME.to_owned()
    }

    fn is_inline(&self) -> bool {
        true
    }

    fn below(&self, path: &str) -> Option<Arc<dyn Store>> {
        let (bucket, node, path) = (self.bucket.clone(), self.node, path.into());
        Some(Arc::new(Self { bucket, node, path }))
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        self.request(|bucket| bucket.state().contents.files_of(&self.path, level))
            .await
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.try_pass(FAILED_REQUEST)?;
        self.bucket.state().contents.slice(&self.path, file, range)
    }

    async fn put(
        &self,
        file: FileId,
        unix_ms: i64,
        mut content: Content,
    ) -> Result<bool, BackupError> {
        let mut bytes = Vec::new();
        while let Some(chunk) = content.next().await.map_err(error)? {
            bytes.extend_from_slice(&chunk);
        }
        let bytes = bytes.into();
        let (bucket, object) = (&self.bucket, Object { bytes, unix_ms });
        let file = (self.path.clone(), file);
        // Uploads are a small fraction of all requests, so they need a higher fault probability.
        if bucket.misbehaves(40) {
            let arrival = bucket.world.now() + bucket.random.millis(50, 3_000);
            bucket.state().late.push((arrival, file, object));
            return Err(error("request timed out"));
        }
        self.request(|bucket| bucket.create(&name(self.node), file, object))
            .await
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.request(|bucket| {
            let mut state = bucket.state();
            if state
                .contents
                .files
                .remove(&(self.path.clone(), file))
                .is_some()
            {
                state.version += 1;
                let node = name(self.node);
                bucket
                    .world
                    .note(format_args!("{node} deletes {}/{file}", self.path));
            }
        })
        .await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let key = (self.path.clone(), name.to_owned());
        self.request(|bucket| bucket.state().contents.notes.get(&key).cloned())
            .await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        self.request(|bucket| {
            if name == "sqlrep-lost" && !bucket.was_damaged(&self.path) {
                let path = &self.path;
                (bucket.world).problem(format!("a loss was recorded in the intact backup {path}/"));
            }
            let notes = &mut bucket.state().contents.notes;
            let key = (self.path.clone(), name.to_owned());
            match text {
                Some(text) => notes.insert(key, text),
                None => notes.remove(&key),
            };
        })
        .await
    }
}
