//! Former names of public items, kept so that existing code still compiles.

use crate::{Authenticator, ChangeCounts, Hrana, HttpResponse, Rights, StatementResult};
use tokio::io::{AsyncRead, AsyncWrite};

#[doc(hidden)]
pub use crate::Authenticator as Door;

/// Former name of [`HttpResponse`].
#[deprecated(note = "renamed to `HttpResponse`")]
pub type Answer = HttpResponse;

/// Former name of [`ChangeCounts`].
#[deprecated(note = "renamed to `ChangeCounts`")]
pub type Counted = ChangeCounts;

/// Former name of [`StatementResult`].
#[deprecated(note = "renamed to `StatementResult`")]
pub type Ran = StatementResult;

impl HttpResponse {
    /// Former name of [`HttpResponse::unauthorized`].
    #[deprecated(note = "renamed to `unauthorized`")]
    #[must_use]
    pub fn unknown() -> Self {
        Self::unauthorized()
    }

    /// Former name of [`HttpResponse::rejected`].
    #[deprecated(note = "renamed to `rejected`")]
    #[must_use]
    pub fn refused(status: u16, code: &'static str, message: &str) -> Self {
        Self::rejected(status, code, message)
    }
}

impl Hrana {
    /// Former name of [`Hrana::handle_http`].
    #[deprecated(note = "renamed to `handle_http`")]
    pub async fn answer(
        &self,
        path: &str,
        body: &[u8],
        key: Option<&str>,
        rights: Rights,
    ) -> HttpResponse {
        self.handle_http(path, body, key, rights).await
    }

    /// Former name of [`Hrana::serve_websocket`].
    #[deprecated(note = "renamed to `serve_websocket`")]
    pub async fn converse<S>(
        &self,
        socket: S,
        authenticator: &dyn Authenticator,
        stopping: impl Future<Output = ()> + Send,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        self.serve_websocket(socket, authenticator, stopping).await;
    }
}
