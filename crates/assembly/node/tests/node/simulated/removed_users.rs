//! The requests of a replicated user that wait for a leader on a node that is cut off.

use super::mode::{select, test_in_both_modes};
use super::sessions::{leader, query_integer, start_with_rows};
use super::world::{LIMIT, World, simulated};
use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use sqlrep_access::Users;
use sqlrep_core::UserChange;
use sqlrep_http_api::{Api, InProcess, Options, Server};
use sqlrep_node::{Mode, Node};
use std::sync::Arc;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::Message;

const SECOND: Duration = Duration::from_secs(1);
const AS_ANN: (&str, &str) = ("Authorization", "Basic YW5uOng=");
const QUERY: &str = r#"["SELECT x FROM t"]"#;

/// Requests that need a leader. Together they add three rows.
const REQUESTS: [(&str, &str); 6] = [
    ("/db/execute", r#"["INSERT INTO t (x) VALUES (1)"]"#),
    ("/db/query?level=weak", QUERY),
    ("/db/query?level=linearizable", QUERY),
    ("/db/query?level=strong", QUERY),
    ("/settings", r#"{"statements_max": 54321}"#),
    (
        "/v2/pipeline",
        r#"{"requests": [{"type": "execute", "stmt": {"sql": "INSERT INTO t (x) VALUES (2)"}},
            {"type": "execute", "stmt": {"sql": "INSERT INTO t (x) VALUES (3)"}}]}"#,
    ),
];

async fn set_user(node: &Node, name: &str, exists: bool) {
    let record = || format!(r#"{{"username":"{name}","password":"x","perms":["all"]}}"#).into();
    let (name, from, to) = (name.to_owned(), (!exists).then(record), exists.then(record));
    let users = node.admin().users().unwrap();
    users
        .change(UserChange { name, from, to }, LIMIT)
        .await
        .unwrap();
}

/// Adds the users `ann` and `bob`. Returns the API of `node`, and its file of users.
async fn api_with_users(node: &Node) -> (Api, NamedTempFile) {
    for name in ["ann", "bob"] {
        set_user(node, name, true).await;
    }
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, r#"[{"username": "*", "perms": ["ready"]}]"#).unwrap();
    let users = Users::read(file.path(), &*sqlrep_env::Env::inline(1).entropy).unwrap();
    let api = Api {
        database: node.database(),
        admin: node.admin(),
        options: Options {
            users: Some(Arc::new(users)),
            ..Options::default()
        },
    };
    (api, file)
}

/// Removes a user through `node` while another node is cut off, and then ends the partition.
async fn remove_and_heal(world: &World, node: &Node, name: &str) {
    tokio::join!(set_user(node, name, false), sleep(5 * SECOND));
    world.network.heal();
}

/// Sends the requests as `ann`, `delay` after a node was cut off, while the others remove the user
/// `removed`. Returns the statuses, and the number of new rows.
async fn send_across_a_removal(offset: usize, delay: Duration, removed: &str) -> (Vec<u16>, i64) {
    let mut world = World::new(5);
    let nodes = start_with_rows(&mut world).await;
    let [node, other] = [0, 1].map(|step| &nodes[(leader(&nodes) + offset + step) % 3]);
    let (api, _file) = api_with_users(node).await;
    let api = InProcess::new(api, 1);
    let send = async |(target, body): (&str, &'static str)| {
        let response = api.post(target, &[AS_ANN], body.into());
        let response = response.await.unwrap();
        // A deposed leader reports an unknown outcome with status 200.
        let has_error = String::from_utf8_lossy(response.body()).contains(r#""error""#);
        match response.status().as_u16() {
            200 if has_error => 0,
            status => status,
        }
    };

    world.network.isolate(node.id());
    let client = async {
        sleep(delay).await;
        assert_eq!(send(("/db/query?level=none", QUERY)).await, 200);
        join_all(REQUESTS.map(send)).await
    };
    let (statuses, ()) = tokio::join!(client, remove_and_heal(&world, other, removed));
    (
        statuses,
        query_integer(other, "SELECT count(*) - 2 FROM t").await,
    )
}

/// The node is the leader or a follower, and has or hasn't noticed that it is cut off.
const CASES: [(usize, u64); 4] = [(0, 400), (0, 4990), (1, 0), (1, 4990)];

fn a_removal_applies_to_the_requests_that_wait_for_a_leader() {
    for (offset, ms) in CASES {
        let delay = Duration::from_millis(ms);
        let result = simulated(async || send_across_a_removal(offset, delay, "ann").await);
        assert!(
            result.1 == 0 && result.0.iter().all(|status| matches!(status, 0 | 401)),
            "{offset} {ms}: {result:?}"
        );
    }
}

fn the_requests_of_other_users_continue() {
    let result = simulated(async || send_across_a_removal(1, 4 * SECOND, "bob").await);
    assert_eq!(result, (vec![200; REQUESTS.len()], 3));
}

/// The queue doesn't check a user again, so only its refusal keeps a removed user out.
fn a_node_that_is_cut_off_queues_no_write() {
    for offset in [0, 1] {
        simulated(async || {
            let mut world = World::new(5);
            let nodes = start_with_rows(&mut world).await;
            let node = &nodes[(leader(&nodes) + offset) % 3];
            let (api, _file) = api_with_users(node).await;
            let (api, (_, insert)) = (InProcess::new(api, 1), REQUESTS[0]);
            let queue = async |target| {
                let response = api.post(target, &[AS_ANN], insert.into()).await;
                response.unwrap().status().as_u16()
            };
            assert_eq!(queue("/db/execute?queue&wait").await, 200);
            world.network.isolate(node.id());
            sleep(3 * SECOND).await;
            assert_eq!(queue("/db/execute?queue").await, 503, "{offset}");
            assert_eq!(queue("/db/execute?queue&noleader").await, 200);
        });
    }
}

/// Like [`send_across_a_removal`], for one INSERT on a WebSocket. Returns the type of its response,
/// or `None` if the server has closed the connection. Time is real while a socket is in use.
async fn insert_on_a_websocket(removed: &str) -> (Option<String>, i64) {
    sqlrep_core::memory::exit_at_task_panics();
    select(Mode::Page);
    let mut world = World::new(5);
    let nodes = start_with_rows(&mut world).await;
    let [node, other] = [1, 2].map(|step| &nodes[(leader(&nodes) + step) % 3]);
    let (api, _file) = api_with_users(node).await;
    world.network.isolate(node.id());
    sleep(2 * SECOND).await;

    tokio::time::resume();
    let server = Server::start(TcpListener::bind("127.0.0.1:0").await.unwrap(), api);
    let stream = TcpStream::connect(server.local_addr()).await.unwrap();
    let (mut socket, _) = client_async("ws://localhost/", stream).await.unwrap();
    let request = |kind, stream: u8| {
        let insert = json!({"sql": "INSERT INTO t (x) VALUES (1)"});
        let request = json!({"type": kind, "stream_id": stream, "stmt": insert});
        json!({"type": "request", "request_id": 0, "request": request})
    };
    let hello = json!({"type": "hello", "jwt": "ann:x"});
    let [open, insert] = ["open_stream", "execute"].map(|kind| request(kind, 0));
    // The response to the last message shows that the server has accepted the INSERT.
    for message in [hello, open, insert, request("open_stream", 1)] {
        let message = Message::text(message.to_string());
        socket.send(message).await.unwrap();
    }
    let mut receive = async || loop {
        match socket.next().await?.ok()? {
            Message::Text(text) => {
                let message: Value = serde_json::from_str(&text).unwrap();
                return Some(message["type"].as_str().unwrap().to_owned());
            }
            Message::Close(_) => return None,
            _ => {}
        }
    };
    for expected in ["hello_ok", "response_ok", "response_ok"] {
        assert_eq!(receive().await.as_deref(), Some(expected));
    }

    tokio::time::pause();
    remove_and_heal(&world, other, removed).await;
    tokio::time::resume();
    let response = receive().await;
    let rows = query_integer(other, "SELECT count(*) - 2 FROM t").await;
    (response, rows)
}

#[tokio::test(start_paused = true)]
async fn a_removal_closes_a_websocket_whose_request_waits_for_a_leader() {
    assert_eq!(Box::pin(insert_on_a_websocket("ann")).await, (None, 0));
}

#[tokio::test(start_paused = true)]
async fn the_websockets_of_other_users_continue() {
    let result = Box::pin(insert_on_a_websocket("bob")).await;
    assert_eq!(result, (Some("response_ok".to_owned()), 1));
}

test_in_both_modes!(
    a_removal_applies_to_the_requests_that_wait_for_a_leader,
    the_requests_of_other_users_continue,
    a_node_that_is_cut_off_queues_no_write,
);
