//! Creating, finding, renaming, forking and deleting databases.

use super::{
    assert_equal, at_level, catalog, enable, fill, insert, open, start, sum, sum_at, try_write,
};
use crate::simulated::mode::test_in_both_modes;
use crate::simulated::sessions::{leader, request_of};
use crate::simulated::world::{World, simulated};
use sqlrep_core::{CatalogError, IdempotencyKey, ReadError, ReadLevel, Retry};
use sqlrep_node::Node;
use sqlrep_service::WriteOptions;
use sqlrep_service::catalog::DatabaseError;
use sqlrep_sql::Rules;
use std::time::Duration;

async fn names(node: &Node) -> Vec<String> {
    let all = catalog(node).list().await.unwrap().into_iter();
    all.map(|it| it.name + it.deleted_ms.map_or("", |_| " (deleted)"))
        .collect()
}

fn databases_are_separate_on_every_node_and_an_unknown_name_is_an_error() {
    simulated(async || {
        let mut world = World::new(1);
        let all = ["default", "a", "A", "..ä b:c"];
        let nodes = start(&mut world, &all).await;
        for (x, name) in (1..).zip(all) {
            for node in &nodes {
                insert(node, name, x).await;
            }
        }
        for (x, name) in (1..).zip(all) {
            assert_eq!(sum(&nodes, name).await, 3 * x);
            for node in &nodes {
                assert_eq!(
                    sum_at(&open(node, name).await, ReadLevel::Weak).await,
                    3 * x
                );
            }
        }
        let catalog = catalog(&nodes[1]);
        assert_eq!(catalog.open("b").await.err(), Some(DatabaseError::NotFound));
        for name in ["a", "default"] {
            assert_eq!(catalog.create(name).await, Err(CatalogError::Exists.into()));
        }
        for name in ["", "v2", "..", "a\nb", &"x".repeat(256)] {
            let error = catalog.create(name).await.unwrap_err();
            assert!(matches!(error, DatabaseError::InvalidName(_)), "{error}");
        }
        assert_eq!(catalog.delete("default").await, Err(DatabaseError::Default));
        assert_eq!(names(&nodes[2]).await, ["default", "..ä b:c", "A", "a"]);
        assert_equal(&nodes).await;
    });
}

fn named_databases_need_the_switch_which_stays_on() {
    simulated(async || {
        let mut world = World::new(2);
        let nodes = world.ready().await;
        assert_eq!(
            catalog(&nodes[1]).create("a").await,
            Err(DatabaseError::Disabled)
        );
        let set = async |value: &str| {
            let values = [("databases".to_owned(), value.to_owned())].into();
            let changed = nodes[0]
                .admin()
                .change_settings(values, Duration::from_secs(9))
                .await;
            changed.unwrap_err().to_string()
        };
        enable(&nodes[0]).await.unwrap();
        catalog(&nodes[1]).create("a").await.unwrap();
        assert!(set("false").await.contains("can't be turned off"));

        let mut world = World::new(3);
        world.rules_max = Rules::V7;
        let error = enable(&world.ready().await[0]).await.unwrap_err();
        assert!(error.to_string().contains("earlier release"), "{error}");
    });
}

fn a_key_belongs_to_one_database() {
    simulated(async || {
        let mut world = World::new(4);
        let nodes = start(&mut world, &["default", "a", "b"]).await;
        for (attempt, node) in nodes.iter().enumerate() {
            for name in ["default", "a", "b"] {
                let (wait_max, key) = (None, Some(IdempotencyKey::new("k").unwrap()));
                let (database, insert) = (open(node, name).await, "INSERT INTO t (x) VALUES (1)");
                let response = database.execute(
                    request_of(&[insert]),
                    WriteOptions {
                        wait_max,
                        key,
                        ..WriteOptions::default()
                    },
                );
                assert_eq!(response.await.unwrap().replayed, attempt > 0);
                assert_eq!(sum(&nodes, name).await, 1);
            }
        }
        let all = nodes[0]
            .admin()
            .monitor()
            .unwrap()
            .statistics(None, false)
            .await;
        let inserts = all.items.iter().filter(|it| it.0.starts_with("INSERT"));
        let mut calls = Vec::from_iter(inserts.map(|it| (it.1.database.as_deref(), it.1.calls)));
        calls.sort_unstable();
        assert_eq!(calls, [(None, 1), (Some("a"), 1), (Some("b"), 1)]);
    });
}

fn an_outdated_node_never_reaches_the_database_that_had_the_name() {
    simulated(async || {
        let mut world = World::new(5);
        let nodes = start(&mut world, &["a", "new"]).await;
        let (current, outdated) = (&nodes[leader(&nodes)], &nodes[(leader(&nodes) + 1) % 3]);
        insert(current, "new", 100).await;
        let used = open(outdated, "a").await;
        assert_eq!(sum_at(&used, ReadLevel::Linearizable).await, 0);
        world.network.cut_one_way(current.id(), outdated.id());
        catalog(current).rename("a", "old").await.unwrap();
        catalog(current).rename("new", "a").await.unwrap();
        let (writer, reader) = (open(outdated, "a").await, open(outdated, "a").await);
        let local = open(outdated, "a").await;
        world.network.heal();
        let insert = "INSERT INTO t (x) VALUES (1)";
        let (seen_locally, rejected, followed, seen) = tokio::join!(
            biased;
            sum_at(&local, ReadLevel::Linearizable),
            try_write(&used, insert),
            try_write(&writer, insert),
            sum_at(&reader, ReadLevel::Weak)
        );
        assert_eq!(rejected.unwrap_err().retry(), Retry::Useless);
        followed.unwrap();
        assert!(seen >= 100 && seen_locally >= 100, "{seen}, {seen_locally}");
        let read = used
            .query(request_of(&["SELECT 1"]), at_level(ReadLevel::None))
            .await;
        assert_eq!(read.unwrap_err(), ReadError::Unbound);
        assert_eq!((sum(&nodes, "a").await, sum(&nodes, "old").await), (101, 0));
    });
}

fn a_deleted_database_can_be_brought_back_until_it_is_purged() {
    simulated(async || {
        let mut world = World::new(6);
        let nodes = start(&mut world, &["a", "b"]).await;
        insert(&nodes[0], "a", 7).await;
        let catalog = catalog(&nodes[1]);
        let first = catalog.delete("a").await.unwrap();
        assert_ne!(catalog.fork("b", "a").await.unwrap(), first);
        assert_eq!(sum(&nodes, "a").await, 0);
        assert_eq!(
            catalog.undelete(first, "a").await,
            Err(CatalogError::Exists.into())
        );
        catalog.undelete(first, "back").await.unwrap();
        assert_eq!(sum(&nodes, "back").await, 7);
        assert_eq!(catalog.purge(first).await, Err(DatabaseError::NotFound));
        catalog.delete("back").await.unwrap();
        assert_eq!(
            names(&nodes[0]).await,
            ["default", "a", "b", "back (deleted)"]
        );
        let files = || {
            world
                .disks
                .iter()
                .map(|disk| sqlrep_disk::Disk::list(disk, "db/tenants").unwrap().len())
        };
        for expected in [6, 4] {
            for node in &nodes {
                node.admin().checkpoint().await.unwrap();
            }
            crate::wait_until("only the needed files exist", || {
                files().all(|it| it == expected)
            })
            .await;
            catalog.purge(first).await.ok();
        }
        assert_eq!(
            catalog.undelete(first, "back").await,
            Err(DatabaseError::NotFound)
        );
    });
}

fn small_and_large_forks_are_independent_copies() {
    simulated(async || {
        let mut world = World::new(7);
        let nodes = start(&mut world, &["default", "small", "large"]).await;
        for (name, rows) in [("default", 1), ("small", 10), ("large", 50)] {
            fill(&nodes[0], name, rows).await;
            let (copy, rows) = (format!("{name} copy"), i64::from(rows));
            catalog(&nodes[1]).fork(name, &copy).await.unwrap();
            insert(&nodes[2], name, 1000).await;
            insert(&nodes[2], &copy, 2000).await;
            assert_eq!(sum(&nodes, name).await, rows + 1000);
            assert_eq!(sum(&nodes, &copy).await, rows + 2000);
        }
        let taken = catalog(&nodes[1]).fork("large", "small").await;
        assert_eq!(taken, Err(CatalogError::Exists.into()));
        assert_eq!(names(&nodes[0]).await.len(), 6);
        assert_equal(&nodes).await;
    });
}

test_in_both_modes!(
    databases_are_separate_on_every_node_and_an_unknown_name_is_an_error,
    named_databases_need_the_switch_which_stays_on,
    a_key_belongs_to_one_database,
    an_outdated_node_never_reaches_the_database_that_had_the_name,
    a_deleted_database_can_be_brought_back_until_it_is_purged,
    small_and_large_forks_are_independent_copies,
);
