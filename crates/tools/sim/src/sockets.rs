//! Sockets on turmoil's simulated network, so that the real handshake, framing and connection code
//! runs in the simulation.
//!
//! turmoil never retransmits data that a partition dropped. The affected socket is stuck until one
//! side closes it, as in real TCP after a long outage. A network pause (`hold`) models a short
//! outage, which TCP survives.

use async_trait::async_trait;
use sqlrep_transport_tcp::{Halves, Listener, Sockets};
use std::io;
use std::net::SocketAddr;
use turmoil::net::{TcpListener, TcpStream};

/// The simulated network, as seen from the current turmoil host.
pub(crate) struct SimulatedSockets;

fn halves(socket: TcpStream) -> Halves {
    let (reading, writing) = socket.into_split();
    (Box::new(reading), Box::new(writing))
}

#[async_trait]
impl Sockets for SimulatedSockets {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(Listening(TcpListener::bind(address).await?)))
    }

    async fn connect(&self, address: &str) -> io::Result<Halves> {
        Ok(halves(TcpStream::connect(address).await?))
    }
}

struct Listening(TcpListener);

#[async_trait]
impl Listener for Listening {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    async fn accept(&self) -> io::Result<(Halves, SocketAddr)> {
        let (socket, from) = self.0.accept().await?;
        Ok((halves(socket), from))
    }
}
