//! A cluster extends only its own history, leaves other owners' backups alone, and repairs damage.

use super::cluster::Cluster;
use super::{LIMIT, ids, wait_until};
use crate::SEGMENT_BYTES;
use crate::builder::TestNode;
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{
    Destination, Goal, Grant, Levels, Origin, Owner, PageSize, PageSource, Plan, Restored, Stamp,
    Store, Txid, Writer, list_files, restore,
};
use sqlrep_core::LogIndex;
use sqlrep_node::{ContinuousBackup, Mode, Node, Profile, recovery};
use sqlrep_service::{ByteStream, LoadOptions, Role};
use sqlrep_sql::Request;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// A destination, and the data directories of single-node clusters that back up to it.
struct Fixture {
    directory: TempDir,
    store: Arc<dyn Store>,
}

impl Fixture {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let destination = directory.path().join("backup");
        let destination = Destination::parse(destination.to_str().unwrap(), &|_| None).unwrap();
        let store = destination.open().unwrap();
        Self { directory, store }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn backup(&self) -> ContinuousBackup {
        ContinuousBackup {
            store: self.store.clone(),
            interval: Duration::from_millis(5),
            levels: Levels::default(),
            prove: None,
        }
    }

    async fn start(&self, name: &str, takeover: &[Owner]) -> Node {
        let builder = TestNode::new(self.path(name))
            .mode(Mode::Page)
            .profile(Profile::Fast)
            .with(|options| {
                options.backup = Some(self.backup());
                options.backup_takeover = takeover.to_vec();
                options.log_segment_bytes = SEGMENT_BYTES;
            });
        let node = builder.start().await.unwrap();
        node.ready(LIMIT).await.unwrap();
        node
    }

    /// Stops a node, and checks that a successor doesn't have to wait for its lease.
    async fn stop(&self, node: Node) {
        Box::pin(node.stop()).await;
        self.assert_no_lease().await;
    }

    async fn assert_no_lease(&self) {
        if let Some(lease) = self.store.note("lock.json").await.unwrap() {
            assert!(
                String::from_utf8_lossy(&lease).contains("1970-"),
                "{lease:?}"
            );
        }
    }

    /// Backs up a cluster that contains the rows 1 and 2, stops it, and returns its identity as the
    /// backup's owner.
    async fn first_cluster(&self) -> Owner {
        let node = self.start("first", &[]).await;
        insert_durably(&node, 1).await;
        insert_durably(&node, 2).await;
        let owner = Owner::Cluster(node.status().cluster.0);
        self.stop(node).await;
        owner
    }

    async fn restore(&self) -> Restored {
        let plan = Plan::find(&self.store, Goal::Newest).await.unwrap();
        let restored = restore(self.store.clone(), plan, self.path("restored.db"));
        restored.await.unwrap()
    }

    async fn restored_ids(&self) -> Vec<i64> {
        ids(self.restore().await.path())
    }

    /// Makes every request to the destination fail.
    fn begin_outage(&self) {
        fs::rename(self.path("backup"), self.path("away")).unwrap();
        // A lease renewal may recreate the directory in between.
        while fs::write(self.path("backup"), "").is_err() {
            fs::remove_dir_all(self.path("backup")).ok();
        }
    }

    fn end_outage(&self) {
        fs::remove_file(self.path("backup")).unwrap();
        fs::rename(self.path("away"), self.path("backup")).unwrap();
    }

    /// Stores a snapshot as another writer would.
    async fn store_foreign_snapshot(&self, directory: &str, txid: u64, origin: Origin) {
        let destination =
            Destination::parse(self.path(directory).to_str().unwrap(), &|_| None).unwrap();
        let mut writer = Writer::open(destination.open().unwrap()).await.unwrap();
        let page = Box::new(OnePage(Some(1)));
        writer.put_whole(Txid(txid), page, 0, origin).await.unwrap();
    }
}

struct OnePage(Option<u32>);

impl PageSource for OnePage {
    fn page_size(&self) -> PageSize {
        PageSize::new(4096).unwrap()
    }

    fn pages(&self) -> u32 {
        1
    }

    fn next(&mut self, _page: &mut [u8]) -> Result<Option<u32>, Box<dyn Error + Send + Sync>> {
        Ok(self.0.take())
    }
}

struct File(Option<Bytes>);

#[async_trait]
impl ByteStream for File {
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        Ok(self.0.take())
    }
}

async fn execute(node: &Node, sql: &str) -> LogIndex {
    let response = node.execute(Request::execute(sql)).await.unwrap();
    response.entry.unwrap().index
}

async fn insert(node: &Node, id: i64) -> LogIndex {
    execute(
        node,
        "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, x)",
    )
    .await;
    execute(
        node,
        &format!("INSERT INTO t VALUES ({id}, zeroblob(3000))"),
    )
    .await
}

async fn insert_durably(node: &Node, id: i64) {
    let index = insert(node, id).await;
    node.admin().backed_up(index, LIMIT).await.unwrap();
}

async fn await_failure(node: &Node, text: &str) {
    let failing = || node.status().backup.unwrap().failing;
    wait_until(text, || {
        failing().is_some_and(|reason| reason.contains(text))
    })
    .await;
}

/// Writes, and checks that the write doesn't reach a destination that belongs to `owner`.
async fn assert_rejected(fixture: &Fixture, node: &Node, owner: Owner) {
    let before = list_files(&*fixture.store).await.unwrap();
    let index = insert(node, 99).await;
    await_failure(node, &format!("--backup-takeover={owner}")).await;
    let durable = node.admin().backed_up(index, Duration::ZERO).await;
    assert!(durable.unwrap_err().to_string().contains("refusing"));
    assert_eq!(node.status().metrics["backup_failing"], 1.0);
    assert_eq!(list_files(&*fixture.store).await.unwrap(), before);
    fixture.assert_no_lease().await;
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unrelated_cluster_needs_a_takeover_that_names_the_owner() {
    let fixture = Fixture::new();
    let first = fixture.first_cluster().await;
    let node = fixture.start("second", &[]).await;
    assert_rejected(&fixture, &node, first).await;
    fixture.stop(node).await;

    let node = fixture.start("second", &[first]).await;
    insert_durably(&node, 100).await;
    assert_eq!(fixture.restored_ids().await, [99, 100]);
    let second = Owner::Cluster(node.status().cluster.0);
    fixture.stop(node).await;

    // Another new cluster can't reuse the same takeover option, because the owner has changed.
    let node = fixture.start("third", &[first]).await;
    assert_rejected(&fixture, &node, second).await;
    fixture.stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_litestream_replica_needs_a_grant() {
    let fixture = Fixture::new();
    fixture
        .store_foreign_snapshot("backup", 7, Origin::default())
        .await;
    let node = fixture.start("first", &[]).await;
    assert_rejected(&fixture, &node, Owner::External).await;
    let grant = Grant {
        successor: node.status().cluster.0,
        predecessor: Owner::External,
    };
    fixture.stop(node).await;

    grant.store(&*fixture.store).await.unwrap();
    let node = fixture.start("first", &[]).await;
    insert_durably(&node, 100).await;
    assert_eq!(fixture.restored_ids().await, [99, 100]);
    assert!(!grant.is_stored(&*fixture.store).await.unwrap());
    fixture.stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_cluster_takes_over_from_its_predecessor_but_not_the_reverse() {
    let fixture = Fixture::new();
    fixture.first_cluster().await;
    copy_directory(&fixture.path("first"), &fixture.path("survivor"));
    let survivor = recovery::force_new_cluster(&fixture.path("survivor")).unwrap();
    // The survivor lacks this write, so no checksum relates it to the backup.
    let node = fixture.start("first", &[]).await;
    insert_durably(&node, 3).await;
    fixture.stop(node).await;

    let node = fixture.start("survivor", &[]).await;
    insert_durably(&node, 4).await;
    assert_eq!(fixture.restored_ids().await, [1, 2, 4]);
    fixture.stop(node).await;

    let node = fixture.start("first", &[]).await;
    assert_rejected(&fixture, &node, Owner::Cluster(survivor.clusters[1].0)).await;
    fixture.stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_loaded_the_newest_state_continues() {
    let fixture = Fixture::new();
    fixture.first_cluster().await;
    let file = fs::read(fixture.restore().await.path()).unwrap();
    let node = fixture.start("second", &[]).await;
    let file = Box::new(File(Some(file.into())));
    let admin = node.admin();
    admin.load(file, LoadOptions::default()).await.unwrap();
    insert_durably(&node, 3).await;
    assert_eq!(fixture.restored_ids().await, [1, 2, 3]);
    fixture.stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolled_back_directory_starts_a_new_chain() {
    let fixture = Fixture::new();
    fixture.first_cluster().await;
    copy_directory(&fixture.path("first"), &fixture.path("older"));
    let node = fixture.start("first", &[]).await;
    insert_durably(&node, 3).await;
    fixture.stop(node).await;

    // The log grows past the backup's index, with entries that change other pages.
    fixture.begin_outage();
    let node = fixture.start("older", &[]).await;
    execute(&node, "CREATE TABLE u (x)").await;
    for _ in 0..5 {
        execute(&node, "INSERT INTO u VALUES (1)").await;
    }
    fixture.end_outage();
    let index = execute(&node, "INSERT INTO u VALUES (2)").await;
    node.admin().backed_up(index, LIMIT).await.unwrap();
    assert_eq!(fixture.restored_ids().await, [1, 2]);
    fixture.stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_majority_stores_nothing_over_newer_data() {
    let fixture = Fixture::new();
    let backup = fixture.backup();
    let mut cluster = Cluster::start(Mode::Page, Box::new(move |_| backup.clone())).await;
    let index = cluster.write(1).await;
    let admin = cluster.node(0).admin();
    admin.backed_up(index, LIMIT).await.unwrap();
    drop(admin);
    fixture.begin_outage();
    cluster.write(2).await;
    let leader = (0..3).find(|at| cluster.node(*at).admin().role() == Role::Leader);
    let leader = leader.unwrap();
    await_failure(cluster.node(leader), "").await;
    for follower in (0..3).filter(|at| *at != leader) {
        drop(cluster.nodes[follower].take());
    }
    let newer = Stamp {
        cluster: cluster.node(leader).status().cluster.0,
        index: 1000,
        checksum: 1,
    };
    fixture
        .store_foreign_snapshot("away", 1000, newer.origin())
        .await;
    fixture.end_outage();
    let before = list_files(&*fixture.store).await.unwrap();
    let node = cluster.node(leader);
    wait_until("the leader should stop trying to store the backup", || {
        let failing = node.status().backup.unwrap().failing;
        failing.is_none_or(|reason| reason.contains("failed to confirm leadership"))
            || node.admin().role() != Role::Leader
    })
    .await;
    assert_eq!(list_files(&*fixture.store).await.unwrap(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_newest_file_is_repaired_at_startup_without_a_write() {
    let fixture = Fixture::new();
    fixture.first_cluster().await;
    let changes = fs::read_dir(fixture.path("backup/ltx/0")).unwrap();
    let newest = changes.map(|file| file.unwrap().path()).max().unwrap();
    fs::write(newest, "").unwrap();
    let node = fixture.start("first", &[]).await;
    wait_until("the backup should be repaired", || {
        node.admin().backed_up_index().is_some()
    })
    .await;
    assert_eq!(fixture.restored_ids().await, [1, 2]);
    fixture.stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_base_is_repaired_while_idle() {
    let fixture = Fixture::new();
    let node = fixture.start("first", &[]).await;
    insert_durably(&node, 1).await;
    insert_durably(&node, 2).await;
    let before = node.admin().backed_up_index();
    fs::remove_dir_all(fixture.path("backup/ltx/9")).unwrap();
    wait_until("the backup should be repaired", || {
        node.admin().backed_up_index() > before
    })
    .await;
    assert_eq!(fixture.restored_ids().await, [1, 2]);
    fixture.stop(node).await;
}
