//! The forwarder with real sockets, and with instances that the tests appoint.

mod delivery;

use super::*;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;

struct Fixture {
    forwarder: Forwarder,
    address: SocketAddr,
    view: watch::Sender<View>,
}

impl Fixture {
    fn new(slots: usize) -> Self {
        Self::on(listen(Some("127.0.0.1"), 0).unwrap(), slots)
    }

    fn on(listener: TcpListener, slots: usize) -> Self {
        let view = watch::Sender::default();
        Self {
            address: listener.local_addr().unwrap(),
            forwarder: Forwarder::serve(listener, view.subscribe(), slots),
            view,
        }
    }

    /// Registers an instance that doesn't listen yet.
    fn activate(&self, generation: u64) -> TcpSocket {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let active = Active {
            generation,
            is_here: false,
            address: Some(socket.local_addr().unwrap()),
        };
        self.view.send_modify(|view| view.active = Some(active));
        socket
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    async fn wait_for_waiting(&self, count: usize) {
        while self.forwarder.shared.waiting.receiver_count() != count {
            sleep(Duration::from_millis(1)).await;
        }
    }
}

async fn send(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
}

async fn receive(stream: &mut TcpStream) -> Result<String, ErrorKind> {
    let mut text = String::new();
    let read = stream.read_to_string(&mut text).await;
    read.map(|_| text).map_err(|error| error.kind())
}

#[tokio::test]
async fn a_connection_waits_for_a_successor_that_listens() {
    let fixture = Fixture::new(8);
    let _stopped = fixture.activate(1);
    let mut client = fixture.connect().await;
    send(&mut client, "request").await;
    fixture.wait_for_waiting(1).await;
    let starting = fixture.activate(2);
    sleep(RETRY_PAUSES[0]).await;
    let (mut program, _) = starting.listen(1).unwrap().accept().await.unwrap();
    assert_eq!(receive(&mut program).await.unwrap(), "request");
    send(&mut program, "response").await;
    assert_eq!(receive(&mut client).await.unwrap(), "response");
}

#[tokio::test]
async fn the_program_can_close_its_half_first() {
    let fixture = Fixture::new(8);
    let listener = fixture.activate(1).listen(1).unwrap();
    let mut client = fixture.connect().await;
    let (mut program, _) = listener.accept().await.unwrap();
    send(&mut program, "greeting").await;
    assert_eq!(receive(&mut client).await.unwrap(), "greeting");
    let large = "x".repeat(8 << 20);
    let ((), received) = tokio::join!(send(&mut client, &large), receive(&mut program));
    assert_eq!(received.unwrap().len(), large.len());
}

#[tokio::test]
async fn a_connection_to_a_replaced_instance_is_reset() {
    let fixture = Fixture::new(8);
    let listener = fixture.activate(1).listen(1).unwrap();
    let mut client = fixture.connect().await;
    let _frozen = listener.accept().await.unwrap();
    fixture.wait_for_waiting(0).await;
    let _successor = fixture.activate(2);
    tokio::time::pause();
    assert_eq!(receive(&mut client).await, Err(ErrorKind::ConnectionReset));
}

#[tokio::test]
async fn waiting_is_bounded_in_number_and_time_and_delays_a_stop() {
    let fixture = Fixture::new(1);
    let _starting = fixture.activate(1);
    let began = Instant::now();
    let (mut first, _queued) = (fixture.connect().await, fixture.connect().await);
    fixture.wait_for_waiting(1).await;
    tokio::time::pause();
    sleep(LINGER).await;
    assert_eq!(fixture.forwarder.shared.open.receiver_count(), 1);
    fixture.forwarder.finish().await;
    assert!(began.elapsed() >= WAIT_MAX);
    assert_eq!(receive(&mut first).await, Err(ErrorKind::ConnectionReset));
}

#[tokio::test]
async fn waiting_connections_delay_a_stop_only_briefly_without_a_successor() {
    let fixture = Fixture::new(8);
    let _client = fixture.connect().await;
    fixture.wait_for_waiting(1).await;
    tokio::time::pause();
    let began = Instant::now();
    fixture.forwarder.finish().await;
    assert_eq!(began.elapsed().as_secs(), (LINGER + DRAIN_MAX).as_secs());
}

fn route(from: &str, to: &str, registered: &str, is_here: bool) -> Result<String, String> {
    let (from, to) = (from.parse().unwrap(), to.parse().unwrap());
    let address = Client { from, to }.route(registered.parse().unwrap(), is_here);
    address.map(|address| address.to_string())
}

#[test]
fn a_remote_client_never_arrives_through_loopback() {
    let (remote, own) = ("203.0.113.9", "[::ffff:203.0.113.1]:1");
    for loopback in [
        "127.0.1.1:2",
        "[::1]:2",
        "[::ffff:127.0.0.1]:2",
        "0.0.0.0:2",
    ] {
        assert_eq!(route(remote, own, loopback, true).unwrap(), "203.0.113.1:2");
        route(remote, own, loopback, false).unwrap_err();
        route(remote, "127.0.0.1:1", loopback, true).unwrap_err();
        let local = route("::ffff:127.0.0.1", "127.0.0.1:1", loopback, false);
        assert_eq!(local.unwrap(), loopback);
    }
}

#[test]
fn a_supervisor_does_not_forward_to_itself() {
    let error = route("127.0.0.1", "127.0.0.1:1", "127.0.0.2:1", false).unwrap_err();
    assert!(error.contains("that of this supervisor"), "{error}");
}
