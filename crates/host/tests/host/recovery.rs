//! A lost majority, with each kind of state machine.

use crate::fixture::{Counter, Simple, Site, WAIT, assert_fails, builder, test_with, until};
use std::fs;
use std::time::Duration;
use tokio::time::timeout;

test_with!(
    page: crate::fixture::Page, statement: crate::fixture::Statement, simple: crate::fixture::Simple
    => [a_survivor_forms_a_new_cluster_that_only_empty_nodes_can_join]
);

async fn a_survivor_forms_a_new_cluster_that_only_empty_nodes_can_join<C: Counter>() {
    let site = Site::new(3);
    let [a, b, c] = site.start_three::<C>().await;
    assert_eq!(C::add(&b, "first").await.unwrap(), 1);
    assert_eq!(C::count(&a).await.unwrap(), 1);
    let former = a.member().status().cluster;
    let applied = a.member().status().applied;
    until("the survivor has synced the write", async || {
        a.member().status().log_durable >= applied
    })
    .await;
    assert_fails(site.node(0).recover().await, "another process uses");
    drop(a);

    // The former cluster is still running, and has a longer log.
    assert_eq!(C::add(&b, "lost").await.unwrap(), 2);
    assert_eq!(C::add(&b, "lost too").await.unwrap(), 3);
    site.node(0).recover().await.unwrap();
    let early = site.start::<C>(0).await;
    assert_fails(C::add(&early, "split").await, "another cluster");
    assert_eq!(C::add(&b, "lost later").await.unwrap(), 4);
    drop((early, b, c));
    for _restart in 0..2 {
        let a = site.start::<C>(0).await;
        assert_eq!(C::add(&a, "second").await.unwrap(), 2);
        assert_eq!(C::add(&a, "first").await.unwrap(), 1);
        assert_ne!(a.member().status().cluster, former);
    }

    let a = site.start::<C>(0).await;
    assert_eq!(C::count(&a).await.unwrap(), 2);
    let outdated = site.start::<C>(1).await;
    assert_fails(C::add(&outdated, "old").await, "a recovery has replaced");
    let served = outdated.member().catch_up(Duration::from_secs(2)).await;
    assert!(served.is_err() && a.member().status().members.len() == 1);
    assert_eq!(C::add(&a, "second").await.unwrap(), 2);
    drop((a, outdated));
    for node in [1, 2] {
        fs::remove_dir_all(site.directory(node)).unwrap();
    }
    let [a, b, c] = site.start_three::<C>().await;
    for host in [&b, &c] {
        assert_eq!(C::count(host).await.unwrap(), 2);
    }
    until("there are three voters", async || {
        let members = a.member().status().members;
        members.values().filter(|member| member.voter).count() == 3
    })
    .await;
    a.stop().await.unwrap();
    assert_eq!(C::add(&c, "third").await.unwrap(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn running_former_members_stop_and_start_only_after_a_recovery_of_their_own() {
    let site = Site::new(3);
    let [a, b, c] = site.start_three::<Simple>().await;
    for host in [&a, &b, &c] {
        assert_eq!(Simple::add(host, "first").await.unwrap(), 1);
    }
    a.stop().await.unwrap();
    assert_eq!(Simple::add(&b, "former").await.unwrap(), 2);

    // The survivor doesn't look for the others, which would keep it from starting.
    let alone = |node: usize| {
        let address = &site.addresses[node];
        builder(&site.directory(node), address).cluster([address])
    };
    alone(0).recover().await.unwrap();
    let a = Simple::start(alone(0)).await.unwrap();
    for former in [b, c] {
        let error = timeout(WAIT, former.failed()).await.unwrap();
        assert_fails::<()>(Err(error), "a recovery has replaced");
        assert_fails(Simple::add(&former, "split").await, "data is intact");
        former.stop().await.unwrap();
    }
    assert_eq!(Simple::count(&a).await.unwrap(), 1);
    drop(a);

    assert_fails(Simple::start(site.node(1)).await, "delete the file");
    alone(1).recover().await.unwrap();
    assert_eq!(Simple::count(&site.start(1).await).await.unwrap(), 2);
}

#[tokio::test]
async fn only_a_member_with_its_log_can_be_recovered() {
    let site = Site::new(3);
    assert!(site.node(0).recover().await.is_err());
    assert!(!site.directory(0).exists());
    drop(site.start::<Simple>(0).await);
    assert_fails(site.node(0).recover().await, "before it had joined");

    let alone = Site::new(1);
    let host = alone.start::<Simple>(0).await;
    Simple::add(&host, "a").await.unwrap();
    host.stop().await.unwrap();
    fs::remove_dir_all(alone.directory(0).join("log")).unwrap();
    fs::create_dir(alone.directory(0).join("log")).unwrap();
    assert_fails(alone.node(0).recover().await, "its log is lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_served_a_call_has_stored_its_cluster() {
    let site = Site::new(3);
    let a = site.start::<Simple>(0).await;
    // The identity file can't be replaced while a directory has the name of its temporary file.
    let obstacle = site.directory(0).join("identity.new");
    fs::create_dir(&obstacle).unwrap();
    let b = site.start::<Simple>(1).await;
    let _c = site.start::<Simple>(2).await;
    let clear_after_a_write = async {
        Simple::add(&b, "first").await.unwrap();
        fs::remove_dir(&obstacle).unwrap();
    };
    let read_identity_after_a_call = async {
        Simple::count(&a).await.unwrap();
        fs::read_to_string(site.directory(0).join("identity")).unwrap()
    };
    let ((), identity) = tokio::join!(clear_after_a_write, read_identity_after_a_call);
    let cluster = b.member().status().cluster;
    assert!(
        identity.contains(&format!("cluster {cluster}")),
        "{identity}"
    );
}
