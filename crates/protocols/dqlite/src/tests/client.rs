//! A minimal dqlite client for tests.

use crate::wire::{HEADER_BYTES, Header, Writer};
use crate::{Dqlite, Options};
use sqlrep_core::NodeId;
use sqlrep_env::Env;
use sqlrep_service::mock::Mock;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

pub(super) struct Client(pub(super) DuplexStream);

/// The type, first word and text of a response, which is enough to check most responses.
pub(super) type Summary = (u8, u64, String);

/// Returns a mock leader whose only peer is a read replica. Both nodes have a dqlite port.
pub(super) fn mock_leader() -> Arc<Mock> {
    mock_with_addresses(&[(1, "a:1"), (2, "b:2")])
}

/// Like [`mock_leader`], with the dqlite address of each node that has one.
pub(super) fn mock_with_addresses(addresses: &[(u64, &str)]) -> Arc<Mock> {
    let mut mock = Mock::with_sqlite();
    mock.status_mut().members[1].voter = false;
    for (node, address) in addresses {
        let node = NodeId::new(*node).unwrap();
        mock.dqlite_addresses.insert(node, (*address).to_owned());
    }
    Arc::new(mock)
}

pub(super) fn serve(mock: &Arc<Mock>, options: Options) -> Arc<Dqlite> {
    let entropy = Env::inline(1).entropy;
    Arc::new(Dqlite::new(mock.clone(), mock.clone(), entropy, options))
}

impl Client {
    /// Connects without opening a database.
    pub(super) async fn new(dqlite: &Arc<Dqlite>) -> Self {
        Self::with_version(dqlite, 1_u64.to_le_bytes()).await
    }

    /// Connects and sends `first` as the protocol version.
    pub(super) async fn with_version(dqlite: &Arc<Dqlite>, first: [u8; 8]) -> Self {
        let (mut near, far) = duplex(16 << 10);
        let dqlite = dqlite.clone();
        tokio::spawn(async move {
            dqlite
                .serve_connection(far, Default::default(), std::future::pending())
                .await
        });
        near.write_all(&first).await.unwrap();
        Self(near)
    }

    /// Connects to a mock and opens a database.
    pub(super) async fn open(mock: &Arc<Mock>) -> Self {
        let mut client = Self::new(&serve(mock, Options::default())).await;
        let opened = client
            .request(3, |body| (0..3).for_each(|_| body.text("x")))
            .await;
        assert_eq!(opened[0], 4);
        client
    }

    pub(super) async fn send(&mut self, message: &[u8]) {
        self.0.write_all(message).await.unwrap();
    }

    /// Reads a message and returns its type byte followed by its body.
    pub(super) async fn receive(&mut self) -> Vec<u8> {
        let mut header = [0; HEADER_BYTES];
        self.0.read_exact(&mut header).await.unwrap();
        let header = Header::read(header);
        let mut message = vec![header.kind; usize::try_from(header.body_bytes).unwrap() + 1];
        self.0.read_exact(&mut message[1..]).await.unwrap();
        message
    }

    pub(super) async fn request(&mut self, kind: u8, body: impl FnOnce(&mut Writer)) -> Vec<u8> {
        let mut writer = Writer::new(kind, 0);
        body(&mut writer);
        self.send(&writer.end()).await;
        self.receive().await
    }

    /// Executes `sql`. The summary holds the last inserted rowid, or the error code and message.
    pub(super) async fn exec(&mut self, sql: &str) -> Summary {
        let response = self.request(8, |body| {
            body.word(0);
            body.text(sql);
        });
        summarize(&response.await)
    }

    pub(super) async fn query(&mut self, sql: &str) -> Vec<u8> {
        let response = self.request(9, |body| {
            body.word(0);
            body.text(sql);
        });
        response.await
    }
}

pub(super) fn word(message: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(message[1 + at * 8..][..8].try_into().unwrap())
}

pub(super) fn summarize(message: &[u8]) -> Summary {
    let rest = &message[9..];
    let text = match message[0] {
        0 | 1 => rest.split(|byte| *byte == 0).next().unwrap(),
        _ => &[],
    };
    (
        message[0],
        word(message, 0),
        String::from_utf8(text.to_vec()).unwrap(),
    )
}
