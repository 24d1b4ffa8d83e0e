//! Hrana over WebSocket (RFC 6455): framing, authentication, keepalive and closing.
//!
//! The HTTP server completes the upgrade first, using [`accept_key`] and [`subprotocol`].

use crate::request::read;
use crate::ws_session::{ClientMessage, MessageKind, WsSession};
use crate::{Hrana, HranaError, RequestOptions, Rights, render};
use futures_util::{SinkExt, StreamExt};
use sqlrep_service::messages::AUTHENTICATION_FAILED;
use sqlrep_service::monitor::Caller;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, interval, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Bytes, Error, Message};

/// Supported subprotocols, newest first.
const SUBPROTOCOLS: [&str; 3] = ["hrana3", "hrana2", "hrana1"];

/// Size of the read buffer and of the write buffer.
const BUFFER_BYTES: usize = 16 << 10;

/// Interval between keepalive pings.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Time without any frame from the client, including pongs, after which the connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// Timeout for the client's part of the closing handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum length of the reason in a close frame.
const REASON_BYTES_MAX: usize = 120;

/// Authenticates WebSocket clients.
#[async_trait::async_trait]
pub trait Authenticator: Send + Sync {
    /// Returns the rights that `token` grants, or `None` if it doesn't allow reading.
    async fn rights(&self, token: Option<&str>) -> Option<Rights>;

    /// Like [`rights`](Self::rights), with the error that a rejected client receives. Called for
    /// every request.
    ///
    /// # Errors
    ///
    /// Fails if `token` doesn't allow reading. The default error is [`auth_error`].
    async fn authenticate(&self, token: Option<&str>) -> Result<Rights, HranaError> {
        self.rights(token).await.ok_or_else(auth_error)
    }

    /// Returns the client, with the user of the last accepted token.
    fn caller(&self) -> Caller {
        Caller::default()
    }

    /// Returns the handler for the database that the first accepted token has selected, unless that
    /// is the default one.
    fn selected(&self) -> Option<&Hrana> {
        None
    }
}

/// Computes the `Sec-WebSocket-Accept` value for a `Sec-WebSocket-Key`.
#[must_use]
pub fn accept_key(key: &[u8]) -> String {
    derive_accept_key(key)
}

/// Selects the newest supported protocol version from a `Sec-WebSocket-Protocol` header.
///
/// # Errors
///
/// Fails if none of the offered versions is supported.
pub fn subprotocol(offered: &str) -> Result<&'static str, HranaError> {
    let offers = |known: &&str| {
        offered
            .split(',')
            .any(|one| one.trim().eq_ignore_ascii_case(known))
    };
    let known = SUBPROTOCOLS.into_iter().find(offers);
    known.ok_or_else(|| {
        HranaError::protocol(
            "VERSION_UNKNOWN",
            "unsupported subprotocol: this server supports hrana3, hrana2 and hrana1 with JSON \
             encoding",
        )
    })
}

/// Returns the error for a rejected user or password, over both WebSocket and HTTP.
#[must_use]
pub fn auth_error() -> HranaError {
    HranaError::request(
        "AUTH_FAILED",
        format!(
            "{AUTHENTICATION_FAILED}: the user name, password or token is wrong, or the user lacks \
             the query permission for this database; a driver sends USER:PASSWORD as its token"
        ),
    )
}

fn close_reason(error: &Error) -> CloseReason {
    match error {
        Error::Capacity(_) => CloseReason::Close(CloseCode::Size, error.to_string()),
        Error::Protocol(_) | Error::Utf8(_) => {
            CloseReason::Close(CloseCode::Protocol, error.to_string())
        }
        _ => CloseReason::Disconnected,
    }
}

/// The credentials of the client's latest `hello`.
struct Login {
    token: Option<String>,
}

impl Login {
    async fn authorize(&self, authenticator: &dyn Authenticator) -> Result<Rights, HranaError> {
        authenticator.authenticate(self.token.as_deref()).await
    }
}

/// The reason why a connection ends.
enum CloseReason {
    /// The client closed the connection or stopped responding.
    Disconnected,
    Close(CloseCode, String),
    /// Authentication failed. The client gets a `hello_error` message.
    Unauthorized(HranaError),
}

impl From<HranaError> for CloseReason {
    fn from(error: HranaError) -> Self {
        Self::Close(CloseCode::Policy, error.to_string())
    }
}

impl Hrana {
    /// Serves a WebSocket until either side closes it or `stopping` completes. Open transactions
    /// are then rolled back.
    pub async fn serve_websocket<S>(
        &self,
        socket: S,
        authenticator: &dyn Authenticator,
        stopping: impl Future<Output = ()> + Send,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let options = RequestOptions::default();
        self.serve_websocket_with(socket, authenticator, stopping, options)
            .await;
    }

    /// Like [`serve_websocket`](Self::serve_websocket), with options for all of its streams.
    pub async fn serve_websocket_with<S>(
        &self,
        socket: S,
        authenticator: &dyn Authenticator,
        stopping: impl Future<Output = ()> + Send,
        options: RequestOptions,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let config = WebSocketConfig::default()
            .read_buffer_size(BUFFER_BYTES)
            .write_buffer_size(BUFFER_BYTES)
            .max_message_size(Some(self.limits.message_bytes_max))
            .max_frame_size(Some(self.limits.message_bytes_max));
        let mut socket = WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await;
        let end = tokio::select! {
            end = self.run_session(&mut socket, authenticator, options) => end,
            () = stopping => CloseReason::Close(CloseCode::Away, "the node is shutting down".to_owned()),
        };
        let (code, mut reason) = match end {
            CloseReason::Disconnected => {
                // The reply to a client's Close frame is only queued so far. This fails if the
                // client has disconnected without one.
                timeout(CLOSE_TIMEOUT, socket.flush()).await.ok();
                return;
            }
            CloseReason::Close(code, reason) => (code, reason),
            CloseReason::Unauthorized(error) => {
                let message = String::from_utf8_lossy(&render::hello_error(&error)).into_owned();
                socket.send(Message::text(message)).await.ok();
                (CloseCode::Policy, error.to_string())
            }
        };
        tracing::debug!(%code, reason, "closing a WebSocket");
        reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
        let frame = CloseFrame {
            code,
            reason: reason.into(),
        };
        // The client may have disconnected already.
        if socket.close(Some(frame)).await.is_ok() {
            let peer_closed = async { while let Some(Ok(_)) = socket.next().await {} };
            timeout(CLOSE_TIMEOUT, peer_closed).await.ok();
        }
    }

    async fn run_session<S>(
        &self,
        socket: &mut WebSocketStream<S>,
        authenticator: &dyn Authenticator,
        options: RequestOptions,
    ) -> CloseReason
    where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let mut session = WsSession::new(self, options);
        let mut login = None;
        let mut pings = interval(PING_INTERVAL);
        let mut last_received = Instant::now();
        loop {
            let has_capacity = session.has_capacity();
            let response = tokio::select! {
                received = socket.next(), if has_capacity => {
                    last_received = Instant::now();
                    match received {
                        Some(Ok(message)) => self.handle_message(&mut session, &mut login, message, authenticator).await,
                        Some(Err(error)) => return close_reason(&error),
                        None => return CloseReason::Disconnected,
                    }
                }
                response = session.next() => response.map(Some).map_err(CloseReason::from),
                _ = pings.tick() => {
                    if has_capacity && last_received.elapsed() > IDLE_TIMEOUT {
                        return CloseReason::Disconnected;
                    }
                    if socket.send(Message::Ping(Bytes::new())).await.is_err() {
                        return CloseReason::Disconnected;
                    }
                    Ok(None)
                }
            };
            let sent = match response {
                Ok(Some(response)) => match String::from_utf8(response) {
                    Ok(text) => socket.send(Message::text(text)).await,
                    Err(_) => {
                        return CloseReason::Close(
                            CloseCode::Error,
                            "internal error: the response is not valid UTF-8".to_owned(),
                        );
                    }
                },
                Ok(None) => Ok(()),
                Err(end) => return end,
            };
            if sent.is_err() {
                return CloseReason::Disconnected;
            }
        }
    }

    async fn handle_message<'a>(
        &self,
        session: &mut WsSession<'a>,
        login: &mut Option<Login>,
        message: Message,
        authenticator: &'a dyn Authenticator,
    ) -> Result<Option<Vec<u8>>, CloseReason> {
        let text = match message {
            Message::Text(text) => text,
            Message::Binary(_) => {
                let text = "binary frames are not supported; send JSON in text frames";
                return Err(CloseReason::Close(CloseCode::Unsupported, text.to_owned()));
            }
            Message::Close(_) => return Err(CloseReason::Disconnected),
            Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => return Ok(None),
        };
        let received: ClientMessage = read(text.as_bytes(), self.limits.items_max)
            .map_err(|error| CloseReason::Close(CloseCode::Invalid, error.to_string()))?;
        match (received.kind, received.request_id, received.request) {
            (MessageKind::Hello, ..) => {
                let token = received.jwt.filter(|token| !token.is_empty());
                let rights = login.insert(Login { token }).authorize(authenticator).await;
                session.set_rights(rights.map_err(CloseReason::Unauthorized)?);
                session.set_caller(authenticator.caller());
                if let Some(hrana) = authenticator.selected() {
                    session.set_handler(hrana);
                }
                Ok(Some(b"{\"type\":\"hello_ok\"}".to_vec()))
            }
            (MessageKind::Request, Some(id), Some(request)) => {
                // Permissions can change and tokens can expire while the connection is open.
                if let Some(login) = login {
                    session.set_rights(login.authorize(authenticator).await?);
                }
                session
                    .submit(id, request, text.len())
                    .map_err(CloseReason::from)
            }
            _ => Err(HranaError::protocol(
                "REQUEST_INVALID",
                "a request message requires the fields request_id and request",
            )
            .into()),
        }
    }
}
