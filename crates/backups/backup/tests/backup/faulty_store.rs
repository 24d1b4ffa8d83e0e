//! A store whose requests fail when a test decides so.

use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{BackupError, Content, FileId, Level, Store, StoredFile};
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex};

/// A request to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    List,
    Read(FileId),
    Put(FileId),
    Delete,
    Note,
    SetNote,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The request fails and has no effect.
    Outage,
    /// An upload takes effect, but is reported as failed.
    LostResponse,
    /// An upload is rejected without being read, as if the file existed.
    Conflict,
}

type Decide = Box<dyn FnMut(Call) -> Option<Fault> + Send>;

struct FaultyStore {
    store: Arc<dyn Store>,
    decide: Mutex<Decide>,
}

/// Wraps `store`, and calls `decide` before each request.
pub(crate) fn faulty(
    store: &Arc<dyn Store>,
    decide: impl FnMut(Call) -> Option<Fault> + Send + 'static,
) -> Arc<dyn Store> {
    Arc::new(FaultyStore {
        store: store.clone(),
        decide: Mutex::new(Box::new(decide)),
    })
}

impl fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

impl FaultyStore {
    fn error(&self) -> BackupError {
        BackupError::Store {
            place: self.name(),
            source: "a transient failure".into(),
        }
    }

    fn begin(&self, call: Call) -> Result<Option<Fault>, BackupError> {
        match self.decide.lock().unwrap()(call) {
            Some(Fault::Outage) => Err(self.error()),
            fault => Ok(fault),
        }
    }
}

#[async_trait]
impl Store for FaultyStore {
    fn name(&self) -> String {
        self.store.name()
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        self.begin(Call::List)?;
        self.store.list(level).await
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.begin(Call::Read(file))?;
        self.store.read(file, range).await
    }

    async fn put(&self, file: FileId, unix_ms: i64, content: Content) -> Result<bool, BackupError> {
        match self.begin(Call::Put(file))? {
            Some(Fault::Conflict) => Ok(false),
            Some(_) => (self.store.put(file, unix_ms, content).await).and(Err(self.error())),
            None => self.store.put(file, unix_ms, content).await,
        }
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.begin(Call::Delete)?;
        self.store.delete(file).await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        self.begin(Call::Note)?;
        self.store.note(name).await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        self.begin(Call::SetNote)?;
        self.store.set_note(name, text).await
    }
}
