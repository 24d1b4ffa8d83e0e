//! The two ways to name the directories of levels.
//!
//! Litestream uses one on S3 and the other everywhere else, so a backup that was copied between the
//! two kinds of destination has the wrong one. Such a backup is read and continued as it is.

use super::{Content, FileId, Level, Listings, Store, StoredFile};
use crate::error::BackupError;
use crate::store::listing::list_files;
use async_trait::async_trait;
use bytes::Bytes;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// The naming scheme of a backup's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyLayout {
    /// `0000/<file>`, used on S3.
    Hexadecimal,
    /// `ltx/0/<file>`, used everywhere else.
    Decimal,
}

impl KeyLayout {
    pub(crate) fn directory(self, level: Level) -> String {
        match self {
            Self::Hexadecimal => format!("{:04x}", level.0),
            Self::Decimal => format!("ltx/{}", level.0),
        }
    }

    /// Returns all directories below the top of a backup, each before its parent, and with its
    /// level if it has one.
    pub(crate) fn directories(self) -> impl Iterator<Item = (String, Option<Level>)> {
        let levels = Level::all().map(move |level| (self.directory(level), Some(level)));
        levels.chain((self == Self::Decimal).then(|| ("ltx".to_owned(), None)))
    }

    const fn other(self) -> Self {
        match self {
            Self::Hexadecimal => Self::Decimal,
            Self::Decimal => Self::Hexadecimal,
        }
    }
}

/// A destination whose layout is decided by the first file that is listed or stored. From then on,
/// the other layout costs no request.
#[derive(Clone, Debug)]
pub(crate) struct EitherLayout {
    usual: Arc<dyn Store>,
    other: Arc<dyn Store>,
    /// The top of the destination, in its usual layout.
    root: Arc<dyn Store>,
    /// The decision, which all backups at the destination share.
    is_other: Arc<OnceLock<bool>>,
}

impl EitherLayout {
    /// `layout` selects the field of `store` that has its layout.
    pub(crate) fn wrap<S: Store + Clone + 'static>(
        store: S,
        layout: fn(&mut S) -> &mut KeyLayout,
    ) -> Arc<dyn Store> {
        let mut other = store.clone();
        let names = layout(&mut other);
        *names = names.other();
        let usual = Arc::new(store);
        Arc::new(Self {
            root: usual.clone(),
            usual,
            other: Arc::new(other),
            is_other: Arc::default(),
        })
    }

    fn current(&self) -> &dyn Store {
        match self.is_other.get() {
            Some(true) => &*self.other,
            _ => &*self.usual,
        }
    }
}

#[async_trait]
impl Store for EitherLayout {
    fn name(&self) -> String {
        self.usual.name()
    }

    fn below(&self, path: &str) -> Option<Arc<dyn Store>> {
        Some(Arc::new(Self {
            usual: self.usual.below(path)?,
            other: self.other.below(path)?,
            ..self.clone()
        }))
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        if self.is_other.get().is_some() {
            return self.current().list(level).await;
        }
        let usual = self.usual.list(level).await?;
        let is_other = match usual.is_empty() && self.is_other.get() != Some(&false) {
            true if self.other.list(level).await?.is_empty() => return Ok(usual),
            // A program that didn't see the copy may have stored a newer backup next to it.
            true => list_files(&*self.root).await?.is_empty(),
            false => false,
        };
        match self.is_other.get_or_init(|| is_other) {
            true => self.other.list(level).await,
            false => Ok(usual),
        }
    }

    async fn list_all(&self) -> Result<Option<Vec<StoredFile>>, BackupError> {
        match self.is_other.get() {
            Some(_) => self.current().list_all().await,
            None => Ok(None),
        }
    }

    async fn list_below(&self, path: &str) -> Result<Option<Listings>, BackupError> {
        self.current().list_below(path).await
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.current().read(file, range).await
    }

    async fn put(&self, file: FileId, unix_ms: i64, content: Content) -> Result<bool, BackupError> {
        self.is_other.get_or_init(|| false);
        self.current().put(file, unix_ms, content).await
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.current().delete(file).await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        self.usual.note(name).await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        self.usual.set_note(name, text).await
    }

    async fn remove_directories(&self) -> Result<(), BackupError> {
        self.current().remove_directories().await
    }

    async fn has_directory(&self) -> Result<bool, BackupError> {
        self.usual.has_directory().await
    }

    async fn find_unsupported(&self) -> Result<Option<String>, BackupError> {
        self.usual.find_unsupported().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Destination;
    use crate::fake_cloud::{FakeCloud, put, response, snapshot};
    use std::fs;

    async fn ids(store: &dyn Store) -> Vec<FileId> {
        let files = list_files(store).await.unwrap();
        files.into_iter().map(|file| file.id).collect()
    }

    #[tokio::test]
    async fn a_downloaded_bucket_is_continued_unless_the_directory_has_its_own_backup() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let destination = Destination::parse(root.to_str().unwrap(), &|_| None).unwrap();
        let create = |level: &str, txid| {
            fs::create_dir_all(root.join(level)).unwrap();
            fs::write(root.join(level).join(snapshot(txid).name()), "a").unwrap();
        };
        create("0009", 1);
        create("dbs/a/0009", 2);
        let store = destination.open().unwrap();
        assert_eq!(ids(&*store.below("dbs/a").unwrap()).await, [snapshot(2)]);
        assert_eq!(store.read(snapshot(1), 0..1).await.unwrap(), "a");
        assert!(put(&*store, 3, "b").await && !root.join("ltx").exists());
        assert_eq!(ids(&*store).await, [1, 3].map(snapshot));
        create("ltx/0", 4);
        let store = destination.open().unwrap();
        assert_eq!(store.list(Level::SNAPSHOTS).await.unwrap(), []);
    }

    /// Returns an S3 that lists `keys`, and its store for the path `app`.
    fn bucket(keys: Vec<String>) -> (FakeCloud, Arc<dyn Store>) {
        let cloud = FakeCloud::new(move |request| {
            let prefix = request.field("prefix").unwrap();
            let rest = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
            let keys = keys.iter().filter(|key| key.starts_with(&prefix));
            let rows = keys.map(|key| format!("<Contents><Key>{key}</Key>{rest}</Contents>"));
            let rows = Vec::from_iter(rows).concat();
            response(200, format!("<ListBucketResult>{rows}</ListBucketResult>"))
        });
        let variables = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
        let store = cloud
            .destination("s3://b/app?region=us-east-1", &variables)
            .open();
        (cloud, store.unwrap())
    }

    #[tokio::test]
    async fn one_request_lists_all_databases_in_either_layout() {
        for level in ["0009", "ltx/9"] {
            let key = |path| format!("app/{path}{level}/{}", snapshot(1).name());
            let (cloud, store) = bucket(["", "dbs/a/", "dbs/b/", "dbs/c/d/"].map(key).into());
            let files = list_files(&*store).await.unwrap();
            cloud.take();
            let expected = ["a", "b"].map(|name| (name.to_owned(), files.clone()));
            assert_eq!(
                store.list_below("dbs").await.unwrap(),
                Some(expected.into())
            );
            assert_eq!(cloud.take().len(), 1);
        }
    }

    #[tokio::test]
    async fn a_bucket_has_either_layout_at_the_same_cost() {
        for level in ["0009", "ltx/9"] {
            let (cloud, store) = bucket(vec![format!("app/{level}/{}", snapshot(1).name())]);
            assert_eq!(ids(&*store).await, [snapshot(1)]);
            cloud.take();
            assert_eq!(ids(&*store).await, [snapshot(1)]);
            assert_eq!(cloud.take().len(), Level::all().count());
        }
    }
}
