//! A rewind returns all nodes to an earlier state, and keeps the replaced state restorable.

use super::cluster::Cluster;
use super::{LIMIT, ids};
use sqlrep_backup::{
    Destination, Goal, Level, Levels, Plan, Store, Txid, compact, expire, restore,
};
use sqlrep_node::{ContinuousBackup, Mode, Node};
use sqlrep_service::{FileError, RewindOptions, RewindTarget, Rewound, Role};
use sqlrep_sql::Request;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

fn open(path: &Path) -> Arc<dyn Store> {
    let destination = Destination::parse(path.to_str().unwrap(), &|_| None);
    destination.unwrap().open().unwrap()
}

fn on_request(store: &Arc<dyn Store>) -> ContinuousBackup {
    ContinuousBackup {
        store: store.clone(),
        interval: Duration::from_secs(3600),
        levels: Levels::default(),
        prove: None,
    }
}

/// A cluster that uploads only on request, and whose backup has the row 1.
struct Fixture {
    directory: TempDir,
    store: Arc<dyn Store>,
    cluster: Cluster,
    /// Options that return to the state with only the row 1.
    back: RewindOptions,
}

impl Fixture {
    async fn start(mode: Mode) -> Self {
        let directory = TempDir::new().unwrap();
        let store = open(&directory.path().join("backup"));
        let backup = on_request(&store);
        let cluster = Cluster::start(mode, Box::new(move |_| backup.clone())).await;
        let (index, admin) = (cluster.write(1).await, cluster.node(0).admin());
        admin.backed_up(index, LIMIT).await.unwrap();
        let plan = RewindOptions {
            target: RewindTarget::Before(i64::MAX),
            dry_run: true,
            force: false,
            wait_max: LIMIT,
        };
        let planned = admin.rewind(plan).await.unwrap();
        assert_eq!(planned.replaced, None);
        let back = RewindOptions {
            target: RewindTarget::Txid(planned.txid),
            dry_run: false,
            ..plan
        };
        Self {
            directory,
            store,
            cluster,
            back,
        }
    }

    fn follower(&self) -> &Node {
        let mut nodes = self.cluster.running();
        nodes.find(|it| it.admin().role() != Role::Leader).unwrap()
    }

    async fn rewind(&self, options: RewindOptions) -> Result<Rewound, FileError> {
        self.follower().admin().rewind(options).await
    }

    async fn ids_at(&self, goal: Goal) -> Vec<i64> {
        let plan = Plan::find(&self.store, goal).await.unwrap();
        let to = self.directory.path().join("restored.db");
        ids(restore(self.store.clone(), plan, to).await.unwrap().path())
    }

    /// Writes the row `id`, and returns the rows that the backup then has.
    async fn ids_after_write(&self, id: i64) -> Vec<i64> {
        let (index, admin) = (self.cluster.write(id).await, self.follower().admin());
        admin.backed_up(index, LIMIT).await.unwrap();
        self.ids_at(Goal::Newest).await
    }

    /// Compacts every level, and deletes the level 0 files that this makes unnecessary.
    async fn age(&self) {
        for level in 1..=3 {
            compact(&self.store, Level(level)).await.unwrap();
        }
        let levels = Levels {
            keep: Duration::MAX,
            ..Levels::default()
        };
        expire(&*self.store, &levels, i64::MAX).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_can_be_undone_after_compaction() {
    for mode in [Mode::Page, Mode::Statement] {
        let fixture = Box::pin(Fixture::start(mode)).await;
        fixture.cluster.write(2).await;
        let (_, replaced) = fixture
            .rewind(fixture.back)
            .await
            .unwrap()
            .replaced
            .unwrap();
        assert_eq!(fixture.ids_after_write(3).await, [1, 3]);
        assert_eq!(fixture.ids_after_write(4).await, [1, 3, 4]);
        fixture.age().await;
        let undo = RewindOptions {
            target: RewindTarget::Txid(replaced),
            ..fixture.back
        };
        fixture.rewind(undo).await.unwrap();
        assert_eq!(fixture.ids_after_write(5).await, [1, 2, 5]);
        fixture.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_replicates_only_the_pages_that_differ() {
    for mode in [Mode::Page, Mode::Statement] {
        let fixture = Box::pin(Fixture::start(mode)).await;
        let node = fixture.cluster.node(0);
        let fill = Request::execute("UPDATE t SET x = randomblob(2000000)");
        node.execute(fill).await.unwrap();
        let index = fixture.cluster.write(2).await;
        node.admin().backed_up(index, LIMIT).await.unwrap();
        let newest = Plan::find(&fixture.store, Goal::Newest).await.unwrap();
        let back = RewindOptions {
            target: RewindTarget::Txid(newest.txid.0),
            ..fixture.back
        };
        fixture.cluster.write(3).await;
        let log_bytes = || node.status().metrics["log_written_bytes_total"];
        let before = log_bytes();
        fixture.rewind(back).await.unwrap();
        assert_eq!(fixture.ids_after_write(4).await, [1, 2, 4]);
        let bytes = log_bytes() - before;
        assert!(bytes < 200_000.0, "{bytes}");
        fixture.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_cannot_be_backed_up_is_not_replaced() {
    let fixture = Box::pin(Fixture::start(Mode::Page)).await;
    fixture.ids_after_write(2).await;
    // A directory in the place of each possible next file makes the uploads fail.
    let newest = Plan::find(&fixture.store, Goal::Newest).await.unwrap().txid;
    let names = (1..100).map(|more| format!("{}-{}.ltx", newest.next(), Txid(newest.0 + more)));
    let paths = names.map(|name| fixture.directory.path().join("backup/ltx/0").join(name));
    let paths: Vec<_> = paths.collect();
    paths.iter().for_each(|path| fs::create_dir(path).unwrap());
    fixture.cluster.write(3).await;
    let options = RewindOptions {
        wait_max: Duration::from_secs(1),
        ..fixture.back
    };
    let error = fixture.rewind(options).await.unwrap_err().to_string();
    assert!(error.contains("isn't in the backup"), "{error}");
    paths.iter().for_each(|path| fs::remove_dir(path).unwrap());
    assert_eq!(fixture.ids_after_write(4).await, [1, 2, 3, 4]);
    fixture.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_whose_backup_is_damaged_is_not_replaced() {
    let fixture = Box::pin(Fixture::start(Mode::Page)).await;
    fixture.ids_after_write(2).await;
    fixture.ids_after_write(3).await;
    let plan = Plan::find(&fixture.store, Goal::Newest).await.unwrap();
    let id = plan.files[plan.files.len() - 2].id;
    let name = format!("backup/ltx/{}/{}-{}.ltx", id.level.0, id.min, id.max);
    let path = fixture.directory.path().join(name);
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, bytes).unwrap();
    // The rewind may succeed if the backup has been repaired in the meantime.
    match fixture.rewind(fixture.back).await {
        Ok(Rewound { replaced, .. }) => {
            let replaced = Goal::Txid(Txid(replaced.unwrap().1));
            assert_eq!(fixture.ids_at(replaced).await, [1, 2, 3]);
        }
        Err(error) => assert!(error.to_string().contains("wasn't rewound"), "{error}"),
    }
    fixture.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_destination_is_outdated_does_not_rewind() {
    let directory = TempDir::new().unwrap();
    let paths = [1, 2, 3].map(|start| directory.path().join(start.to_string()));
    let stores = paths.each_ref().map(|path| open(path));
    let own = stores.clone();
    let cluster = Cluster::start(
        Mode::Page,
        Box::new(move |start| on_request(&own[start - 1])),
    );
    let cluster = cluster.await;
    let is_leader = |at: &usize| cluster.node(*at).admin().role() == Role::Leader;
    let leader = (0..3).find(is_leader).unwrap();
    let (follower, write) = ((leader + 1) % 3, async |id| {
        let index = cluster.write(id).await;
        cluster
            .node(0)
            .admin()
            .backed_up(index, LIMIT)
            .await
            .unwrap();
    });
    write(1).await;
    for file in Plan::find(&stores[leader], Goal::Newest)
        .await
        .unwrap()
        .files
    {
        let name = format!("ltx/{}/{}", file.id.level.0, file.id.name());
        let copy = paths[follower].join(&name);
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(paths[leader].join(&name), copy).unwrap();
    }
    write(2).await;
    for force in [true, false] {
        let options = RewindOptions {
            target: RewindTarget::Before(i64::MAX),
            dry_run: false,
            force,
            wait_max: LIMIT,
        };
        let rewound = cluster.node(follower).admin().rewind(options).await;
        let error = rewound.unwrap_err().to_string();
        assert!(error.contains("the same --backup"), "{error}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_are_lost_only_by_force() {
    for force in [false, true] {
        let fixture = Box::pin(Fixture::start(Mode::Page)).await;
        let mut acknowledged = Vec::new();
        let write = async {
            for id in 2..i64::MAX {
                let insert = Request::execute(format!("INSERT INTO t (id) VALUES ({id})"));
                if let Ok(response) = fixture.follower().execute(insert).await {
                    acknowledged.push((id, response.entry.unwrap().index));
                }
            }
        };
        let options = RewindOptions {
            force,
            ..fixture.back
        };
        let rewound = tokio::select! {
            rewound = fixture.rewind(options) => rewound,
            () = write => unreachable!(),
        };
        let current = fixture.ids_after_write(0).await;
        fixture.age().await;
        let (load, txid) = rewound.unwrap().replaced.unwrap();
        let is_current_if_later = |(id, index): &(i64, _)| current.contains(id) == (*index > load);
        assert!(acknowledged.iter().all(is_current_if_later));
        acknowledged.retain(|(_, index)| *index < load);
        let kept = fixture.ids_at(Goal::Txid(Txid(txid))).await;
        assert!(force || acknowledged.iter().all(|(id, _)| kept.contains(id)));
        fixture.cluster.stop().await;
    }
}
