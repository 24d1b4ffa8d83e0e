//! TCP sockets for Raft whose listener admits only some local users.

use async_trait::async_trait;
use sqlrep_node::{OwnSockets, Port};
use sqlrep_service::gate::OwnerCheck;
use sqlrep_transport_tcp::{Halves, Listener, Options, Sockets, system_sockets};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

/// Returns sockets that accept only the connections that pass `check`. They must listen on a
/// specific address, which is then the destination of every connection.
pub(super) fn restricted(check: OwnerCheck) -> OwnSockets {
    let sockets = system_sockets(&Options::default());
    OwnSockets(Arc::new(RestrictedSockets { sockets, check }))
}

struct RestrictedSockets {
    sockets: Arc<dyn Sockets>,
    check: OwnerCheck,
}

#[async_trait]
impl Sockets for RestrictedSockets {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(RestrictedListener {
            listener: self.sockets.listen(address).await?,
            check: self.check,
            checking: Mutex::default(),
        }))
    }

    async fn connect(&self, address: &str) -> io::Result<Halves> {
        self.sockets.connect(address).await
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<String>> {
        self.sockets.resolve(address).await
    }
}

struct RestrictedListener {
    listener: Box<dyn Listener>,
    check: OwnerCheck,
    /// The one connection that is being checked. It survives the cancellation of `accept`.
    checking: Mutex<JoinSet<Option<(Halves, SocketAddr)>>>,
}

#[async_trait]
impl Listener for RestrictedListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    async fn accept(&self) -> io::Result<(Halves, SocketAddr)> {
        let server = self.listener.local_addr()?;
        let check = self.check;
        let mut checking = self.checking.lock().await;
        loop {
            if let Some(checked) = checking.join_next().await
                && let Some(admitted) = checked?
            {
                return Ok(admitted);
            }
            let (halves, client) = self.listener.accept().await?;
            checking.spawn_blocking(move || match check(server, client) {
                Ok(()) => Some((halves, client)),
                Err(denial) => {
                    denial.log(Port::RAFT);
                    None
                }
            });
        }
    }
}
