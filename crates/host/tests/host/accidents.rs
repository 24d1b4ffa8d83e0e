//! Kills, lost files and retries, with each kind of state machine.

use crate::fixture::{Counter, Simple, Site, WAIT, assert_fails, builder, lead, test_with, until};
use std::process::{Command, Stdio};
use std::{env, fs, io, thread};
use tokio::time::timeout;

test_with!(
    page: crate::fixture::Page, statement: crate::fixture::Statement, simple: crate::fixture::Simple
    => [
        a_process_keeps_its_directory_until_it_is_killed_and_loses_nothing,
        an_emptied_node_rejoins_and_knows_the_keys_from_its_snapshot,
        a_member_without_its_log_or_identity_does_not_start
    ]
);

/// Makes a test run as the first node. It has a line for the directory and for each address.
const CHILD: &str = "SQLREP_TEST_HOST";

/// Writes as the leader until this process is killed, or its parent ends.
async fn run_child<C: Counter>(lines: &str) {
    let lines = Vec::from_iter(lines.lines());
    let node = builder(lines[0].as_ref(), lines[1]).cluster(&lines[1..]);
    let host = C::start(node).await.unwrap();
    let parent = tokio::task::spawn_blocking(|| io::stdin().lines().count());
    lead(&host).await;
    for number in (1..).take_while(|_| !parent.is_finished()) {
        assert_eq!(C::add(&host, &number.to_string()).await.unwrap(), number);
    }
}

async fn a_process_keeps_its_directory_until_it_is_killed_and_loses_nothing<C: Counter>() {
    if let Ok(lines) = env::var(CHILD) {
        return run_child::<C>(&lines).await;
    }
    let site = Site::new(3);
    let lines = format!(
        "{}\n{}",
        site.directory(0).display(),
        site.addresses.join("\n")
    );
    let mut child = Command::new(env::current_exe().unwrap())
        .args(["--exact", "--nocapture", thread::current().name().unwrap()])
        .env(CHILD, lines)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let (b, c) = (site.start::<C>(1).await, site.start::<C>(2).await);
    until("the child writes", async || {
        C::count(&b).await.is_ok_and(|count| count >= 20)
    })
    .await;
    assert_fails(
        C::start(site.node(0)).await,
        "another process uses the data directory",
    );

    let before = C::count(&b).await.unwrap();
    child.kill().unwrap();
    assert_eq!(child.wait().unwrap().code(), None);
    assert!(C::count(&c).await.unwrap() >= before);
    let count = C::add(&c, "after the kill").await.unwrap();
    let a = site.start::<C>(0).await;
    assert_eq!(C::count(&a).await.unwrap(), count);

    drop((a, b, c));
    for host in &site.start_three::<C>().await {
        assert_eq!(C::add(host, "7").await.unwrap(), 7);
        assert_eq!(C::count(host).await.unwrap(), count);
    }
}

async fn an_emptied_node_rejoins_and_knows_the_keys_from_its_snapshot<C: Counter>() {
    let site = Site::new(3);
    let [a, b, c] = site.start_three::<C>().await;
    assert_eq!(C::add(&c, "retried").await.unwrap(), 1);
    let mut count = C::count(&c).await.unwrap();
    let old = c.member().status();
    for host in [&a, &b] {
        // In statement mode, a new leader's first write lets checkpoints advance.
        lead(host).await;
        count = C::add(host, &count.to_string()).await.unwrap();
    }
    for host in [&a, &b] {
        until("the log has lost the first write", async || {
            host.member().checkpoint(true).await.unwrap();
            host.member().status().purged >= old.applied
        })
        .await;
    }
    drop(c);
    fs::remove_dir_all(site.directory(2)).unwrap();

    let c = site.start::<C>(2).await;
    assert_eq!(C::count(&c).await.unwrap(), count);
    lead(&c).await;
    let new = c.member().status();
    assert_eq!((new.cluster, new.members.len()), (old.cluster, 3));
    assert!(!new.members.contains_key(&old.node));
    for host in [&c, &a, &b] {
        assert_eq!(C::add(host, "retried").await.unwrap(), 1);
        assert_eq!(C::count(host).await.unwrap(), count);
    }
}

async fn a_member_without_its_log_or_identity_does_not_start<C: Counter>() {
    let site = Site::new(1);
    let host = site.start::<C>(0).await;
    C::add(&host, "a").await.unwrap();
    host.stop().await.unwrap();
    fs::remove_dir_all(site.directory(0).join("log")).unwrap();
    assert_fails(C::start(site.node(0)).await, "this node's vote are lost");
    fs::remove_file(site.directory(0).join("identity")).unwrap();
    assert_fails(C::start(site.node(0)).await, "the file is missing");
}

#[tokio::test]
async fn a_removed_node_fails_and_can_return_with_an_empty_directory() {
    let site = Site::new(3);
    let [a, _b, c] = site.start_three::<Simple>().await;
    Simple::add(&c, "a").await.unwrap();
    assert_fails(a.remove("127.0.0.1:1").await, "no member has the address");
    a.remove(&site.addresses[2]).await.unwrap();
    assert_fails::<()>(Err(timeout(WAIT, c.failed()).await.unwrap()), "was removed");
    assert_fails(Simple::add(&c, "b").await, "was removed");
    drop(c);
    fs::remove_dir_all(site.directory(2)).unwrap();
    assert_eq!(Simple::count(&site.start(2).await).await.unwrap(), 1);
}

#[tokio::test]
async fn a_sole_founder_that_formed_a_second_cluster_fails() {
    let (site, others) = (Site::new(1), Site::new(2));
    let join = async |node| {
        Simple::start(others.node(node).join(&site.addresses))
            .await
            .unwrap()
    };
    let hosts = [site.start(0).await, join(0).await, join(1).await];
    for host in hosts.iter().chain(&hosts) {
        Simple::count(host).await.unwrap();
    }
    for host in &hosts {
        let applied = host.member().status().applied;
        until("the log is durable", async || {
            host.member().status().log_durable >= applied
        })
        .await;
    }
    drop(hosts);
    fs::remove_dir_all(site.directory(0)).unwrap();
    let alone = site.start(0).await;
    Simple::add(&alone, "a").await.unwrap();

    let _others = (join(0).await, join(1).await);
    assert_fails::<()>(
        Err(timeout(WAIT, alone.failed()).await.unwrap()),
        "another cluster",
    );
    assert_fails(Simple::add(&alone, "b").await, "another cluster");
    drop(alone);
    assert_fails(Simple::start(site.node(0)).await, "prevents a start");
}

#[tokio::test]
async fn a_cluster_without_the_secret_does_not_stop_a_sole_founder() {
    let site = Site::new(3);
    let [a, b, _c] = site.start_three::<Simple>().await;
    Simple::add(&a, "a").await.unwrap();
    lead(&b).await;
    drop(a);

    let (directory, secret) = (site.directory(3), site.directory(4));
    fs::write(&secret, "0123456789abcdef".repeat(4)).unwrap();
    let node = builder(&directory, &site.addresses[0]).cluster(&site.addresses[..1]);
    // The other leader calls this address all the time, also while the node waits to be called.
    let alone = Simple::start(node.secret_file(secret)).await.unwrap();
    for count in 1..=20 {
        let key = count.to_string();
        assert_eq!(Simple::add(&alone, &key).await.unwrap(), count);
        Simple::add(&b, &key).await.unwrap();
    }
}
