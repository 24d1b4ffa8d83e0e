//! Hrana over WebSocket (RFC 6455): framing, authentication, keepalive and closing.
//!
//! The HTTP server completes the upgrade first, using [`accept_key`] and [`subprotocol`].

use crate::request::read;
use crate::ws_session::{Said, SaidKind, Talk};
use crate::{Hrana, HranaError, Rights, render};
use futures_util::{SinkExt, StreamExt};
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
const PING_EVERY: Duration = Duration::from_secs(30);

/// Time without any frame from the client, including pongs, after which the connection is closed.
const SILENCE_MAX: Duration = Duration::from_secs(90);

/// Timeout for the client's part of the closing handshake.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

/// Maximum length of the reason in a close frame.
const REASON_BYTES_MAX: usize = 120;

/// Authenticates WebSocket clients.
#[async_trait::async_trait]
pub trait Door: Send + Sync {
    /// Returns the rights that `token` grants, or `None` if it doesn't allow reading. Called for
    /// every request.
    async fn rights(&self, token: Option<&str>) -> Option<Rights>;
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

/// Returns the authentication error, which is used for both WebSocket and HTTP.
pub(crate) fn unknown() -> HranaError {
    HranaError::request(
        "AUTH_FAILED",
        "authentication failed: the token is invalid or its user lacks the query permission; a \
         token is user:password, in plain text or base64",
    )
}

fn broken(error: &Error) -> End {
    match error {
        Error::Capacity(_) => End::Close(CloseCode::Size, error.to_string()),
        Error::Protocol(_) | Error::Utf8(_) => End::Close(CloseCode::Protocol, error.to_string()),
        _ => End::Gone,
    }
}

/// The credentials of the client's latest `hello`.
struct Login {
    token: Option<String>,
}

impl Login {
    async fn authorize(&self, door: &dyn Door) -> Option<Rights> {
        door.rights(self.token.as_deref()).await
    }
}

/// The reason why a connection ends.
enum End {
    /// The client closed the connection or stopped responding.
    Gone,
    Close(CloseCode, String),
    /// Authentication failed. The client gets a `hello_error` message.
    Refused(HranaError),
}

impl From<HranaError> for End {
    fn from(error: HranaError) -> Self {
        Self::Close(CloseCode::Policy, error.to_string())
    }
}

impl Hrana {
    /// Serves a WebSocket until either side closes it or `stopping` completes. Open transactions
    /// are then rolled back.
    pub async fn converse<S>(
        &self,
        socket: S,
        door: &dyn Door,
        stopping: impl Future<Output = ()> + Send,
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
            end = self.talk(&mut socket, door) => end,
            () = stopping => End::Close(CloseCode::Away, "the node is shutting down".to_owned()),
        };
        let (code, mut reason) = match end {
            End::Gone => return,
            End::Close(code, reason) => (code, reason),
            End::Refused(error) => {
                let told = String::from_utf8_lossy(&render::unknown(&error)).into_owned();
                socket.send(Message::text(told)).await.ok();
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
            let answered = async { while let Some(Ok(_)) = socket.next().await {} };
            timeout(FAREWELL_MAX, answered).await.ok();
        }
    }

    async fn talk<S>(&self, socket: &mut WebSocketStream<S>, door: &dyn Door) -> End
    where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let mut talk = Talk::new(self);
        let mut login = None;
        let mut pings = interval(PING_EVERY);
        let mut heard = Instant::now();
        loop {
            let has_room = talk.has_room();
            let answer = tokio::select! {
                said = socket.next(), if has_room => {
                    heard = Instant::now();
                    match said {
                        Some(Ok(message)) => self.said(&mut talk, &mut login, message, door).await,
                        Some(Err(error)) => return broken(&error),
                        None => return End::Gone,
                    }
                }
                answer = talk.next() => answer.map(Some).map_err(End::from),
                _ = pings.tick() => {
                    if has_room && heard.elapsed() > SILENCE_MAX {
                        return End::Gone;
                    }
                    if socket.send(Message::Ping(Bytes::new())).await.is_err() {
                        return End::Gone;
                    }
                    Ok(None)
                }
            };
            let sent = match answer {
                Ok(Some(answer)) => match String::from_utf8(answer) {
                    Ok(text) => socket.send(Message::text(text)).await,
                    Err(_) => {
                        return End::Close(
                            CloseCode::Error,
                            "internal error: the response is not valid UTF-8".to_owned(),
                        );
                    }
                },
                Ok(None) => Ok(()),
                Err(end) => return end,
            };
            if sent.is_err() {
                return End::Gone;
            }
        }
    }

    async fn said(
        &self,
        talk: &mut Talk<'_>,
        login: &mut Option<Login>,
        message: Message,
        door: &dyn Door,
    ) -> Result<Option<Vec<u8>>, End> {
        let text = match message {
            Message::Text(text) => text,
            Message::Binary(_) => {
                let text = "binary frames are not supported; send JSON in text frames";
                return Err(End::Close(CloseCode::Unsupported, text.to_owned()));
            }
            Message::Close(_) => return Err(End::Gone),
            Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => return Ok(None),
        };
        let said: Said = read(text.as_bytes(), self.limits.items_max)
            .map_err(|error| End::Close(CloseCode::Invalid, error.to_string()))?;
        match (said.kind, said.request_id, said.request) {
            (SaidKind::Hello, ..) => {
                let token = said.jwt.filter(|token| !token.is_empty());
                let rights = login.insert(Login { token }).authorize(door).await;
                talk.enter(rights.ok_or_else(|| End::Refused(unknown()))?);
                Ok(Some(b"{\"type\":\"hello_ok\"}".to_vec()))
            }
            (SaidKind::Request, Some(id), Some(wanted)) => {
                // Users and their permissions can change while the connection is open.
                if let Some(login) = login {
                    talk.enter(login.authorize(door).await.ok_or_else(unknown)?);
                }
                talk.take(id, wanted, text.len()).map_err(End::from)
            }
            _ => Err(HranaError::protocol(
                "REQUEST_INVALID",
                "a request message requires the fields request_id and request",
            )
            .into()),
        }
    }
}
