//! Limits on streams, and streams on real connections.

use super::feed::{Consumer, FakeFeed, insert};
use super::write_to;
use crate::tests::fixture::{TestApi, build_api};
use crate::{Options, Server};
use http_body_util::BodyExt;
use sqlrep_changes::Value;
use sqlrep_service::mock::Mock;
use sqlrep_service::{Metric, MetricValue};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

/// Timeout that no passing test comes close to.
const DEADLINE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn streams_leave_connections_to_other_clients() {
    let options = Options {
        connections_max: 8,
        ..Options::default()
    };
    let api = TestApi::with_options(FakeFeed::with_mock(Mock::new()).1, options);
    let first = Consumer::open(&api, "", &[]).await;
    let _second = Consumer::open(&api, "", &[]).await;
    let response = api.get("/v1/changes").await;
    assert_eq!(response.status, 429);
    assert!(response.body.contains("maximum of 2 change streams"));
    drop(first);
    Consumer::open(&api, "", &[]).await;
}

#[tokio::test(start_paused = true)]
async fn large_messages_wait_for_memory_and_small_ones_do_not() {
    let options = Options {
        responses_bytes_max: 16 << 10,
        ..Options::default()
    };
    let (feed, mock) = FakeFeed::with_mock(Mock::new());
    let api = TestApi::with_options(mock, options);
    feed.commit([insert(&["t"], &Value::Blob(vec![0; 100 << 10]))]);
    feed.commit([write_to(&["t"])]);
    let mut unread = Vec::new();
    for _ in 0..4 {
        let mut stalled = Consumer::open(&api, "after=0", &[]).await;
        stalled.next().await.unwrap();
        unread.push(stalled.body.frame().await);
    }
    let mut waiting = Consumer::open(&api, "after=0&until=2", &[]).await;
    waiting.next().await.unwrap();
    assert!(timeout(DEADLINE, waiting.next()).await.is_err());
    let small = Consumer::open(&api, "after=1&until=2", &[]).await;
    assert_eq!(small.rest().await, "start 1; transaction 2.0 t; end 2");
    // The messages of this entry take several chunks.
    feed.commit(vec![write_to(&["t"]); 500]);
    let many = Consumer::open(&api, "after=2&until=3", &[]).await;
    let expected = (0..500).map(|at| format!("transaction 3.{at} t; "));
    let expected = format!("start 2; {}end 3", String::from_iter(expected));
    assert_eq!(many.rest().await, expected);
    unread.pop();
    let expected = "transaction 1.0 t; transaction 2.0 t; end 2";
    assert_eq!(waiting.rest().await, expected);
}

#[tokio::test(start_paused = true)]
async fn streams_take_turns_at_a_large_transaction() {
    let (feed, api) = super::serve();
    feed.commit([insert(&["t"], &Value::Blob(vec![0; 600 << 10]))]);
    let mut consumers = Vec::new();
    for _ in 0..6 {
        consumers.push(Consumer::open(&api, "after=0&until=1", &[]).await.rest());
    }
    let received = futures_util::future::join_all(consumers).await;
    assert_eq!(received, ["start 0; transaction 1.0 t; end 1"; 6]);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_consumer_holds_one_small_chunk_of_a_large_message() {
    let (feed, api) = super::serve();
    feed.commit([insert(&["t"], &Value::Blob(vec![0; 600 << 10]))]);
    let mut consumer = Consumer::open(&api, "after=0", &[]).await;
    consumer.next().await.unwrap();
    let unread = consumer.body.frame().await.unwrap().unwrap();
    assert!(unread.data_ref().unwrap().len() < 64 << 10);
    assert!(timeout(DEADLINE, consumer.body.frame()).await.is_err());
    drop(unread);
    consumer.body.frame().await.unwrap().unwrap();
    // An `error` message would become part of the incomplete message.
    api.router.streams.close();
    assert!(consumer.body.frame().await.unwrap().is_err());
}

async fn start(options: Options) -> (Arc<FakeFeed>, Server) {
    let (feed, mock) = FakeFeed::with_mock(Mock::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (feed, Server::start(listener, build_api(mock, options).1))
}

/// Opens a stream, and reads its first message.
async fn connect(server: &Server, query: &str) -> BufReader<TcpStream> {
    let mut socket = BufReader::new(TcpStream::connect(server.local_addr()).await.unwrap());
    let request = format!("GET /v1/changes?{query} HTTP/1.1\r\nHost: a\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    read_up_to(&mut socket, "event: start").await;
    socket
}

async fn read_up_to(socket: &mut BufReader<TcpStream>, text: &str) {
    let mut line = String::new();
    while !line.contains(text) {
        line.clear();
        let read = timeout(DEADLINE, socket.read_line(&mut line)).await;
        assert!(read.unwrap().unwrap() > 0, "the stream has no {text:?}");
    }
}

/// Commits more to the table `large` than the buffers of a connection hold.
fn commit_large(feed: &FakeFeed) {
    let value = Value::Blob(vec![0; 256 << 10]);
    (0..64).for_each(|_| feed.commit([insert(&["large"], &value)]));
}

async fn wait_for_streams(server: &Server, count: f64) {
    let is_count = |metric: &Metric| {
        metric.name == "change_feed_streams" && metric.value == MetricValue::Gauge(count)
    };
    let wait = async {
        while !server.metrics().iter().any(is_count) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, wait).await.unwrap();
}

#[tokio::test]
async fn only_stalled_and_closed_connections_lose_their_streams() {
    let short = Duration::from_millis(500);
    let (feed, server) = start(Options {
        header_timeout: short,
        body_timeout: short,
        write_timeout: short * 2,
        ..Options::default()
    })
    .await;
    let mut idle = connect(&server, "tables=t").await;
    drop(connect(&server, "").await);
    wait_for_streams(&server, 1.0).await;
    let _stalled = connect(&server, "").await;
    commit_large(&feed);
    wait_for_streams(&server, 1.0).await;
    feed.commit([write_to(&["t"])]);
    read_up_to(&mut idle, "id: 65.0@").await;
}

#[tokio::test]
async fn shutdown_does_not_wait_for_streams() {
    let (feed, server) = start(Options {
        write_timeout: DEADLINE * 2,
        ..Options::default()
    })
    .await;
    let mut idle = connect(&server, "tables=t").await;
    let _stalled = connect(&server, "").await;
    commit_large(&feed);
    feed.commit([write_to(&["t"])]);
    read_up_to(&mut idle, "id: 65.0@").await;
    timeout(DEADLINE, server.stop(DEADLINE * 2)).await.unwrap();
    read_up_to(&mut idle, r#"shutting down","retryable":true"#).await;
}
