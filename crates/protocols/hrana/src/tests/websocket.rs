//! Hrana over WebSocket, with a test client on an in-memory pipe.

use super::fixture::{mock_node, serve};
use crate::{Authenticator, Hrana, Rights, subprotocol};
use async_trait::async_trait;
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use sqlrep_service::Role as NodeRole;
use sqlrep_service::mock::{Call, Mock};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

struct Open;

#[async_trait]
impl Authenticator for Open {
    async fn rights(&self, token: Option<&str>) -> Option<Rights> {
        (token != Some("wrong")).then_some(Rights { write: true })
    }
}

struct Client(WebSocketStream<DuplexStream>);

impl Client {
    async fn new(hrana: Arc<Hrana>) -> Self {
        let (ours, theirs) = tokio::io::duplex(1 << 20);
        tokio::spawn(async move {
            hrana
                .serve_websocket(theirs, &Open, std::future::pending())
                .await
        });
        Self(WebSocketStream::from_raw_socket(ours, Role::Client, None).await)
    }

    async fn send_message(&mut self, message: &Value) {
        self.0
            .send(Message::text(message.to_string()))
            .await
            .unwrap();
    }

    async fn send_request(&mut self, id: i32, request: Value) {
        self.send_message(&json!({"type": "request", "request_id": id, "request": request}))
            .await;
    }

    /// Returns the next message, or the status code of a close frame.
    async fn receive(&mut self) -> Value {
        loop {
            match self.0.next().await {
                Some(Ok(Message::Text(text))) => return serde_json::from_str(&text).unwrap(),
                Some(Ok(Message::Close(frame))) => return json!(u16::from(frame.unwrap().code)),
                Some(Ok(_)) => {}
                other => panic!("{other:?}"),
            }
        }
    }
}

async fn connect(mock: &Arc<Mock>) -> Client {
    let mut client = Client::new(Arc::new(serve(mock))).await;
    client.send_message(&json!({"type": "hello"})).await;
    assert_eq!(client.receive().await, json!({"type": "hello_ok"}));
    client
}

/// The JavaScript driver pipelines its requests, and closes the stored SQL before the stream has
/// run it.
#[tokio::test]
async fn requests_can_be_pipelined() {
    let mut client = connect(&mock_node(NodeRole::Leader)).await;
    for (id, request) in (0..).zip([
        json!({"type": "open_stream", "stream_id": 0}),
        json!({"type": "store_sql", "sql_id": 0, "sql": "SELECT 42"}),
        json!({"type": "execute", "stream_id": 0, "stmt": {"sql_id": 0}}),
        json!({"type": "close_sql", "sql_id": 0}),
        json!({"type": "close_stream", "stream_id": 0}),
        json!({"type": "execute", "stream_id": 7, "stmt": {"sql": "SELECT 1"}}),
    ]) {
        client.send_request(id, request).await;
    }
    let mut responses = Vec::new();
    for _ in 0..6 {
        responses.push(client.receive().await);
    }
    responses.sort_by_key(|response| response["request_id"].as_i64());
    assert_eq!(
        responses[2]["response"]["result"]["rows"],
        json!([[{"type": "integer", "value": "42"}]])
    );
    assert_eq!(
        responses[4],
        json!({"type": "response_ok", "request_id": 4, "response": {"type": "close_stream"}})
    );
    assert_eq!(
        (&responses[5]["type"], &responses[5]["error"]["code"]),
        (&json!("response_error"), &json!("STREAM_NOT_OPEN"))
    );
}

#[tokio::test]
async fn a_cursor_is_fetched_in_parts() {
    let mut client = connect(&mock_node(NodeRole::Leader)).await;
    let batch = json!({"steps": [{"stmt": {"sql": "VALUES (1), (2), (3)"}}]});
    client
        .send_request(0, json!({"type": "open_stream", "stream_id": 1}))
        .await;
    client
        .send_request(
            1,
            json!({"type": "open_cursor", "stream_id": 1, "cursor_id": 5, "batch": batch}),
        )
        .await;
    for id in 2..5 {
        client
            .send_request(
                id,
                json!({"type": "fetch_cursor", "cursor_id": 5, "max_count": 3}),
            )
            .await;
    }
    client
        .send_request(5, json!({"type": "close_cursor", "cursor_id": 5}))
        .await;
    client
        .send_request(
            6,
            json!({"type": "fetch_cursor", "cursor_id": 5, "max_count": 3}),
        )
        .await;
    let mut parts = Vec::new();
    for _ in 0..7 {
        let response = client.receive().await;
        if let Some(entries) = response["response"]["entries"].as_array() {
            parts.push((entries.len(), response["response"]["done"] == true));
        }
    }
    assert_eq!(parts, [(3, false), (2, true), (0, true)]);
}

#[tokio::test]
async fn invalid_token_gets_hello_error() {
    let mut client = Client::new(Arc::new(serve(&mock_node(NodeRole::Leader)))).await;
    client
        .send_message(&json!({"type": "hello", "jwt": "wrong"}))
        .await;
    let response = client.receive().await;
    assert_eq!(
        (&response["type"], &response["error"]["code"]),
        (&json!("hello_error"), &json!("AUTH_FAILED"))
    );
    assert_eq!(client.receive().await, 1008);
}

#[tokio::test]
async fn protocol_violation_closes_the_connection() {
    let mock = mock_node(NodeRole::Leader);
    let open = json!({"type": "request", "request_id": 0, "request": {"type": "open_stream", "stream_id": 0}});
    let mut early = Client::new(Arc::new(serve(&mock))).await;
    early.send_message(&open).await;
    assert_eq!(early.receive().await, 1008);
    for (message, code) in [
        (Message::text("{"), 1007),
        (Message::binary(vec![0]), 1003),
        (Message::text(open.to_string()), 1008),
    ] {
        let mut client = connect(&mock).await;
        client.send_message(&open).await;
        client.receive().await;
        client.0.send(message).await.unwrap();
        assert_eq!(client.receive().await, code);
    }
}

#[tokio::test]
async fn close_frame_is_answered() {
    let mock = mock_node(NodeRole::Leader);
    let mut client = connect(&mock).await;
    let frame = tokio_tungstenite::tungstenite::protocol::CloseFrame {
        code: 1000_u16.into(),
        reason: "".into(),
    };
    client.0.send(Message::Close(Some(frame))).await.unwrap();
    assert_eq!(client.receive().await, 1000);
}

#[tokio::test(start_paused = true)]
async fn disconnect_rolls_back_the_transaction() {
    let mock = mock_node(NodeRole::Leader);
    let mut client = connect(&mock).await;
    client
        .send_request(0, json!({"type": "open_stream", "stream_id": 0}))
        .await;
    client
        .send_request(
            1,
            json!({"type": "execute", "stream_id": 0, "stmt": {"sql": "BEGIN"}}),
        )
        .await;
    client.receive().await;
    client.receive().await;
    drop(client);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(matches!(
        mock.take_calls()[..],
        [Call::OpenPrivate(_), Call::Rollback(_)]
    ));
}

#[test]
fn newest_supported_version_is_selected() {
    assert_eq!(subprotocol("hrana2, hrana1").ok(), Some("hrana2"));
    assert_eq!(
        subprotocol("hrana3-protobuf,HRANA3,hrana2").ok(),
        Some("hrana3")
    );
    assert!(subprotocol("chat").is_err());
}

/// An authenticator whose users can change, like a users file that is edited.
struct Changing(std::sync::Mutex<Option<Rights>>);

#[async_trait]
impl Authenticator for Changing {
    async fn rights(&self, _: Option<&str>) -> Option<Rights> {
        *self.0.lock().unwrap()
    }
}

#[tokio::test]
async fn an_open_connection_follows_the_users_file() {
    let mock = mock_node(NodeRole::Leader);
    let users = Arc::new(Changing(Some(Rights { write: true }).into()));
    let (ours, theirs) = tokio::io::duplex(1 << 20);
    let (hrana, authenticator) = (serve(&mock), users.clone());
    tokio::spawn(async move {
        hrana
            .serve_websocket(theirs, &*authenticator, std::future::pending())
            .await
    });
    let mut client = Client(WebSocketStream::from_raw_socket(ours, Role::Client, None).await);
    client
        .send_message(&json!({"type": "hello", "jwt": "ann:pw"}))
        .await;
    client.receive().await;
    client
        .send_request(0, json!({"type": "open_stream", "stream_id": 0}))
        .await;
    client.receive().await;
    let create = |table: &str| {
        let sql = format!("CREATE TABLE {table} (x)");
        json!({"type": "execute", "stream_id": 0, "stmt": {"sql": sql}})
    };
    client.send_request(1, create("a")).await;
    client.receive().await;
    assert!(matches!(mock.take_calls()[..], [Call::Write(..)]));

    *users.0.lock().unwrap() = Some(Rights { write: false });
    client.send_request(2, create("b")).await;
    client.receive().await;
    assert!(matches!(mock.take_calls()[..], [Call::Read(..)]));

    *users.0.lock().unwrap() = None;
    client.send_request(3, create("c")).await;
    assert_eq!(
        client.receive().await,
        json!(1008),
        "expected a close for policy violation"
    );
    assert_eq!(mock.take_calls(), []);
}
