//! A backup store on S3, S3-compatible services, Google Cloud Storage or Azure Blob Storage.
//!
//! A small file is uploaded with one conditional request that fails if the name exists. A large
//! file needs a multipart upload, which can't be made conditional, so its name is checked
//! beforehand.

use super::foreign::{VERSION_0_3, generation_prefixes, is_generation, level_prefixes};
use super::{Content, FileId, Level, NamedFiles, Store, StoredFile};
use crate::destination::Secret;
use crate::error::{BackupError, settings};
use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt;
use jiff::Timestamp;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, Error, ObjectStore, ObjectStoreExt, PutMode, PutMultipartOptions,
    PutOptions, PutPayload, WriteMultipart,
};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// Size of one part of a multipart upload. Object stores allow 10,000 parts, which limits a file to
/// 160 GB.
const PART_BYTES: usize = 16 << 20;

/// Maximum number of parts in flight.
const PARTS_IN_FLIGHT: usize = 3;

/// The naming scheme of object keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyLayout {
    /// `0000/<file>`, used on S3.
    Hexadecimal,
    /// `ltx/0/<file>`, used on all other object stores.
    Decimal,
}

/// An object store client that can also list keys by an arbitrary prefix.
pub(crate) trait Bucket: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Bucket for T {}

/// A store that keeps its files below a path in a bucket.
pub(crate) struct ObjectStorage {
    pub(crate) store: Arc<dyn Bucket>,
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
}

/// Prints only the name, because the client's own `Debug` output might contain credentials.
impl fmt::Debug for ObjectStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl ObjectStorage {
    fn level(&self, level: Level) -> String {
        match self.names {
            KeyLayout::Hexadecimal => format!("{}/{:04x}", self.path, level.0),
            KeyLayout::Decimal => format!("{}/ltx/{}", self.path, level.0),
        }
    }

    fn path(&self, path: &str) -> Result<Path, BackupError> {
        Path::parse(path.trim_start_matches('/'))
            .map_err(|error| settings(format!("{}: invalid object path: {error}", self.name)))
    }

    fn file(&self, file: FileId) -> Result<Path, BackupError> {
        self.path(&format!("{}/{}", self.level(file.level), file.name()))
    }

    fn store_error(&self, error: Error) -> BackupError {
        BackupError::Store {
            place: self.name.clone(),
            source: Secret::scrub(&self.secrets, Box::new(error)),
        }
    }

    /// Lists the first page of keys that begin with `prefix`. Returns `None` if there are keys that
    /// the client can't represent, such as those with `//`.
    async fn first_keys(&self, prefix: &str) -> Result<Option<Vec<Path>>, BackupError> {
        let options = PaginatedListOptions::default();
        match self.store.list_paginated(Some(prefix), options).await {
            Ok(page) => {
                let objects = page.result.objects.into_iter();
                Ok(Some(objects.map(|object| object.location).collect()))
            }
            Err(Error::InvalidPath { .. }) => Ok(None),
            // Servers such as MinIO don't allow such keys, and reject the prefix too. The client
            // exposes the HTTP status only in its error message.
            Err(error) if error.to_string().contains("400 Bad Request") => Ok(Some(Vec::new())),
            Err(error) => Err(self.store_error(error)),
        }
    }

    fn stream_error(&self, error: std::io::Error) -> BackupError {
        BackupError::Store {
            place: self.name.clone(),
            source: Box::new(error),
        }
    }

    async fn put_small(
        &self,
        path: &Path,
        attributes: Attributes,
        bytes: Bytes,
    ) -> Result<bool, BackupError> {
        let options = PutOptions {
            mode: PutMode::Create,
            attributes,
            ..PutOptions::default()
        };
        match self.store.put_opts(path, bytes.into(), options).await {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(self.store_error(error)),
        }
    }

    async fn put_large(
        &self,
        path: &Path,
        attributes: Attributes,
        first: Bytes,
        content: &mut Content,
    ) -> Result<bool, BackupError> {
        match self.store.head(path).await {
            Ok(_) => return Ok(false),
            Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(self.store_error(error)),
        }
        self.put_parts(path, attributes, first, content).await?;
        Ok(true)
    }

    /// Reads up to about one part from `content`. Also returns whether the end of the file was
    /// reached.
    async fn first(&self, content: &mut Content) -> Result<(Bytes, bool), BackupError> {
        let mut first = BytesMut::new();
        while first.len() < PART_BYTES {
            match content
                .next()
                .await
                .map_err(|error| self.stream_error(error))?
            {
                Some(chunk) => first.extend_from_slice(&chunk),
                None => return Ok((first.freeze(), true)),
            }
        }
        Ok((first.freeze(), false))
    }

    async fn put_parts(
        &self,
        path: &Path,
        attributes: Attributes,
        first: Bytes,
        content: &mut Content,
    ) -> Result<(), BackupError> {
        let options = PutMultipartOptions {
            attributes,
            ..PutMultipartOptions::default()
        };
        let upload = self.store.put_multipart_opts(path, options).await;
        let upload = upload.map_err(|error| self.store_error(error))?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
        upload.put(first);
        loop {
            let sent = upload.wait_for_capacity(PARTS_IN_FLIGHT).await;
            let next = sent
                .map_err(|error| self.store_error(error))
                .map(|()| content.next());
            let chunk = match next {
                Ok(next) => next.await.map_err(|error| self.stream_error(error)),
                Err(error) => Err(error),
            };
            match chunk {
                Ok(Some(chunk)) => upload.put(chunk),
                Ok(None) => break,
                Err(error) => {
                    // If the abort fails, the uploaded parts remain invisible until the object
                    // store expires them.
                    if let Err(error) = upload.abort().await {
                        let error = self.store_error(error);
                        tracing::warn!(%error, "failed to abort a multipart upload");
                    }
                    return Err(error);
                }
            }
        }
        let finished = upload.finish().await;
        finished.map(drop).map_err(|error| self.store_error(error))
    }
}

#[async_trait]
impl Store for ObjectStorage {
    fn name(&self) -> String {
        self.name.clone()
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        let directory = self.path(&self.level(level))?;
        let listed = self
            .store
            .list(Some(&directory))
            .try_filter_map(|object| async move {
                let id = object
                    .location
                    .filename()
                    .and_then(|name| FileId::parse(level, name));
                Ok(id.map(|id| StoredFile {
                    id,
                    bytes: object.size,
                    unix_ms: object.last_modified.timestamp_millis(),
                }))
            });
        let mut files: Vec<StoredFile> = listed
            .try_collect()
            .await
            .map_err(|error| self.store_error(error))?;
        files.sort_unstable_by_key(|file| file.id);
        Ok(files)
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        let read = self.store.get_range(&self.file(file)?, range).await;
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
        let key = Attribute::Metadata(self.time.into());
        let attributes = Attributes::from_iter([(key, format!("{time:.3}"))]);
        match self.first(&mut content).await? {
            (all, true) => self.put_small(&path, attributes, all).await,
            (first, false) => self.put_large(&path, attributes, first, &mut content).await,
        }
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        match self.store.delete(&self.file(file)?).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.store_error(error)),
        }
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let path = self.path(&format!("{}/{name}", self.path))?;
        let read = match self.store.get(&path).await {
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
        let path = self.path(&format!("{}/{name}", self.path))?;
        let done = match text {
            Some(text) => self
                .store
                .put(&path, PutPayload::from(text))
                .await
                .map(drop),
            None => self.store.delete(&path).await,
        };
        match done {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.store_error(error)),
        }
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
    async fn put_named(&self, name: &str, mut content: Content) -> Result<(), BackupError> {
        let path = self.path(&format!("{}/{name}", self.path))?;
        match self.first(&mut content).await? {
            (all, true) => {
                let stored = self.store.put(&path, all.into()).await;
                stored.map(drop).map_err(|error| self.store_error(error))
            }
            (first, false) => {
                self.put_parts(&path, Attributes::new(), first, &mut content)
                    .await
            }
        }
    }

    async fn size(&self, name: &str) -> Result<Option<u64>, BackupError> {
        let path = self.path(&format!("{}/{name}", self.path))?;
        match self.store.head(&path).await {
            Ok(metadata) => Ok(Some(metadata.size)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.store_error(error)),
        }
    }

    async fn read_named(&self, name: &str) -> Result<Content, BackupError> {
        let path = self.path(&format!("{}/{name}", self.path))?;
        let found = self.store.get(&path).await;
        let mut chunks = found
            .map_err(|error| self.store_error(error))?
            .into_stream();
        let (to, content) = Content::pipe();
        tokio::spawn(async move {
            loop {
                match chunks.try_next().await {
                    Ok(Some(chunk)) => {
                        if to.send_chunk(chunk).await.is_err() {
                            return;
                        }
                    }
                    Ok(None) => return to.end().await,
                    Err(error) => {
                        tracing::warn!(%error, "failed to download the backup file");
                        return;
                    }
                }
            }
        });
        Ok(content)
    }
}
