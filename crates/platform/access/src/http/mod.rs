//! The client for outgoing HTTP requests, with TLS, proxies and a guard for link-local addresses.
//! Timeouts, retries and redirects are left to the caller. Internal to sqlrep.

mod connect;
mod proxy;
mod text;

pub use connect::{Dialer, LinkLocal};
pub use proxy::Proxies;
pub use text::basic_authorization;
pub use text::with_causes;

use hyper::body::{Body, Incoming};
use hyper::header::PROXY_AUTHORIZATION;
use hyper::rt::Executor;
use hyper::{Request, Response};
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use std::error::Error;
use std::io;
use std::sync::Arc;
use tokio::sync::watch;

/// The reason why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The proxy setting is invalid, so a retry is useless.
    #[error("{0}")]
    Proxy(io::Error),
    /// The request wasn't sent, so a retry is safe.
    #[error("{0}")]
    Connect(String),
    /// The server may have received the request.
    #[error("{0}")]
    Interrupted(String),
}

/// A pool of HTTP/1.1 connections for requests whose body is a `B`.
#[derive(Debug)]
pub struct Client<B> {
    pool: legacy::Client<Dialer, B>,
    proxies: Arc<Proxies>,
    _scope: Option<watch::Sender<()>>,
}

impl<B> Client<B>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + Unpin + 'static,
{
    /// Creates a client whose responses can outlive it.
    #[must_use]
    pub fn new(dialer: Dialer) -> Self {
        Self {
            proxies: dialer.proxies.clone(),
            pool: legacy::Client::builder(TokioExecutor::new()).build(dialer),
            _scope: None,
        }
    }

    /// Creates a client for an application's own server. Dropping it closes even a connection that
    /// the server has stopped reading. Header names are in title case, as Go writes them, because a
    /// simple server may depend on that.
    #[must_use]
    pub fn scoped(dialer: Dialer) -> Self {
        let (scope, ended) = watch::channel(());
        let mut builder = legacy::Client::builder(ScopedExecutor(ended));
        Self {
            proxies: dialer.proxies.clone(),
            pool: builder.http1_title_case_headers(true).build(dialer),
            _scope: Some(scope),
        }
    }

    /// Sends a request, whose URL must be absolute.
    pub async fn send(&self, mut request: Request<B>) -> Result<Response<Incoming>, RequestError> {
        let proxy = self
            .proxies
            .select(request.uri())
            .map_err(RequestError::Proxy)?;
        // An encrypted request goes through a tunnel, which was authorized when it was opened.
        if let Some(authorization) = proxy.and_then(|proxy| proxy.authorization.clone())
            && request.uri().scheme_str() == Some("http")
        {
            let headers = request.headers_mut();
            headers.insert(PROXY_AUTHORIZATION, authorization);
        }
        self.pool.request(request).await.map_err(|error| {
            // The pool's own message names only the phase that failed.
            let cause = with_causes(error.source().unwrap_or(&error));
            match error.is_connect() {
                true => RequestError::Connect(cause),
                false => RequestError::Interrupted(cause),
            }
        })
    }
}

/// Runs tasks until the channel's sender is dropped.
#[derive(Clone)]
struct ScopedExecutor(watch::Receiver<()>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for ScopedExecutor {
    fn execute(&self, task: F) {
        let mut ended = self.0.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = task => {}
                _ = ended.changed() => {}
            }
        });
    }
}
