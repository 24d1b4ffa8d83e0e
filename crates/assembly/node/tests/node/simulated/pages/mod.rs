//! Applications that read and commit pages through a node, as `libsqlrep` does.

mod cancellation;
pub(super) mod chains;
mod faults;
mod leases;
mod memory;
mod migrations;
mod named;
mod reading;
mod singletons;
mod writing;

use super::sessions::{leader, start_with_rows};
use super::world::World;
use sqlrep_node::{Node, PageService, PageServiceOptions};
use sqlrep_page_client::{Change, ClientError, hello};
use sqlrep_pages_wire::{FailureKind, Hello};
use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::DuplexStream;

type Client = sqlrep_page_client::Client<DuplexStream>;

const SECOND: Duration = Duration::from_secs(1);
const INCREMENT: &str = "UPDATE t SET x = x + 1 WHERE id = 1";
const COUNTER: &str = "SELECT x FROM t WHERE id = 1";

/// Starts a cluster whose counter is 10. Also returns the indexes of its leader and of a follower.
async fn start(world: &mut World) -> (Vec<Node>, usize, usize) {
    let nodes = start_with_rows(world).await;
    let leader = leader(&nodes);
    (nodes, leader, (leader + 1) % 3)
}

fn mount(node: &Node, configure: impl FnOnce(&mut PageServiceOptions)) -> PageService {
    let mut options = PageServiceOptions::default();
    configure(&mut options);
    node.page_service(options).unwrap()
}

async fn connect_with(service: &PageService, hello: Hello) -> Result<Client, ClientError> {
    let (ours, theirs) = tokio::io::duplex(1 << 16);
    tokio::spawn(service.serve(theirs));
    Client::connect(ours, hello).await
}

async fn connect(node: &Node) -> Client {
    connect_with(&mount(node, |_| {}), hello(77)).await.unwrap()
}

fn new_key() -> u128 {
    static KEYS: AtomicU64 = AtomicU64::new(0);
    KEYS.fetch_add(1, Ordering::Relaxed).into()
}

/// Obtains the writer and runs `sql`, without committing.
async fn prepare(client: &mut Client, sql: &str) -> Change {
    client.begin_writing().await.unwrap();
    client.image.execute(sql).unwrap()
}

async fn execute(client: &mut Client, sql: &str) {
    let change = prepare(client, sql).await;
    client.commit(&change, new_key()).await.unwrap();
}

fn counter(client: &Client) -> i64 {
    client.image.integers(COUNTER).unwrap()[0]
}

#[track_caller]
fn assert_fails<T: Debug>(result: Result<T, ClientError>, kind: FailureKind, reason: &str) {
    match result {
        Err(ClientError::Failed(failure)) => {
            assert!(
                failure.kind == kind && failure.message.contains(reason),
                "{failure:?}"
            );
        }
        other => panic!("{other:?}"),
    }
}
