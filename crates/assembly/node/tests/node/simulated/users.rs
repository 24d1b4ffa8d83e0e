//! The replicated users, and the backup of the configuration.

use super::memory_store::{MemoryStore, default_backup};
use super::mode::{select, test_in_both_modes};
use super::sessions::{leader, metric};
use super::world::{LIMIT, World, simulated, write};
use crate::wait_until;
use bytes::Bytes;
use futures_util::future::join_all;
use sqlrep_backup::configuration::{Configuration, ConfigurationFiles};
use sqlrep_core::{NodeId, UserChange};
use sqlrep_disk::Loss;
use sqlrep_node::{Mode, Node};
use sqlrep_service::users::{UserStore, UsersError};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

fn users(node: &Node) -> Arc<dyn UserStore> {
    node.admin().users().unwrap()
}

/// Adds or removes a user.
async fn set(node: &Node, name: &str, exists: bool) -> Result<Vec<NodeId>, UsersError> {
    let record = || Bytes::from_static(&[b'x'; 200]);
    let (name, from, to) = (name.to_owned(), (!exists).then(record), exists.then(record));
    users(node)
        .change(UserChange { name, from, to }, LIMIT)
        .await
}

fn a_change_takes_effect_once_and_on_all_nodes_before_it_returns() {
    simulated(async || {
        let mut world = World::new(1);
        let nodes = world.ready().await;
        world.network.set_latency(Duration::from_millis(5));
        for exists in [true, false, true] {
            let results = join_all(nodes.iter().map(|node| set(node, "a", exists))).await;
            assert_eq!(Vec::from_iter(results.into_iter().flatten()), [[]]);
            set(&nodes[leader(&nodes)], "b", exists).await.unwrap();
            assert!(
                nodes
                    .iter()
                    .all(|node| users(node).find("b").is_some() == exists)
            );
        }
    });
}

fn a_returning_node_never_offers_a_removed_user() {
    simulated(async || {
        let mut world = World::new(2);
        world.log_retention_entries = 1;
        let mut nodes = world.ready().await;
        let at = (leader(&nodes) + 1) % 3;
        set(&nodes[0], "old", true).await.unwrap();
        nodes[at].admin().checkpoint().await.unwrap();
        let id = nodes[at].id();
        world.network.isolate(id);
        sleep(Duration::from_secs(10)).await;
        assert!(
            users(&nodes[at]).is_current(),
            "local reads continue without a leader"
        );
        drop(nodes.remove(at));
        world.power_loss(at, Loss::Everything);
        assert_eq!(set(&nodes[0], "old", false).await.unwrap(), [id]);
        set(&nodes[0], "new", true).await.unwrap();
        let from = &nodes[leader(&nodes)];
        from.admin().checkpoint().await.unwrap();
        sleep(Duration::from_secs(30)).await;
        let node = world.start_one(at).await.unwrap();
        assert!(users(&node).find("old").is_some() && !users(&node).is_current());
        world.network.heal();
        wait_until("the users are current", || users(&node).is_current()).await;
        assert!(users(&node).find("old").is_none() && users(&node).find("new").is_some());
        assert!(metric(from, "snapshot_sent_bytes_total") > 0.0);
    });
}

#[test]
fn a_checkpoint_does_not_rewrite_unchanged_users() {
    select(Mode::Page);
    simulated(async || {
        let mut world = World::new(3);
        let nodes = world.ready().await;
        set(&nodes[0], "a", true).await.unwrap();
        let mut names = Vec::new();
        for table in ["t", "u"] {
            // A forwarded write changes the keys.
            write(
                &nodes[(leader(&nodes) + 1) % 3],
                format!("CREATE TABLE {table} (x)"),
            )
            .await;
            sleep(Duration::from_secs(1)).await;
            nodes[0].admin().checkpoint().await.unwrap();
            let find = |part| {
                world.disks[0]
                    .list_all()
                    .into_iter()
                    .find(|it| it.contains(part))
            };
            names.push(["main.keys", "main.users"].map(|part| find(part).unwrap()));
        }
        assert!(
            names[0][0] != names[1][0] && names[0][1] == names[1][1],
            "{names:?}"
        );
    });
}

#[test]
fn the_backup_follows_the_users_through_an_outage_a_failover_and_a_loss() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = (World::new(4), Arc::new(MemoryStore::default()));
        world.backup = Some(default_backup(store.clone()));
        let mut nodes = world.ready().await;
        let files = ConfigurationFiles::of(&*store, nodes[0].admin().cluster().0).unwrap();
        let clock = sqlrep_env::Env::inline(1).clock;
        let stored = async |node: &Node| {
            let index = node.admin().applied_index().unwrap();
            node.admin()
                .backed_up(index, Duration::from_secs(40))
                .await
                .ok()?;
            let Configuration { users, .. } = files.read(&clock).await.unwrap().unwrap();
            Some(String::from_iter(users.into_keys()))
        };
        set(&nodes[0], "a", true).await.unwrap();
        write(&nodes[0], "CREATE TABLE t (x)".to_owned()).await;
        assert_eq!(stored(&nodes[0]).await.unwrap(), "a");
        store.contents().failing = Some("configuration".to_owned());
        set(&nodes[0], "b", true).await.unwrap();
        assert_eq!(stored(&nodes[0]).await, None);
        drop(nodes.remove(leader(&nodes)));
        store.contents().failing = None;
        assert_eq!(stored(&nodes[0]).await.unwrap(), "ab");
        assert_eq!(files.list().await.unwrap().len(), 1);
        store
            .contents()
            .files
            .retain(|(path, _), _| path.is_empty());
        sleep(Duration::from_secs(3700)).await;
        assert_eq!(stored(&nodes[0]).await.unwrap(), "ab");
    });
}

test_in_both_modes!(
    a_change_takes_effect_once_and_on_all_nodes_before_it_returns,
    a_returning_node_never_offers_a_removed_user,
);
