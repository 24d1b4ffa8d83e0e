//! Tests with peers that aren't sqlrep nodes or that violate the protocol.

use crate::{connect_error, identity, link, peer, start, start_as, wait_for_stats, with_timeout};
use sqlrep_core::{Lane, Peer, Retry, Transport, TransportError};
use sqlrep_transport_tcp::Options;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::Instant;

/// Connects node 1 to a server that always sends the given bytes, and returns the resulting error.
async fn connect_to_fake_server(response: &'static [u8]) -> TransportError {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().unwrap().to_string();
    let serve = async {
        let (mut socket, _) = server.accept().await.unwrap();
        let mut received = [0; 12];
        socket.read_exact(&mut received).await.unwrap();
        socket.write_all(response).await.unwrap();
        socket.shutdown().await.unwrap();
        // Wait until the caller disconnects.
        socket.read_to_end(&mut Vec::new()).await.ok();
    };
    let a = start(1).await;
    let to = Peer {
        raft: address,
        ..Peer::default()
    };
    let (error, ()) = tokio::join!(
        connect_error(&a, None, &to, Lane::Client),
        with_timeout(serve)
    );
    error
}

#[tokio::test]
async fn error_identifies_the_protocol_of_a_foreign_server() {
    for (response, expected) in [
        (
            &b"HTTP/1.1 400 Bad Request\r\n\r\n"[..],
            "node 1 connected to an address that appears to serve HTTP: member addresses and \
             --join must be Raft addresses, not client addresses",
        ),
        (
            b"\x15\x03\x01\x00\x02\x02\x0a",
            "node 1 connected to an address that expects TLS",
        ),
        (
            b"220 mail.example.org ESMTP\r\n",
            "node 1 connected to an address that speaks an unknown protocol: check that it is a \
             node's Raft address",
        ),
        (
            b"\xd3sqlrep\n\x09\x00\x00\x00",
            "node 1 (release 0.1.0) uses protocol version 3, but the peer uses version 9: run \
             releases with the same protocol version on all nodes",
        ),
    ] {
        let error = connect_to_fake_server(response).await;
        assert_eq!(error.retry(), Retry::Useless);
        let error = error.to_string();
        assert!(error.ends_with(expected), "{error}");
    }
}

#[tokio::test]
async fn disconnect_and_malformed_response_have_distinct_errors() {
    let broken = connect_to_fake_server(b"\xd3sql").await;
    assert_eq!(
        broken.retry(),
        Retry::Safe,
        "a truncated header must be retryable: {broken}"
    );
    let error = connect_to_fake_server(b"\xd3sqlrep\n\x03\x00\x01\x00\x07").await;
    let expected = "sent a handshake in unsupported format 7 (expected 1)";
    assert!(error.to_string().ends_with(expected), "{error}");
    let error = connect_to_fake_server(b"\xd3sqlrep\n\x03\x00\xff\xff").await;
    let expected = "sent a handshake of 65535 bytes, above the limit of 4096";
    assert!(error.to_string().ends_with(expected), "{error}");
}

#[tokio::test]
async fn rejected_connection_is_retryable() {
    let a = start(1).await;
    // Bind a port without listening on it.
    let silent = TcpSocket::new_v4().unwrap();
    silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let to = Peer {
        raft: silent.local_addr().unwrap().to_string(),
        ..Peer::default()
    };
    let error = connect_error(&a, None, &to, Lane::Append).await;
    assert_eq!(error.retry(), Retry::Safe, "{error}");
}

/// Sends `bytes` to a node's Raft port, and returns everything received until the node disconnects.
async fn exchange(to: &Peer, bytes: &[u8]) -> Vec<u8> {
    let mut socket = TcpStream::connect(&to.raft).await.unwrap();
    socket.write_all(bytes).await.unwrap();
    let mut response = Vec::new();
    // The node may disconnect before it has read everything, which resets the connection.
    with_timeout(socket.read_to_end(&mut response)).await.ok();
    response
}

#[tokio::test]
async fn invalid_handshakes_get_no_response_and_are_counted() {
    let (a, b) = (start(1).await, start(2).await);
    for (bytes, rejected) in [
        (&b"GET /status HTTP/1.1\r\nHost: x\r\n\r\n"[..], 1),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01", 2),
        (b"\xd3sqlrep\n\x03\x00\xff\xff", 3),
        (b"\xd3sqlrep\n\x03\x00\x02\x00\x01\xff", 4),
    ] {
        assert_eq!(exchange(&peer(&a), bytes).await, b"");
        wait_for_stats(&a, |stats| stats.rejected == rejected).await;
    }
    drop(link(&b, &a, Lane::Append).await);
}

#[tokio::test]
async fn other_protocol_version_gets_a_response_with_ours() {
    let a = start(1).await;
    let response = exchange(&peer(&a), b"\xd3sqlrep\n\x09\x00\x03\x00abc").await;
    assert_eq!(response[..10], *b"\xd3sqlrep\n\x03\x00");
    wait_for_stats(&a, |stats| stats.rejected == 1).await;
}

#[tokio::test]
async fn slow_handshakes_are_limited_and_time_out() {
    let options = Options {
        handshakes_max: 2,
        handshake_timeout: Duration::from_millis(300),
        ..Options::default()
    };
    let a = start_as(identity(1), options).await;
    let b = start(2).await;
    let mut slow = Vec::new();
    for _ in 0..2 {
        let mut socket = TcpStream::connect(a.local_addr()).await.unwrap();
        socket.write_all(b"\xd3sql").await.unwrap();
        slow.push(socket);
    }
    let begun = Instant::now();
    drop(link(&b, &a, Lane::Append).await);
    assert!(
        begun.elapsed() > Duration::from_millis(100),
        "the connection must wait for a handshake slot"
    );
    for mut socket in slow {
        let mut response = Vec::new();
        with_timeout(socket.read_to_end(&mut response))
            .await
            .unwrap();
        assert_eq!(response, b"");
    }
}

#[tokio::test]
async fn handshake_with_a_silent_listener_times_out() {
    let options = Options {
        handshake_timeout: Duration::from_millis(100),
        ..Options::default()
    };
    let a = start_as(identity(1), options).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = Peer {
        raft: silent.local_addr().unwrap().to_string(),
        ..Peer::default()
    };
    let error = connect_error(&a, None, &to, Lane::Append).await;
    assert_eq!(error.retry(), Retry::Safe);
    assert!(
        error.to_string().ends_with("timed out after 100ms"),
        "{error}"
    );
}

/// Performs the caller's handshake on a raw socket, as node 1 on the control lane.
async fn raw_handshake(to: &Peer) -> TcpStream {
    let call = b"\x01\x00\x01\xd1\x09statement\x0e2025-01-01 abc\x09\x050.1.0\x01\x00";
    let header = b"\xd3sqlrep\n\x03\x00";
    let length = u16::try_from(call.len()).unwrap().to_le_bytes();
    let mut socket = TcpStream::connect(&to.raft).await.unwrap();
    let bytes = [&header[..], &length, call, header, b"\x02\x00", b"\x01\x00"].concat();
    socket.write_all(&bytes).await.unwrap();
    let mut response = [0; 12];
    socket.read_exact(&mut response).await.unwrap();
    let mut body = vec![0; usize::from(response[10])];
    socket.read_exact(&mut body).await.unwrap();
    assert_eq!(body.last(), Some(&0), "the handshake must be accepted");
    socket
}

#[tokio::test]
async fn oversized_frame_is_rejected_by_its_length() {
    let b = start_as(identity(2), Options::default()).await;
    let mut socket = raw_handshake(&peer(&b)).await;
    let (_, lane, mut link) = with_timeout(b.accept()).await.unwrap();
    assert_eq!(lane, Lane::Control);
    socket.write_all(&u32::MAX.to_le_bytes()).await.unwrap();
    let error = with_timeout(link.receiver.receive()).await.unwrap_err();
    assert!(matches!(error, TransportError::Malformed { .. }));
    let expected = "sent a frame of 4294967295 bytes, above the limit of 65536";
    assert!(error.to_string().ends_with(expected), "{error}");
    assert!(
        with_timeout(link.sender.send(bytes::Bytes::new()))
            .await
            .is_err()
    );
}

#[tokio::test]
async fn disconnect_inside_a_frame_is_an_error() {
    let b = start_as(identity(2), Options::default()).await;
    let mut socket = raw_handshake(&peer(&b)).await;
    let (_, _, mut link) = with_timeout(b.accept()).await.unwrap();
    socket.write_all(b"\x05\x00\x00\x00whole").await.unwrap();
    socket.write_all(b"\x05\x00\x00\x00tor").await.unwrap();
    drop(socket);
    let whole = with_timeout(link.receiver.receive())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(whole, "whole");
    let error = with_timeout(link.receiver.receive()).await.unwrap_err();
    assert_eq!(error.retry(), Retry::Safe, "{error}");
}
