//! HTTP: headers, statuses, retries, redirects and TLS.

use crate::feed::Feed;
use crate::receiver::Receiver;
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};
use sqlrep_access::{Acceptor, Identity, Trust};
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn feed_with_a_row() -> Arc<Feed> {
    let feed = Feed::new();
    feed.commit_row(1);
    feed
}

#[tokio::test]
async fn requests_carry_credentials_share_a_connection_and_accept_any_2xx() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    let endpoint = receiver.url.replace("://", "://ann:p%40ss@") + "/hook?a=1#b";
    let _delivery = feed.deliver(&endpoint, json!({}));
    let mut bytes = 0;
    for (index, status) in (1..).zip(["200 OK", "201 Created", "202 Accepted", "204 None"]) {
        feed.commit_row(index);
        let request = receiver.next().await;
        assert_eq!(request.line, "POST /hook?a=1 HTTP/1.1");
        assert_eq!(request.headers["Authorization"], "Basic YW5uOnBAc3M=");
        assert_eq!(request.headers["Content-Type"], "application/json");
        assert_eq!(format!("http://{}", request.headers["Host"]), receiver.url);
        assert_eq!(request.connection, 0);
        bytes += request.body.len() as u64;
        request.respond(status);
    }
    let status = feed.until_recorded(4).await;
    assert_eq!((status.requests_succeeded, status.requests_failed), (4, 0));
    assert_eq!(status.bytes_sent, bytes);
    assert!(status.endpoint.starts_with("http://ann:xxxxx@127.0.0.1:"));
}

#[tokio::test]
async fn a_failed_request_is_repeated_with_the_same_bytes() {
    let (feed, mut receiver) = (feed_with_a_row(), Receiver::start().await);
    let _delivery = feed.deliver(&receiver.url, json!({}));
    let mut request = receiver.next().await;
    let body = request.body.clone();
    feed.commit_row(2);
    for (status, fragment) in [
        ("500 Failed", "500 Internal Server Error"),
        ("404 Missing", "404"),
        ("301 Moved\r\nLocation: /new", "into a GET"),
        ("303 Moved\r\nLocation: /new", "into a GET"),
        ("307 Moved", "without a valid Location"),
        ("nonsense", "the request failed"),
    ] {
        request.respond(status);
        request = receiver.next().await;
        assert_eq!((&*request.line, &request.body), ("POST / HTTP/1.1", &body));
        let failure = feed.failure().await;
        assert!(failure.contains(fragment), "{failure}");
    }
    request.respond("200 OK");
    assert_eq!(receiver.accept().await, "2:INSERT");
    let status = feed.until_recorded(2).await;
    assert_eq!((status.requests_failed, status.retries), (6, 6));
    assert_eq!(status.failure, None);
}

#[tokio::test]
async fn an_attempt_times_out() {
    let (feed, receiver) = (feed_with_a_row(), Receiver::start().await);
    let _delivery = feed.deliver(&receiver.url, json!({"transmit_timeout": "20ms"}));
    assert!(feed.failure().await.contains("within 20ms"));
}

#[tokio::test]
async fn the_rest_of_a_response_does_not_matter() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    let _delivery = feed.deliver(&receiver.url, json!({}));
    for (index, response) in (1..).zip([
        "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nstalls",
        "HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n",
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok",
        "HTTP/1.1 200 OK\r\n\r\n",
    ]) {
        feed.commit_row(index);
        receiver.next().await.respond_raw(response);
        assert_eq!(feed.until_recorded(index).await.requests_failed, 0);
    }
}

#[tokio::test]
async fn redirects_keep_the_body_and_send_credentials_only_to_the_origin() {
    let (mut first, mut second) = (Receiver::start().await, Receiver::start().await);
    let feed = feed_with_a_row();
    let _delivery = feed.deliver(&first.url.replace("://", "://ann:hush@"), json!({}));
    first.next().await.redirect(307, "/moved");
    let moved = first.next().await;
    assert_eq!(moved.line, "POST /moved HTTP/1.1");
    assert!(moved.headers.contains_key("Authorization"));
    moved.redirect(308, &second.url);
    let elsewhere = second.next().await;
    assert!(!elsewhere.headers.contains_key("Authorization"));
    assert_eq!(elsewhere.respond("200 OK"), "1:INSERT");
    assert_eq!(feed.until_recorded(1).await.requests_failed, 0);

    feed.commit_row(2);
    for _ in 0..=10 {
        first.next().await.redirect(307, "/");
    }
    assert!(feed.failure().await.contains("more than 10 times"));
}

/// Writes a self-signed certificate for `name` and its key, and returns their paths.
fn certificate(directory: &Path, name: &str) -> [PathBuf; 2] {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new([name.to_owned()]).unwrap();
    let paths = ["crt", "key"].map(|ending| directory.join(format!("{name}.{ending}")));
    std::fs::write(&paths[0], params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(&paths[1], key.serialize_pem()).unwrap();
    paths
}

#[tokio::test]
async fn tls_verifies_the_receiver_and_presents_a_client_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let [server, key] = certificate(directory.path(), "receiver.test");
    let [client, client_key] = certificate(directory.path(), "node.test");
    let identity = Identity::Files {
        certificate: server.clone(),
        key,
    };
    let clients = Trust {
        authorities: Some(client.clone()),
        ..Trust::default()
    };
    let acceptor = Acceptor::new(identity, Some(clients)).unwrap();
    let mut receiver = Receiver::start_with(Some(Arc::new(acceptor))).await;
    let url = receiver.url.clone();
    let start = |mut tls: Value, has_certificate: bool| {
        if has_certificate {
            (tls["cert_file"], tls["key_file"]) = (json!(client), json!(client_key));
        }
        let feed = feed_with_a_row();
        let keys = json!({"tls": tls, "transmit_min_backoff": "1h"});
        (feed.deliver(&url, keys), feed)
    };
    let trusted = json!({"ca_cert_file": server, "server_name": "receiver.test"});
    for (tls, has_certificate, fragment) in [
        (json!({}), true, "invalid peer certificate"),
        (json!({"ca_cert_file": server}), true, "not valid for name"),
        (trusted.clone(), false, "the request failed"),
    ] {
        let (_delivery, feed) = start(tls, has_certificate);
        let failure = feed.failure().await;
        assert!(failure.contains(fragment), "{failure}");
    }
    for tls in [trusted, json!({"insecure_skip_verify": true})] {
        let (_delivery, feed) = start(tls, true);
        assert_eq!(receiver.accept().await, "1:INSERT");
        feed.commit_row(2);
        let unencrypted = url.replace("https", "http");
        receiver.next().await.redirect(307, &unencrypted);
        assert!(feed.failure().await.contains("from https to http"));
    }
}
