//! A backup store in a local or mounted directory.

use super::foreign::{GENERATIONS, VERSION_0_3, is_generation};
use super::temp_file::{create_locked, create_temp_file, remove_abandoned, sync_directory};
use super::{Content, ContentWriter, FileId, KeyLayout, Level, NamedFiles, Store, StoredFile};
use crate::error::BackupError;
use async_trait::async_trait;
use bytes::Bytes;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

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
            create_private_directory(&directory).map_err(store_error(&directory))?;
            this.cleanup.call_once(|| {
                remove_abandoned(&this.directory);
                Level::all().for_each(|level| remove_abandoned(&this.level(level)));
            });
            let mut new = create_locked(&directory, &file.name()).map_err(store_error(&path))?;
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
                create_private_directory(&this.directory)?;
                let mut new = create_locked(&this.directory, "note")?;
                new.write_all(&text)?;
                new.as_file().sync_all()?;
                new.persist(&path).map_err(|error| error.error)?;
                sync_directory(&this.directory)
            };
            write().map_err(store_error(&path))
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

    async fn read_named(&self, name: &str) -> Result<Content, BackupError> {
        let path = self.directory.join(name);
        let file = File::open(&path).map_err(store_error(&path))?;
        let (to, content) = Content::pipe();
        tokio::task::spawn_blocking(move || copy(file, to));
        Ok(content)
    }
}

/// Streams a file into a pipe. After a failure the pipe is left unfinished, which the receiver
/// reports as an error.
fn copy(mut from: File, mut to: ContentWriter) {
    let copied = io::copy(&mut from, &mut to).and_then(|_| to.finish());
    // The receiver may need only the start of the file.
    if let Err(error) = copied
        && error.kind() != ErrorKind::BrokenPipe
    {
        tracing::warn!(%error, "failed to read the backup file");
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
