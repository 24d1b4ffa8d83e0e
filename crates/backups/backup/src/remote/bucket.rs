//! Uploads objects to a bucket: in one request or in parts, and with or without the store's help in
//! protecting an existing object.

use super::completion::complete_if_new;
use super::s3::S3Client;
use super::unlisted::Unlisted;
use crate::store::Content;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use hyper::StatusCode;
use object_store::client::HttpErrorKind;
use object_store::list::PaginatedListStore;
use object_store::path::Path;
use object_store::retry::{RetryContext, RetryFailure, RetryPolicy};
use object_store::{
    Error, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutMultipartOptions,
    PutOptions, PutPayload, RetryError,
};
use sqlrep_env::{Backoff, Lock};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// Maximum number of parts that S3 and Google Cloud Storage accept for one object.
const PARTS_MAX: usize = 10_000;

/// Number of parts into which a very large file is divided. It leaves room for a file that is
/// larger than expected.
const PARTS_PLANNED: u64 = 8_000;

/// Maximum size of an object that is uploaded twice to test the store's conditional writes.
const PROBE_BYTES_MAX: usize = 1 << 20;

/// The retries of a deletion that fails inside a batch. They resemble those of the client.
const DELETION_RETRIES: usize = 5;
const DELETION_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(1));

/// An object store client that can also list keys by an arbitrary prefix.
pub(crate) trait ListingStore: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> ListingStore for T {}

/// The settings of multipart uploads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parts {
    /// Minimum size of a part. A smaller file is uploaded in one request.
    pub(crate) bytes: usize,
    /// Maximum number of parts in flight.
    pub(crate) in_flight: usize,
}

impl Default for Parts {
    fn default() -> Self {
        Self {
            bytes: 16 << 20,
            in_flight: 3,
        }
    }
}

impl Parts {
    /// Returns the part size for a file of up to `expected` bytes. It can't grow during the upload,
    /// because some stores require parts of equal size.
    pub(super) fn bytes_for(self, expected: u64) -> usize {
        let needed = usize::try_from(expected.div_ceil(PARTS_PLANNED));
        needed.unwrap_or(usize::MAX).max(self.bytes)
    }
}

/// What a store does with a write on the condition that the object doesn't exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conditions {
    Unknown,
    Enforced,
    /// The store rejects or ignores the condition.
    Unsupported,
}

/// The reason why an upload failed.
pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Divides a file into parts.
pub(super) struct PartReader {
    content: Content,
    /// Bytes that were read from `content` but belong to the next part.
    rest: Bytes,
    part_bytes: usize,
}

impl PartReader {
    /// Reads `first` and then `content`.
    pub(super) fn new(first: Bytes, content: Content, part_bytes: usize) -> Self {
        Self {
            content,
            rest: first,
            part_bytes,
        }
    }

    /// Returns the next part, and whether it is the last.
    async fn next(&mut self) -> Result<(PutPayload, bool), Failure> {
        let (mut chunks, mut missing) = (Vec::new(), self.part_bytes);
        loop {
            if self.rest.is_empty() {
                match self.content.next().await? {
                    Some(chunk) => self.rest = chunk,
                    None => return Ok((chunks.into_iter().collect(), true)),
                }
            } else if missing == 0 {
                return Ok((chunks.into_iter().collect(), false));
            } else {
                let chunk = self.rest.split_to(missing.min(self.rest.len()));
                missing -= chunk.len();
                chunks.push(chunk);
            }
        }
    }
}

/// A bucket, with what is known about it. All destinations with the same settings can share it.
pub(crate) struct Bucket {
    pub(super) store: Box<dyn ListingStore>,
    pub(super) parts: Parts,
    pub(super) unlisted: Unlisted,
    s3: Option<S3Client>,
    conditions: Lock<Conditions>,
    /// The keys of this process's multipart uploads in progress.
    uploading: Lock<Vec<Path>>,
}

impl Bucket {
    pub(crate) fn new(store: impl ListingStore) -> Self {
        Self {
            store: Box::new(store),
            parts: Parts::default(),
            unlisted: Unlisted::default(),
            s3: None,
            conditions: Lock::new(Conditions::Enforced),
            uploading: Lock::default(),
        }
    }

    pub(crate) fn with_s3(self, s3: S3Client, parts: Parts, conditions: Conditions) -> Self {
        Self {
            parts,
            s3: Some(s3),
            conditions: Lock::new(conditions),
            ..self
        }
    }

    /// Uploads an object. In the mode `Create`, returns false if the object exists.
    ///
    /// Before a multipart upload, this aborts abandoned uploads whose keys begin with `prefix` and
    /// satisfy `is_own`.
    pub(super) async fn upload(
        &self,
        path: &Path,
        options: PutOptions,
        mut parts: PartReader,
        (prefix, is_own): (&str, impl Fn(&str) -> bool),
    ) -> Result<bool, Failure> {
        let (first, is_whole) = parts.next().await?;
        let is_create = options.mode == PutMode::Create;
        if is_whole && is_create {
            return Ok(self.create(path, options, first).await?);
        } else if is_whole {
            return Ok(self.put(path, options, first).await?);
        } else if is_create && self.exists(path).await? {
            // The condition would fail only after all parts have been sent.
            return Ok(false);
        }
        if let Some(s3) = &self.s3 {
            let is_active = |key: &str| {
                self.uploading
                    .lock()
                    .iter()
                    .any(|path| path.as_ref() == key)
            };
            let aborted = s3.abort_abandoned(prefix, |key| is_own(key) && !is_active(key));
            // The credentials may not allow this, and the backup doesn't depend on it.
            if let Err(error) = aborted.await {
                tracing::info!(%error, "failed to look for abandoned multipart uploads");
            }
        }
        self.put_parts(path, options, first, parts).await
    }

    /// Deletes an object. Succeeds if it doesn't exist.
    pub(super) async fn delete(&self, path: &Path) -> Result<(), Error> {
        let mut backoff = DELETION_BACKOFF;
        let mut retries = 0..DELETION_RETRIES;
        loop {
            match self.store.delete(path).await {
                Ok(()) | Err(Error::NotFound { .. }) => return Ok(()),
                Err(error) if is_temporary_in_batch(&error) && retries.next().is_some() => {
                    tokio::time::sleep(backoff.advance()).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Lists the objects below `directory`, including recent uploads that the store omits.
    pub(super) async fn list(&self, directory: &Path) -> Result<Vec<ObjectMeta>, Error> {
        let recent = self.unlisted.below(directory);
        let mut objects: Vec<ObjectMeta> = self.store.list(Some(directory)).try_collect().await?;
        for path in recent {
            if objects.iter().rev().any(|object| object.location == path) {
                self.unlisted.remove(&path);
                continue;
            }
            match self.store.head(&path).await {
                Ok(object) => objects.push(object),
                Err(Error::NotFound { .. }) => self.unlisted.remove(&path),
                Err(error) => return Err(error),
            }
        }
        Ok(objects)
    }

    async fn exists(&self, path: &Path) -> Result<bool, Error> {
        match self.store.head(path).await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn put(
        &self,
        path: &Path,
        options: PutOptions,
        bytes: PutPayload,
    ) -> Result<bool, Error> {
        let is_create = options.mode == PutMode::Create;
        match self.store.put_opts(path, bytes, options).await {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. }) if is_create => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Uploads an object in one request unless it exists. If the store isn't known to enforce that
    /// condition, this looks for the object first.
    async fn create(
        &self,
        path: &Path,
        options: PutOptions,
        bytes: PutPayload,
    ) -> Result<bool, Error> {
        let conditions = *self.conditions.lock();
        let put = |mode| {
            self.put(
                path,
                PutOptions {
                    mode,
                    ..options.clone()
                },
                bytes.clone(),
            )
        };
        if conditions == Conditions::Enforced {
            return put(PutMode::Create).await;
        } else if self.exists(path).await? {
            return Ok(false);
        } else if conditions == Conditions::Unsupported {
            return put(PutMode::Overwrite).await;
        }
        match put(PutMode::Create).await {
            Ok(true) => {
                // A store that ignores the condition accepts the same object again. If this request
                // fails, the next upload repeats the test.
                if bytes.content_length() <= PROBE_BYTES_MAX
                    && let Ok(is_ignored) = put(PutMode::Create).await
                {
                    self.learn(!is_ignored);
                }
            }
            Err(error) if is_not_implemented(&error) => {
                put(PutMode::Overwrite).await?;
                self.learn(false);
            }
            other => return other,
        }
        Ok(true)
    }

    fn learn(&self, is_enforced: bool) {
        *self.conditions.lock() = if is_enforced {
            Conditions::Enforced
        } else {
            tracing::info!("the store has no conditional writes; checking names before uploads");
            Conditions::Unsupported
        };
    }

    async fn put_parts(
        &self,
        path: &Path,
        PutOptions {
            mode, attributes, ..
        }: PutOptions,
        first: PutPayload,
        mut parts: PartReader,
    ) -> Result<bool, Failure> {
        let options = PutMultipartOptions::from(attributes).with_retry_policy(Arc::new(PartRetry));
        let upload = self.store.put_multipart_opts(path, options).await?;
        self.uploading.lock().push(path.clone());
        let mut guard = UploadGuard {
            bucket: self,
            path,
            upload: None,
        };
        let upload = guard.upload.insert(upload);
        let sent = async {
            let mut in_flight = JoinSet::new();
            let (mut part, mut is_last) = (first, false);
            for _ in 0..PARTS_MAX {
                in_flight.spawn(upload.put_part(part));
                let allowed = if is_last { 0 } else { self.parts.in_flight - 1 };
                while in_flight.len() > allowed {
                    in_flight.join_next().await.transpose()?.transpose()?;
                }
                if is_last {
                    return Ok(self.complete(path, &mode, &mut **upload).await?);
                }
                (part, is_last) = parts.next().await?;
            }
            Err(format!("the file needs more than {PARTS_MAX} parts: increase part-size").into())
        };
        let sent: Result<bool, Failure> = sent.await;
        if let Some(upload) = guard.upload.take().filter(|_| !matches!(sent, Ok(true))) {
            abort(upload).await;
        }
        sent
    }

    /// Completes a multipart upload. In the mode `Create`, returns false if the object exists.
    async fn complete(
        &self,
        path: &Path,
        mode: &PutMode,
        upload: &mut dyn MultipartUpload,
    ) -> Result<bool, Error> {
        if *mode != PutMode::Create {
            return upload.complete().await.map(|_| true);
        }
        // Even a store with conditional writes may ignore the condition of this request.
        Ok(!self.exists(path).await? && complete_if_new(upload).await?)
    }
}

/// Returns the status of the response that caused `error`.
pub(super) fn status_of(error: &Error) -> Option<StatusCode> {
    let error: &dyn std::error::Error = error;
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.find_map(|cause| cause.downcast_ref::<RetryError>()?.status())
}

/// Returns whether a deletion got a temporary error inside a successful batch. On Azure, the client
/// always sends a batch. It doesn't retry such an error, and has its status only in the message.
fn is_temporary_in_batch(error: &Error) -> bool {
    let message = error.to_string();
    let status = message.rsplit_once("(code: ");
    let status = status.and_then(|(_, rest)| rest.strip_suffix(')')?.parse::<u16>().ok());
    matches!(status, Some(408 | 429 | 500 | 502..))
}

/// Returns whether the store rejected a request as unsupported. For the status 501, [`S3Client`]
/// prevents retries with an error that has the response only in its message.
fn is_not_implemented(error: &Error) -> bool {
    let message = error.to_string();
    message.contains("501 Not Implemented") || message.contains("<Code>NotImplemented<")
}

/// Aborts a multipart upload if its future is dropped, as happens when a node loses its leadership.
struct UploadGuard<'a> {
    bucket: &'a Bucket,
    path: &'a Path,
    upload: Option<Box<dyn MultipartUpload>>,
}

impl Drop for UploadGuard<'_> {
    fn drop(&mut self) {
        self.bucket
            .uploading
            .lock()
            .retain(|path| path != self.path);
        if let (Some(upload), Ok(runtime)) = (self.upload.take(), Handle::try_current()) {
            runtime.spawn(abort(upload));
        }
    }
}

async fn abort(mut upload: Box<dyn MultipartUpload>) {
    if let Err(error) = upload.abort().await {
        tracing::warn!(%error, "failed to abort a multipart upload");
    }
}

/// Retries a part after the client's own retries, which end 30 s after the first attempt began. On
/// a slow link, one lost connection would otherwise restart the whole file.
#[derive(Debug)]
struct PartRetry;

#[async_trait]
impl RetryPolicy for PartRetry {
    async fn retry(&self, context: RetryContext) -> bool {
        let is_temporary = match context.failure {
            RetryFailure::Status(status) => status.is_server_error(),
            RetryFailure::Transport(kind) => kind != HttpErrorKind::Unknown,
            _ => false,
        };
        let retries = is_temporary && context.attempt <= 2;
        if retries {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        retries
    }
}
