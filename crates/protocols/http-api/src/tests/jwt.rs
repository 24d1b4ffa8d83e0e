//! libSQL's JSON Web Tokens over HTTP and WebSocket, with and without users.

use super::auth::{ENDPOINTS, options_with_users};
use super::changes::feed::{Consumer, FakeFeed};
use super::fixture::{TestApi, TestResponse, build_api};
use crate::{AccessOptions, Options, Server};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::{SinkExt, StreamExt};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use sqlrep_access::JwtKeys;
use sqlrep_env::{Clock, SimulatedClock};
use sqlrep_service::mock::{Call, Mock};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{WebSocketStream, client_async};

const DELETE: &str = r#"{"requests":[{"type":"execute","stmt":{"sql":"DELETE FROM t"}}]}"#;

/// Issues tokens, and holds the settings of a server that accepts them.
pub(super) struct Issuer {
    key: Ed25519KeyPair,
    clock: Arc<SimulatedClock>,
    pub(super) access: AccessOptions,
    _file: tempfile::NamedTempFile,
}

impl Issuer {
    pub(super) fn new() -> Self {
        let key = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, URL_SAFE_NO_PAD.encode(key.public_key())).unwrap();
        let clock = Arc::new(SimulatedClock::counting());
        let keys = JwtKeys::read(file.path(), clock.clone()).unwrap();
        let access = AccessOptions {
            jwt_keys: Some(Arc::new(keys)),
            ..AccessOptions::default()
        };
        Self {
            key,
            clock,
            access,
            _file: file,
        }
    }

    pub(super) fn token(&self, claims: &Value) -> String {
        let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
        let message = format!("{}.{}", encode(&json!({"alg": "EdDSA"})), encode(claims));
        let signature = URL_SAFE_NO_PAD.encode(self.key.sign(message.as_bytes()));
        format!("{message}.{signature}")
    }

    fn serve(&self, options: Options) -> TestApi {
        TestApi::with_access(Mock::new(), options, &self.access)
    }
}

async fn send(api: &TestApi, method: &str, target: &str, token: &str, body: &str) -> TestResponse {
    let header = format!("Bearer {token}");
    let headers = [("authorization", header.as_str())];
    api.send_with(method, target, &headers, body).await
}

/// Sends a write through Hrana. Returns whether it took the write path, or the code of the 401.
async fn write(api: &TestApi, token: &str) -> Result<bool, String> {
    let response = send(api, "POST", "/v2/pipeline", token, DELETE).await;
    let calls = api.mock.take_calls();
    if response.status == 200 {
        return Ok(calls.iter().any(|call| matches!(call, Call::Write(..))));
    }
    assert_eq!((response.status, calls), (401, vec![]));
    let body: Value = serde_json::from_str(&response.body).unwrap();
    Err(body["code"].as_str().unwrap().to_owned())
}

#[tokio::test(start_paused = true)]
async fn token_opens_only_the_data_routes() {
    let issuer = Issuer::new();
    for options in [Options::default(), options_with_users()] {
        let has_users = options.users.is_some();
        let api = issuer.serve(options);
        for (token, granted) in [
            (issuer.token(&json!({})), &["query", "execute"][..]),
            (issuer.token(&json!({"a": "ro"})), &["query"]),
            (
                issuer.token(&json!({"a": "ro", "sqlrep_changes": true})),
                &["query", "changes"],
            ),
            (
                issuer.token(&json!({"a": "ro", "sqlrep_changes": false})),
                &["query"],
            ),
            (issuer.token(&json!({"exp": 1})), &[]),
            (String::new(), &[]),
        ] {
            for (method, target, needs) in ENDPOINTS {
                let may = match target {
                    "/dump" => !granted.is_empty(),
                    "/readyz" => !has_users,
                    _ => needs.iter().all(|need| granted.contains(need)),
                };
                let status = send(&api, method, target, &token, "").await.status;
                assert_eq!(status != 401, may, "{target} with {granted:?}");
            }
            assert_eq!(send(&api, "GET", "/health", &token, "").await.status, 200);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn change_stream_ends_when_its_token_expires() {
    let issuer = Issuer::new();
    let (_, mock) = FakeFeed::with_mock(Mock::new());
    let api = TestApi::with_access(mock, Options::default(), &issuer.access);
    let expires = issuer.clock.wall().0 / 1000 + 100;
    let token = issuer.token(&json!({"sqlrep_changes": true, "exp": expires}));
    let header = format!("Bearer {token}");
    let mut consumer = Consumer::open(&api, "", &[("authorization", &header)]).await;
    assert_eq!(consumer.next().await.unwrap(), "start 0");
    assert_eq!(consumer.next().await.unwrap(), "heartbeat 0");
    issuer.clock.jump(Duration::from_secs(100));
    let last = consumer.data().await.unwrap();
    assert_eq!(last["message"], "The JWT has expired");
    assert_eq!(consumer.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn hrana_reports_the_error_codes_of_libsql() {
    let issuer = Issuer::new();
    let alone = issuer.serve(Options::default());
    let with_users = issuer.serve(options_with_users());
    let rejected = |code: &str| Err(code.to_owned());
    for (claims, expected) in [
        (json!({"a": "rw"}), Ok(true)),
        (json!({"a": "ro"}), Ok(false)),
        (json!({"a": "all"}), rejected("AUTH_JWT_INVALID")),
        (json!({"exp": 1}), rejected("AUTH_JWT_EXPIRED")),
        (json!({"nbf": 1e12}), rejected("AUTH_JWT_IMMATURE")),
        (json!({"id": "other"}), rejected("AUTH_FAILED")),
    ] {
        for api in [&alone, &with_users] {
            let token = issuer.token(&claims);
            assert_eq!(write(api, &token).await, expected, "{claims}");
        }
    }
    assert_eq!(write(&alone, "").await, rejected("AUTH_JWT_MISSING"));
    assert_eq!(write(&alone, "all:pw").await, rejected("AUTH_JWT_INVALID"));
    assert_eq!(write(&with_users, "").await, rejected("AUTH_FAILED"));
    assert_eq!(write(&with_users, "all:pw").await, Ok(true));
    let preflight = alone.send("OPTIONS", "/v2/pipeline", "", "").await;
    let allowed = preflight.header("access-control-allow-headers").unwrap();
    assert!(allowed.ends_with(", Authorization"));
}

struct Socket(WebSocketStream<TcpStream>);

impl Socket {
    async fn connect(server: &Server) -> Self {
        let stream = TcpStream::connect(server.local_addr()).await.unwrap();
        Self(client_async("ws://localhost/", stream).await.unwrap().0)
    }

    /// Returns the response to `message`, or the reason in the server's close frame.
    async fn exchange(&mut self, message: Value) -> Value {
        let message = Message::text(message.to_string());
        self.0.send(message).await.unwrap();
        loop {
            match self.0.next().await.unwrap().unwrap() {
                Message::Text(text) => return serde_json::from_str(&text).unwrap(),
                Message::Close(frame) => return json!(frame.unwrap().reason.as_str()),
                _ => {}
            }
        }
    }

    async fn hello(&mut self, token: Option<String>) -> Value {
        self.exchange(json!({"type": "hello", "jwt": token})).await
    }

    async fn request(&mut self, kind: &str) -> Value {
        let request = json!({"type": kind, "stream_id": 0, "stmt": {"sql": "DELETE FROM t"}});
        let message = json!({"type": "request", "request_id": 0, "request": request});
        self.exchange(message).await
    }
}

#[tokio::test]
async fn websocket_lasts_as_long_as_the_token_of_its_latest_hello() {
    let issuer = Issuer::new();
    let (mock, api) = build_api(Mock::new(), Options::default());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = Server::start_with_access(listener, api, &issuer.access);
    let now = issuer.clock.wall().0 / 1000;
    let token = |access, lifetime| Some(issuer.token(&json!({"a": access, "exp": now + lifetime})));
    for (token, code) in [
        (None, "AUTH_JWT_MISSING"),
        (token("rw", 0), "AUTH_JWT_EXPIRED"),
    ] {
        let response = Socket::connect(&server).await.hello(token).await;
        assert_eq!(response["type"], "hello_error");
        assert_eq!(response["error"]["code"], code);
    }

    let mut socket = Socket::connect(&server).await;
    assert_eq!(socket.hello(token("rw", 100)).await["type"], "hello_ok");
    socket.request("open_stream").await;
    socket.request("execute").await;
    assert!(matches!(mock.take_calls()[..], [Call::Write(..)]));

    issuer.clock.jump(Duration::from_secs(100));
    assert_eq!(socket.hello(token("ro", 200)).await["type"], "hello_ok");
    socket.request("execute").await;
    assert!(matches!(mock.take_calls()[..], [Call::Read(..)]));

    issuer.clock.jump(Duration::from_secs(100));
    assert_eq!(socket.request("execute").await, "The JWT has expired");
    assert_eq!(mock.take_calls(), []);
}
