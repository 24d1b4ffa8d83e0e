//! A backup store in a local or mounted directory.

use super::foreign::{GENERATIONS, VERSION_0_3, is_generation};
use super::temp_file::{create_locked, create_temp_file, remove_abandoned, sync_directory};
use super::{
    CREATE_ATTEMPTS_MAX, Chunks, Content, FileId, KeyLayout, Level, NamedFiles, Store, StoredFile,
};
use crate::error::BackupError;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tempfile::NamedTempFile;

/// Size of the chunks in which a whole file is read.
const CHUNK_BYTES: u64 = 1 << 20;

/// A store that keeps its files in a subdirectory for each level.
#[derive(Clone, Debug)]
pub(crate) struct DirectoryStore {
    directory: PathBuf,
    pub(crate) names: KeyLayout,
    /// The deletion of abandoned files, which would be too slow to repeat for each upload.
    cleanup: Arc<Once>,
}

impl DirectoryStore {
    pub(crate) fn new(directory: PathBuf) -> Self {
        let cleanup = Arc::new(Once::new());
        Self {
            directory,
            names: KeyLayout::Decimal,
            cleanup,
        }
    }

    fn level(&self, level: Level) -> PathBuf {
        self.directory.join(self.names.directory(level))
    }

    fn path(&self, file: FileId) -> PathBuf {
        self.level(file.level).join(file.name())
    }

    /// Runs file I/O on the blocking thread pool.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(Self) -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let directory = self.clone();
        let done = tokio::task::spawn_blocking(move || work(directory)).await;
        done.unwrap_or_else(|error| Err(store_error(&self.directory)(io::Error::other(error))))
    }
}

#[async_trait]
impl Store for DirectoryStore {
    fn name(&self) -> String {
        self.directory.display().to_string()
    }

    fn below(&self, path: &str) -> Option<Arc<dyn Store>> {
        Some(Arc::new(Self {
            names: self.names,
            ..Self::new(self.directory.join(path))
        }))
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        self.blocking(move |this| {
            let path = this.level(level);
            let entries = match fs::read_dir(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries.map_err(store_error(&path))?,
            };
            let mut files = Vec::new();
            for entry in entries {
                let entry = entry.map_err(store_error(&path))?;
                let Some(id) = entry
                    .file_name()
                    .to_str()
                    .and_then(|name| FileId::parse(level, name))
                else {
                    continue;
                };
                match entry.metadata() {
                    // The file was deleted after the directory was read.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    data => {
                        let data = data.map_err(store_error(&entry.path()))?;
                        let unix_ms = data
                            .modified()
                            .map(unix_ms)
                            .map_err(store_error(&entry.path()))?;
                        let bytes = data.len();
                        files.push(StoredFile { id, bytes, unix_ms });
                    }
                }
            }
            files.sort_unstable_by_key(|file| file.id);
            Ok(files)
        })
        .await
    }

    async fn list_all(&self) -> Result<Option<Vec<StoredFile>>, BackupError> {
        // Concurrent listings would each take a thread.
        let mut files = Vec::new();
        for level in Level::all() {
            files.extend(self.list(level).await?);
        }
        Ok(Some(files))
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.blocking(move |this| {
            let path = this.path(file);
            let read = || {
                let mut from = File::open(&path)?;
                from.seek(SeekFrom::Start(range.start))?;
                let mut bytes = Vec::new();
                from.take(range.end - range.start).read_to_end(&mut bytes)?;
                Ok(bytes.into())
            };
            read().map_err(store_error(&path))
        })
        .await
    }

    async fn put(
        &self,
        file: FileId,
        unix_ms: i64,
        mut content: Content,
    ) -> Result<bool, BackupError> {
        self.blocking(move |this| {
            let (directory, path) = (this.level(file.level), this.path(file));
            this.cleanup.call_once(|| {
                remove_abandoned(&this.directory);
                Level::all().for_each(|level| remove_abandoned(&this.level(level)));
            });
            let mut new = create_in(&directory, &file.name()).map_err(store_error(&directory))?;
            let mut write = || {
                while let Some(chunk) = content.blocking_next()? {
                    new.write_all(&chunk)?;
                }
                new.as_file().set_modified(system_time(unix_ms))?;
                new.as_file().sync_all()
            };
            write().map_err(store_error(&path))?;
            match new.persist_noclobber(&path) {
                Ok(_) => {}
                Err(error) if error.error.kind() == ErrorKind::AlreadyExists => return Ok(false),
                Err(error) => return Err(store_error(&path)(error.error)),
            }
            sync_directory(&directory).map_err(store_error(&directory))?;
            Ok(true)
        })
        .await
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.blocking(move |this| remove(&this.path(file))).await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let path = self.directory.join(name);
        self.blocking(move |_| match fs::read(&path) {
            Ok(text) => Ok(Some(text.into())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(store_error(&path)(error)),
        })
        .await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        let path = self.directory.join(name);
        self.blocking(move |this| {
            let Some(text) = text else {
                return remove(&path);
            };
            let write = || {
                let mut new = create_in(&this.directory, "note")?;
                new.write_all(&text)?;
                new.as_file().sync_all()?;
                new.persist(&path).map_err(|error| error.error)?;
                sync_directory(&this.directory)
            };
            write().map_err(store_error(&path))
        })
        .await
    }

    async fn remove_directories(&self) -> Result<(), BackupError> {
        self.blocking(|this| {
            let below = (this.names.directories()).map(|(path, _)| this.directory.join(path));
            for path in below.chain([this.directory.clone()]) {
                remove_abandoned(&path);
                match fs::remove_dir(&path) {
                    Err(error) if !is_missing_or_in_use(&error) => {
                        return Err(store_error(&path)(error));
                    }
                    _ => {}
                }
            }
            Ok(())
        })
        .await
    }

    async fn has_directory(&self) -> Result<bool, BackupError> {
        self.blocking(|this| {
            this.directory
                .try_exists()
                .map_err(store_error(&this.directory))
        })
        .await
    }

    async fn find_unsupported(&self) -> Result<Option<String>, BackupError> {
        let path = self.directory.join(GENERATIONS);
        self.blocking(move |_| {
            let entries = match fs::read_dir(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                entries => entries.map_err(store_error(&path))?,
            };
            for entry in entries {
                let name = entry.map_err(store_error(&path))?.file_name();
                if name.to_str().is_some_and(is_generation) {
                    return Ok(Some(VERSION_0_3.to_owned()));
                }
            }
            Ok(None)
        })
        .await
    }
}

#[async_trait]
impl NamedFiles for DirectoryStore {
    async fn put_named(&self, name: &str, mut content: Content) -> Result<(), BackupError> {
        let (name, path) = (name.to_owned(), self.directory.join(name));
        self.blocking(move |this| {
            let mut write = || {
                create_private_directory(&this.directory)?;
                let mut new = create_temp_file(&this.directory, &name)?;
                while let Some(chunk) = content.blocking_next()? {
                    new.write_all(&chunk)?;
                }
                new.as_file().sync_all()?;
                new.persist(&path).map_err(|error| error.error)?;
                sync_directory(&this.directory)
            };
            write().map_err(store_error(&path))
        })
        .await
    }

    async fn size(&self, name: &str) -> Result<Option<u64>, BackupError> {
        let path = self.directory.join(name);
        self.blocking(move |_| match fs::metadata(&path) {
            Ok(metadata) => Ok(Some(metadata.len())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(store_error(&path)(error)),
        })
        .await
    }

    async fn read_named(&self, name: &str) -> Result<Chunks, BackupError> {
        let path = self.directory.join(name);
        let file = File::open(&path).map_err(store_error(&path))?;
        let chunks = stream::try_unfold(file, |file| async move {
            tokio::task::spawn_blocking(move || {
                let mut chunk = Vec::new();
                let length = (&file).take(CHUNK_BYTES).read_to_end(&mut chunk)?;
                io::Result::Ok((length > 0).then(|| (chunk.into(), file)))
            })
            .await?
        });
        Ok(Box::pin(chunks.map_err(store_error(&path))))
    }
}

/// Returns a `map_err` adapter that reports an I/O error as a retryable store error. A full disk or
/// a missing mount may be temporary.
fn store_error(path: &Path) -> impl Fn(io::Error) -> BackupError + use<> {
    let place = path.display().to_string();
    move |source| BackupError::Store {
        place: place.clone(),
        source: source.into(),
    }
}

/// Creates a directory and its missing parents, accessible only to their owner.
fn create_private_directory(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path)
}

/// Creates a temporary file, and its directory if necessary. Until the file exists, the directory
/// may be empty, and [`Store::remove_directories`] can remove it.
fn create_in(directory: &Path, name: &str) -> io::Result<NamedTempFile> {
    let mut retries = 1..CREATE_ATTEMPTS_MAX;
    loop {
        match create_private_directory(directory).and_then(|()| create_locked(directory, name)) {
            // The second kind means that the directory existed at first, but not when checked.
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists)
                    && retries.next().is_some() => {}
            created => return created,
        }
    }
}

/// Returns whether a directory wasn't removed because it is gone, has entries, or is a link.
fn is_missing_or_in_use(error: &io::Error) -> bool {
    use ErrorKind::{AlreadyExists, DirectoryNotEmpty, NotADirectory, NotFound};
    matches!(
        error.kind(),
        NotFound | DirectoryNotEmpty | AlreadyExists | NotADirectory
    )
}

fn remove(path: &Path) -> Result<(), BackupError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(store_error(path)(error)),
        _ => Ok(()),
    }
}

fn unix_ms(time: SystemTime) -> i64 {
    let ms = |length: Duration| i64::try_from(length.as_millis()).unwrap_or(i64::MAX);
    match time.duration_since(UNIX_EPOCH) {
        Ok(since) => ms(since),
        Err(before) => -ms(before.duration()),
    }
}

fn system_time(unix_ms: i64) -> SystemTime {
    let length = Duration::from_millis(unix_ms.unsigned_abs());
    let time = if unix_ms < 0 {
        UNIX_EPOCH.checked_sub(length)
    } else {
        UNIX_EPOCH.checked_add(length)
    };
    time.unwrap_or(UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::databases::delete_all;
    use crate::fake_cloud::{put, snapshot};
    use crate::store::ExistingOnly;
    use crate::{BackupKey, Destination, generate_age_key};
    use futures_util::future::join_all;

    fn names(directory: PathBuf) -> Vec<std::ffi::OsString> {
        let entries = fs::read_dir(directory).unwrap();
        entries.map(|entry| entry.unwrap().file_name()).collect()
    }

    #[tokio::test]
    async fn a_deleted_backup_leaves_only_the_files_of_others() {
        let directory = tempfile::tempdir().unwrap();
        let path = |path: &str| directory.path().join(path);
        let destination = Destination::parse(path("").to_str().unwrap(), &|_| None).unwrap();
        // Each wrapper must forward the removal.
        let key = BackupKey::parse(&generate_age_key(), "").unwrap();
        let root = ExistingOnly::wrap(key.wrap(destination.open().unwrap()));
        for name in ["a", "b"] {
            let store = root.below(&format!("dbs/{name}")).unwrap();
            assert!(put(&*store, 1, "first").await);
            for note in ["sqlrep-clock", "sqlrep-lost"] {
                store.set_note(note, Some("[]".into())).await.unwrap();
            }
        }
        for file in ["a/ltx/9/x.sqlrep.tmp", "a/note.x.sqlrep.tmp", "b/other"] {
            fs::write(path("dbs").join(file), "").unwrap();
        }
        for path in ["dbs/a", "dbs/a", "dbs/b"] {
            delete_all(&*root.below(path).unwrap()).await.unwrap();
        }
        assert_eq!(names(path("dbs")), ["b"]);
        assert_eq!(names(path("dbs/b")), ["other"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn uploads_succeed_while_empty_directories_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(directory.path().join("a"));
        for txid in 1..=200 {
            // Each call removes up to three directories, and each of those can cost one attempt.
            let removals =
                join_all((0..CREATE_ATTEMPTS_MAX / 4).map(|_| store.remove_directories()));
            let (is_new, removed) = tokio::join!(put(&store, txid, "first"), removals);
            assert!(is_new && removed.iter().all(Result::is_ok), "{removed:?}");
            store.delete(snapshot(txid)).await.unwrap();
        }
    }
}
