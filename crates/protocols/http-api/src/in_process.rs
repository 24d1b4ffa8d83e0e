//! The HTTP API without sockets, for simulations.
//!
//! Requests are handled exactly as if they had arrived on a loopback connection.

use crate::router::Router;
use crate::{AccessOptions, Api};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

/// Serves requests that are passed by function call.
pub struct InProcess(Router);

impl InProcess {
    /// Creates the service. `seed` replaces the random part of the write queue's idempotency keys,
    /// so it must be different for every instance that writes to one cluster.
    #[must_use]
    pub fn new(api: Api, seed: u64) -> Self {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut router = Router::new(api, address, &AccessOptions::default());
        router.queue.name = seed;
        Self(router)
    }

    /// Sends a POST request to `target`, a path with its query, and returns the whole response.
    ///
    /// # Errors
    ///
    /// The target or a header is invalid, too many requests are in flight, or the response body
    /// failed.
    pub async fn post(
        &self,
        target: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> io::Result<Response<Bytes>> {
        let mut request = Request::post(target);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(body)).map_err(io::Error::other)?;
        let permit = self.0.limiter.admit(Ipv4Addr::LOCALHOST.into());
        let permit = permit.ok_or_else(|| io::Error::other("too many requests are in flight"))?;
        let (head, body) = Box::pin(self.0.handle(request, &permit)).await.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    /// Closes and drains the write queue, like [`Server::end_queue`](crate::Server::end_queue).
    pub async fn end_queue(&self, wait_max: Duration) {
        self.0.queue.close(wait_max).await;
    }
}
