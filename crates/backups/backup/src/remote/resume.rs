//! Downloads a whole object, and resumes after any number of lost connections.
//!
//! The client resumes by itself, but counts its retries and their time limit from the start of the
//! request, so a long download soon has none left.
//!
//! Invariant: all bytes belong to one version of the object. The response to each further request
//! must have the ETag of the first. That doesn't depend on a store's support for `If-Match`.

use super::bucket::{Bucket, Failure};
use super::outage::Outage;
use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use object_store::path::Path;
use object_store::{Error, GetOptions, GetRange, ObjectStoreExt};
use std::sync::Arc;

/// A download in progress.
pub(super) struct Download {
    bucket: Arc<Bucket>,
    path: Path,
    /// The ETag of the first response, if it identifies the object's bytes.
    etag: Option<String>,
    received_bytes: u64,
    chunks: BoxStream<'static, Result<Bytes, Error>>,
}

impl Download {
    pub(super) async fn start(bucket: Arc<Bucket>, path: Path) -> Result<Self, Error> {
        let response = bucket.store.get(&path).await?;
        let etag = response.meta.e_tag.clone();
        Ok(Self {
            bucket,
            path,
            etag: etag.filter(|etag| !etag.starts_with("W/")),
            received_bytes: 0,
            chunks: response.into_stream(),
        })
    }

    /// Returns the next chunk, or `None` at the end of the object.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let mut outage = Outage::new();
        loop {
            match self.chunks.try_next().await {
                Ok(None) => return Ok(None),
                // An empty chunk is no progress.
                Ok(Some(chunk)) if chunk.is_empty() => {}
                Ok(Some(chunk)) => {
                    self.received_bytes += chunk.len() as u64;
                    return Ok(Some(chunk));
                }
                Err(error) if self.etag.is_none() => {
                    let why = "the download can't resume, because the store sent no strong ETag";
                    return Err(format!("{error}; {why}").into());
                }
                Err(error) if !outage.wait().await => return Err(error.into()),
                Err(_) => self.resume().await?,
            }
        }
    }

    /// Requests the rest of the object. The request has retries of its own.
    async fn resume(&mut self) -> Result<(), Failure> {
        let path = &self.path;
        tracing::info!(%path, offset = self.received_bytes, "a download failed; resuming");
        let options = GetOptions::new().with_range(Some(GetRange::Offset(self.received_bytes)));
        let response = self.bucket.store.get_opts(path, options).await?;
        if response.meta.e_tag != self.etag {
            return Err(format!("{path} was replaced during its download").into());
        }
        self.chunks = response.into_stream();
        Ok(())
    }
}
