//! A backup store on S3, S3-compatible services, Google Cloud Storage or Azure Blob Storage.

use super::bucket::{Bucket, Failure, PartReader, status_of};
use super::resume::Download;
use crate::error::{BackupError, settings};
use crate::secret::Secret;
use crate::store::file::database_bytes;
use crate::store::foreign::{VERSION_0_3, generation_prefixes, is_generation, level_prefixes};
use crate::store::listing::remove_contained;
use crate::store::{
    Chunks, Content, FileId, KeyLayout, Level, Listings, NamedFiles, Store, StoredFile,
};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use hyper::StatusCode;
use jiff::Timestamp;
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, Error, ObjectMeta, ObjectStoreExt, PutMode, PutOptions, PutPayload,
};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// A store that keeps its files below a path in a bucket.
#[derive(Clone)]
pub(crate) struct ObjectStorage {
    pub(crate) bucket: Arc<Bucket>,
    /// Name of the destination for display.
    pub(crate) name: String,
    pub(crate) path: String,
    /// The path as Litestream reads it from the same settings.
    pub(crate) spelling: String,
    /// Secrets to remove from errors, because a server may quote the request that it rejects.
    pub(crate) secrets: Vec<Secret>,
    pub(crate) names: KeyLayout,
    /// Name of the object metadata field that holds the file's timestamp.
    pub(crate) time: &'static str,
    /// The storage class of backup files. The lease and the markers keep the default class.
    pub(crate) storage_class: Option<String>,
    /// Whether this is below a destination. The top of one can have any number of other objects.
    pub(crate) is_nested: bool,
}

/// Prints only the name, because the client's own `Debug` output might contain credentials.
impl fmt::Debug for ObjectStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl ObjectStorage {
    fn level(&self, level: Level) -> String {
        format!("{}/{}", self.path, self.names.directory(level))
    }

    fn path(&self, path: &str) -> Result<Path, BackupError> {
        Path::parse(path.trim_start_matches('/'))
            .map_err(|error| settings(format!("{}: invalid object path: {error}", self.name)))
    }

    fn file(&self, file: FileId) -> Result<Path, BackupError> {
        self.path(&format!("{}/{}", self.level(file.level), file.name()))
    }

    fn store_error(&self, error: impl Into<Failure>) -> BackupError {
        BackupError::Store {
            place: self.name.clone(),
            source: Secret::scrub(&self.secrets, error.into()),
        }
    }

    /// Lists the first page of keys that begin with `prefix`. Returns `None` if there are keys that
    /// the client can't represent, such as those with `//`.
    async fn first_keys(&self, prefix: &str) -> Result<Option<Vec<Path>>, BackupError> {
        let options = PaginatedListOptions::default();
        match self
            .bucket
            .store
            .list_paginated(Some(prefix), options)
            .await
        {
            Ok(page) => {
                let objects = page.result.objects.into_iter();
                Ok(Some(objects.map(|object| object.location).collect()))
            }
            Err(Error::InvalidPath { .. }) => Ok(None),
            // Servers such as MinIO don't allow such keys, and reject the prefix too.
            Err(error) if status_of(&error) == Some(StatusCode::BAD_REQUEST) => {
                Ok(Some(Vec::new()))
            }
            Err(error) => Err(self.store_error(error)),
        }
    }

    /// Interprets an object whose key is `relative` to the top of its backup.
    fn file_at(&self, relative: &str, object: &ObjectMeta) -> Option<StoredFile> {
        let directory = relative.rsplit_once('/')?.0;
        stored_file(
            Level::all().find(|level| self.names.directory(*level) == directory)?,
            object,
        )
    }

    fn put_options(&self, mode: PutMode) -> PutOptions {
        let class = self.storage_class.clone();
        PutOptions {
            mode,
            attributes: Attributes::from_iter(class.map(|class| (Attribute::StorageClass, class))),
            ..PutOptions::default()
        }
    }

    /// Returns the key of `name`, which is relative to the store's path.
    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.path)
            .trim_start_matches('/')
            .to_owned()
    }
}

fn stored_file(level: Level, object: &ObjectMeta) -> Option<StoredFile> {
    Some(StoredFile {
        id: FileId::parse(level, object.location.filename()?)?,
        bytes: object.size,
        unix_ms: object.last_modified.timestamp_millis(),
    })
}

/// Removes the prefix that a scheduled full backup with `timestamp` gives to a file name.
fn without_timestamp(name: &str) -> &str {
    match name.split_once('_') {
        Some((time, rest)) if time.len() == 14 && time.parse::<u64>().is_ok() => rest,
        _ => name,
    }
}

#[async_trait]
impl Store for ObjectStorage {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn below(&self, path: &str) -> Option<Arc<dyn Store>> {
        let join = |parent: &str| format!("{}/{path}", parent.trim_end_matches('/'));
        Some(Arc::new(Self {
            name: join(&self.name),
            path: join(&self.path),
            spelling: join(&self.spelling),
            is_nested: true,
            ..self.clone()
        }))
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        let directory = self.path(&self.level(level))?;
        let objects = self.bucket.list(&directory).await;
        let objects = objects.map_err(|error| self.store_error(error))?;
        let files = objects
            .into_iter()
            .filter_map(|object| stored_file(level, &object));
        let mut files = Vec::from_iter(files);
        files.sort_unstable_by_key(|file| file.id);
        Ok(files)
    }

    async fn list_all(&self) -> Result<Option<Vec<StoredFile>>, BackupError> {
        if !self.is_nested {
            return Ok(None);
        }
        let top = self.path(&self.path)?;
        let objects = self
            .bucket
            .list(&top)
            .await
            .map_err(|error| self.store_error(error))?;
        let parse = |object: &ObjectMeta| {
            let key = object.location.as_ref().strip_prefix(top.as_ref())?;
            self.file_at(key.strip_prefix('/')?, object)
        };
        let mut files = Vec::from_iter(objects.iter().filter_map(parse));
        files.sort_unstable_by_key(|file| file.id);
        Ok(Some(files))
    }

    async fn list_below(&self, path: &str) -> Result<Option<Listings>, BackupError> {
        let top = self.path(&self.key(path))?;
        let parse = |object: ObjectMeta| {
            let key = object.location.as_ref().strip_prefix(top.as_ref())?;
            let (name, rest) = key.strip_prefix('/')?.split_once('/')?;
            Some((name.to_owned(), self.file_at(rest, &object)?))
        };
        let (mut objects, mut all) = (self.bucket.store.list(Some(&top)), Listings::new());
        while let Some(object) = objects
            .try_next()
            .await
            .map_err(|it| self.store_error(it))?
        {
            if let Some((name, file)) = parse(object) {
                // Keys ascend, so a new name ends a backup. All files together could be millions.
                if let Some(mut last) = all.last_entry().filter(|last| *last.key() < name) {
                    *last.get_mut() = remove_contained(std::mem::take(last.get_mut()));
                    last.get_mut().shrink_to_fit();
                }
                all.entry(name).or_default().push(file);
            }
        }
        Ok(Some(all))
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        let read = self.bucket.store.get_range(&self.file(file)?, range).await;
        read.map_err(|error| self.store_error(error))
    }

    async fn put(
        &self,
        file: FileId,
        unix_ms: i64,
        mut content: Content,
    ) -> Result<bool, BackupError> {
        let path = self.file(file)?;
        let time = Timestamp::from_millisecond(unix_ms).unwrap_or(Timestamp::UNIX_EPOCH);
        let mut options = self.put_options(PutMode::Create);
        let key = Attribute::Metadata(self.time.into());
        options.attributes.insert(key, format!("{time:.3}").into());
        let first = content.next().await;
        let Some(first) = first.map_err(|error| self.store_error(error))? else {
            return Err(self.store_error(format!("{file} is empty")));
        };
        let part_bytes = self
            .bucket
            .parts
            .bytes_for(database_bytes(&first).unwrap_or(content.expected_bytes()));
        let parts = PartReader::new(first, content, part_bytes);
        // Only S3 is searched for abandoned uploads. The prefix lacks the level's one digit.
        let mut prefix = self.key(&self.names.directory(file.level));
        prefix.pop();
        let is_own = |key: &str| {
            let below = key
                .strip_prefix(&prefix)
                .and_then(|below| below.split_once('/'));
            below.is_some_and(|(level, name)| {
                level.len() == 1 && FileId::parse(file.level, name).is_some()
            })
        };
        let stored = self
            .bucket
            .upload(&path, options, parts, (&prefix, is_own))
            .await;
        let is_new = stored.map_err(|error| self.store_error(error))?;
        self.bucket.unlisted.add(path);
        Ok(is_new)
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        let path = self.file(file)?;
        self.bucket.unlisted.remove(&path);
        let deleted = self.bucket.delete(&path).await;
        deleted.map_err(|error| self.store_error(error))
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let path = self.path(&self.key(name))?;
        let read = match self.bucket.store.get(&path).await {
            Ok(found) => found.bytes().await,
            Err(error) => Err(error),
        };
        match read {
            Ok(text) => Ok(Some(text)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.store_error(error)),
        }
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        let path = self.path(&self.key(name))?;
        let done = match text {
            Some(text) => self
                .bucket
                .store
                .put(&path, PutPayload::from(text))
                .await
                .map(drop),
            None => self.bucket.delete(&path).await,
        };
        done.map_err(|error| self.store_error(error))
    }

    async fn find_unsupported(&self) -> Result<Option<String>, BackupError> {
        for prefix in level_prefixes(self.names, &self.path, &self.spelling) {
            let keys = self.first_keys(&prefix).await?;
            if keys.is_none_or(|keys| keys.iter().any(|key| key.extension() == Some("ltx"))) {
                return Ok(Some(format!(
                    "a Litestream backup whose keys begin with {prefix:?}, which sqlrep can't \
                     read; restore it with `litestream restore`"
                )));
            }
        }
        for prefix in generation_prefixes(&self.path, &self.spelling) {
            let is_of_generation = |key: &Path| {
                let below = key.as_ref().strip_prefix(prefix.trim_start_matches('/'));
                let below = below.and_then(|below| below.split_once('/'));
                below.is_some_and(|(name, _)| is_generation(name))
            };
            let keys = self.first_keys(&prefix).await?;
            if keys.is_none_or(|keys| keys.iter().any(is_of_generation)) {
                return Ok(Some(VERSION_0_3.to_owned()));
            }
        }
        Ok(None)
    }
}

#[async_trait]
impl NamedFiles for ObjectStorage {
    async fn put_named(&self, name: &str, content: Content) -> Result<(), BackupError> {
        let path = self.path(&self.key(name))?;
        let part_bytes = self.bucket.parts.bytes_for(content.expected_bytes());
        let parts = PartReader::new(Bytes::new(), content, part_bytes);
        let prefix = self.key("");
        let is_own = |key: &str| {
            key.strip_prefix(&prefix).map(without_timestamp) == Some(without_timestamp(name))
        };
        let options = self.put_options(PutMode::Overwrite);
        let stored = self
            .bucket
            .upload(&path, options, parts, (&prefix, is_own))
            .await;
        stored.map(drop).map_err(|error| self.store_error(error))
    }

    async fn size(&self, name: &str) -> Result<Option<u64>, BackupError> {
        let path = self.path(&self.key(name))?;
        match self.bucket.store.head(&path).await {
            Ok(metadata) => Ok(Some(metadata.size)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.store_error(error)),
        }
    }

    async fn read_named(&self, name: &str) -> Result<Chunks, BackupError> {
        let download = Download::start(self.bucket.clone(), self.path(&self.key(name))?).await;
        let download = download.map_err(|error| self.store_error(error))?;
        let chunks = stream::try_unfold(download, |mut download| async move {
            Ok(download.next().await?.map(|chunk| (chunk, download)))
        });
        let this = self.clone();
        let chunks = chunks.map_err(move |error: Failure| this.store_error(error));
        Ok(Box::pin(chunks))
    }
}

#[cfg(test)]
mod tests;
