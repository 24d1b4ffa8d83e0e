//! Whatever one side has sent reaches the other side, however late that side reads.

use super::*;
use socket2::SockRef;

/// A message of this size fits into the forwarder's buffers, but not into those of its receiver.
const MESSAGE_BYTES: usize = 40 << 10;

const SMALL_BUFFER: u32 = 2 << 10;

/// The sizes with which a message waits in the forwarder's receive buffer, and in its send buffer.
const SEND_BUFFERS: [usize; 2] = [4 << 10, 200 << 10];

struct Pair {
    fixture: Fixture,
    client: TcpStream,
    program: TcpStream,
}

impl Pair {
    async fn connect(send_buffer: usize) -> Self {
        let listener = listen(Some("127.0.0.1"), 0).unwrap();
        let inherited = SockRef::from(&listener);
        inherited.set_send_buffer_size(send_buffer).unwrap();
        let fixture = Fixture::on(listener, 8);
        let program = fixture.activate(1);
        program.set_recv_buffer_size(SMALL_BUFFER).unwrap();
        let program = program.listen(1).unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(SMALL_BUFFER).unwrap();
        let client = client.connect(fixture.address).await.unwrap();
        let (program, _) = program.accept().await.unwrap();
        fixture.wait_for_waiting(0).await;
        Self {
            fixture,
            client,
            program,
        }
    }
}

fn message() -> String {
    "x".repeat(MESSAGE_BYTES)
}

/// Advances the runtime's clock beyond all of the forwarder's timeouts.
async fn let_an_hour_pass() {
    tokio::time::pause();
    for _ in 0..60 {
        sleep(Duration::from_secs(60)).await;
    }
    tokio::time::resume();
}

/// Resets a connection, as the kernel does when a probe arrives for a socket that it has forgotten.
async fn reset(stream: TcpStream) {
    let_an_hour_pass().await;
    let socket = SockRef::from(&stream);
    socket.set_linger(Some(Duration::ZERO)).unwrap();
    drop(stream);
}

/// What the slow side does after its peer has gone.
#[derive(Clone, Copy, Debug)]
enum Meanwhile {
    Waits,
    Writes,
    ClosesItsHalf,
}

impl Meanwhile {
    const ALL: [Self; 3] = [Self::Waits, Self::Writes, Self::ClosesItsHalf];

    /// Returns the number of bytes that `stream` receives, and how its input ends.
    async fn then_read(self, mut stream: TcpStream) -> (usize, Result<(), ErrorKind>) {
        let acted = match self {
            Self::Waits => Ok(()),
            Self::Writes => stream.write_all(b"more").await,
            Self::ClosesItsHalf => stream.shutdown().await,
        };
        acted.unwrap();
        let_an_hour_pass().await;
        let mut bytes = Vec::new();
        let end = stream.read_to_end(&mut bytes).await;
        (bytes.len(), end.map(drop).map_err(|error| error.kind()))
    }
}

#[tokio::test]
async fn a_download_outlasts_the_socket_of_the_program() {
    for send_buffer in SEND_BUFFERS {
        for meanwhile in Meanwhile::ALL {
            let mut pair = Pair::connect(send_buffer).await;
            send(&mut pair.program, &message()).await;
            reset(pair.program).await;
            let received = meanwhile.then_read(pair.client).await;
            let expected = (MESSAGE_BYTES, Ok(()));
            assert_eq!(received, expected, "{send_buffer} {meanwhile:?}");
            pair.fixture.forwarder.shared.open.closed().await;
        }
    }
}

#[tokio::test]
async fn an_upload_outlasts_the_socket_of_the_client() {
    for meanwhile in Meanwhile::ALL {
        let mut pair = Pair::connect(SEND_BUFFERS[0]).await;
        send(&mut pair.client, &message()).await;
        reset(pair.client).await;
        let received = meanwhile.then_read(pair.program).await;
        assert_eq!(received, (MESSAGE_BYTES, Ok(())), "{meanwhile:?}");
        pair.fixture.forwarder.shared.open.closed().await;
    }
}

#[tokio::test]
async fn a_reset_follows_the_bytes_that_preceded_it() {
    for send_buffer in SEND_BUFFERS {
        for meanwhile in Meanwhile::ALL {
            let mut pair = Pair::connect(send_buffer).await;
            pair.program.write_all(message().as_bytes()).await.unwrap();
            reset(pair.program).await;
            let received = meanwhile.then_read(pair.client).await;
            let expected = (MESSAGE_BYTES, Err(ErrorKind::ConnectionReset));
            assert_eq!(received, expected, "{send_buffer} {meanwhile:?}");
        }
    }
}

#[tokio::test]
async fn a_client_that_reads_only_after_its_upload_gets_an_early_response() {
    let mut pair = Pair::connect(SEND_BUFFERS[0]).await;
    send(&mut pair.program, &message()).await;
    reset(pair.program).await;
    pair.client.write_all(&vec![0; 12 << 20]).await.unwrap();
    let received = Meanwhile::ClosesItsHalf.then_read(pair.client).await;
    assert_eq!(received.0, MESSAGE_BYTES);
}

#[tokio::test]
async fn a_download_outlasts_its_instance() {
    for send_buffer in SEND_BUFFERS {
        let mut pair = Pair::connect(send_buffer).await;
        send(&mut pair.program, &message()).await;
        let_an_hour_pass().await;
        let _successor = pair.fixture.activate(2);
        let received = Meanwhile::Waits.then_read(pair.client).await;
        assert_eq!(received, (MESSAGE_BYTES, Ok(())), "{send_buffer}");
        pair.fixture.forwarder.shared.open.closed().await;
    }
}

/// The kernel applies this timeout to a receiver that is alive but doesn't read, too.
#[tokio::test]
async fn a_program_may_pause_during_an_upload_unless_the_supervisor_is_cut_off() {
    let listener = listen(Some("127.0.0.1"), 0).unwrap();
    let address = listener.local_addr().unwrap();
    let program = relay::connect(address).await.unwrap();
    let view = watch::Sender::<View>::default();
    let check = async {
        for is_ready in [true, false, true] {
            view.send_modify(|view| view.is_ready = is_ready);
            let_an_hour_pass().await;
            let limit = SockRef::from(&program).tcp_user_timeout().unwrap();
            assert_eq!(limit, (!is_ready).then_some(relay::SILENCE_MAX));
        }
    };
    tokio::select! {
        () = check => {}
        Err(error) = relay::limit_silence(&program, view.subscribe()) => panic!("{error}"),
    }
}
