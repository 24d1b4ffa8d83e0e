//! HTTP clients for tests that answer every request in the process, whatever its address.

use crate::credentials::Clients;
use crate::{Content, Destination, FileId, Level, Store, Txid};
use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::http::request::Parts;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use std::fmt;
use std::sync::{Arc, Mutex};

/// Returns a lookup of environment variables. The first entry with a name counts.
pub(crate) fn lookup<'a>(pairs: &'a [(&str, &str)]) -> impl Fn(&str) -> Option<String> + 'a {
    |name| Some(pairs.iter().find(|(known, _)| *known == name)?.1.to_owned())
}

/// A request that a [`FakeCloud`] has received.
#[derive(Clone)]
pub(crate) struct Received {
    pub(crate) head: Parts,
    pub(crate) body: Bytes,
    /// Whether the client for metadata services sent it.
    pub(crate) is_metadata: bool,
}

impl Received {
    /// Returns the method and the URL.
    pub(crate) fn line(&self) -> String {
        format!("{} {}", self.head.method, self.head.uri)
    }

    /// Returns a header, which is empty if it is missing.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.head
            .headers
            .get(name)
            .map_or("", |value| value.to_str().unwrap())
    }

    /// Returns a field of the query or of a form.
    pub(crate) fn field(&self, name: &str) -> Option<String> {
        let query = self.head.uri.query().map(str::as_bytes);
        let is_form = self.header("content-type").contains("form");
        let mut fields = url::form_urlencoded::parse(query.or(is_form.then_some(&self.body))?);
        Some(fields.find(|(known, _)| known == name)?.1.into_owned())
    }
}

pub(crate) fn response(status: u16, body: impl Into<Bytes>) -> HttpResponse {
    let body = body.into();
    let response = hyper::Response::builder()
        .status(status)
        .header("etag", "e");
    let response = response.header("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT");
    response
        .header("content-length", body.len())
        .body(body.into())
        .unwrap()
}

/// All servers of a cloud, and a record of the requests to them.
#[derive(Clone)]
pub(crate) struct FakeCloud {
    respond: Arc<dyn Fn(&Received) -> HttpResponse + Send + Sync>,
    received: Arc<Mutex<Vec<Received>>>,
    is_metadata: bool,
}

impl FakeCloud {
    pub(crate) fn new(respond: impl Fn(&Received) -> HttpResponse + Send + Sync + 'static) -> Self {
        Self {
            respond: Arc::new(respond),
            received: Arc::default(),
            is_metadata: false,
        }
    }

    pub(crate) fn clients(&self) -> Clients {
        Clients {
            remote: HttpClient::new(self.clone()),
            metadata: HttpClient::new(Self {
                is_metadata: true,
                ..self.clone()
            }),
        }
    }

    pub(crate) fn destination(&self, url: &str, variables: &[(&str, &str)]) -> Destination {
        let destination = Destination::parse(url, &lookup(variables)).unwrap();
        destination.with_clients(self.clients())
    }

    /// Returns the requests since the last call.
    pub(crate) fn take(&self) -> Vec<Received> {
        std::mem::take(&mut self.received.lock().unwrap())
    }
}

impl fmt::Debug for FakeCloud {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FakeCloud")
    }
}

#[async_trait]
impl HttpService for FakeCloud {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let request = Received {
            head,
            body: body.collect().await?.to_bytes(),
            is_metadata: self.is_metadata,
        };
        let response = (self.respond)(&request);
        self.received.lock().unwrap().push(request);
        Ok(response)
    }
}

/// Returns the id of the snapshot that ends at `txid`.
pub(crate) fn snapshot(txid: u64) -> FileId {
    FileId {
        level: Level::SNAPSHOTS,
        min: Txid(1),
        max: Txid(txid),
    }
}

pub(crate) async fn content(bytes: impl Into<Bytes>) -> Content {
    let (writer, content) = Content::pipe();
    writer.send_chunk(bytes.into()).await.unwrap();
    writer.end().await;
    content
}

/// Stores a snapshot, and returns whether it is new.
pub(crate) async fn put(store: &dyn Store, txid: u64, bytes: impl Into<Bytes>) -> bool {
    store
        .put(snapshot(txid), 0, content(bytes).await)
        .await
        .unwrap()
}
