//! Wrong arguments get an error that names them.

use crate::fixture::{Counter, Page, Simple, Site, Statement, assert_fails, builder, until};
use std::fs;

#[tokio::test]
async fn a_directory_and_a_cluster_keep_their_mode() {
    let (site, other) = (Site::new(1), Site::new(1));
    let host = site.start::<Page>(0).await;
    Page::add(&host, "a").await.unwrap();
    let stranger = Statement::start(other.node(0).join(&site.addresses))
        .await
        .unwrap();
    assert_fails(Statement::add(&stranger, "b").await, "hosted-page");
    assert_fails::<()>(Err(stranger.failed().await), "hosted-page");

    host.stop().await.unwrap();
    assert_fails(
        Statement::start(site.node(0)).await,
        "hosted-page mode, not hosted-statement",
    );
    assert_fails(
        Simple::start(site.node(0)).await,
        "hosted-page mode, not hosted-simple",
    );
    assert_eq!(Page::count(&site.start(0).await).await.unwrap(), 1);
}

#[tokio::test]
async fn a_member_of_another_cluster_is_rejected() {
    let (site, other) = (Site::new(1), Site::new(1));
    let (host, stranger) = (site.start(0).await, other.start(0).await);
    Simple::add(&host, "a").await.unwrap();
    Simple::add(&stranger, "b").await.unwrap();
    let line = format!("cluster {}", stranger.member().status().cluster);
    let identity = || fs::read_to_string(other.directory(0).join("identity")).unwrap();
    until("the cluster's ID is stored", async || {
        identity().contains(&line)
    })
    .await;
    stranger.stop().await.unwrap();
    let stranger = Simple::start(other.node(0).join(&site.addresses))
        .await
        .unwrap();
    assert_fails(Simple::count(&stranger).await, &line);
    assert_eq!(host.member().status().members.len(), 1);
}

#[tokio::test]
async fn only_a_node_with_the_secret_joins() {
    let (site, other) = (Site::new(1), Site::new(1));
    let (secret, wrong) = (site.directory(1), site.directory(2));
    fs::write(&secret, "0123456789abcdef".repeat(4)).unwrap();
    fs::write(&wrong, "fedcba9876543210".repeat(4)).unwrap();
    let host = Simple::start(site.node(0).secret_file(&secret))
        .await
        .unwrap();
    Simple::add(&host, "a").await.unwrap();
    let count_with = async |file| {
        let node = other.node(0).join(&site.addresses).secret_file(file);
        Simple::count(&Simple::start(node).await?).await
    };
    assert_fails(count_with(wrong).await, "invalid peer certificate");
    assert_eq!(count_with(secret).await.unwrap(), 1);
}

#[tokio::test]
async fn a_network_address_needs_a_secret_or_the_explicit_choice() {
    let site = Site::new(1);
    let node = || {
        site.node(0)
            .listen(site.addresses[0].replace("127.0.0.1", "0.0.0.0"))
    };
    assert_fails(Simple::start(node()).await, "allow_unauthenticated");
    assert!(!site.directory(0).exists());
    let secret = tempfile::NamedTempFile::new().unwrap();
    fs::write(&secret, "0123456789abcdef".repeat(4)).unwrap();
    for node in [
        node().secret_file(secret.path()),
        node().allow_unauthenticated(),
    ] {
        let host = Simple::start(node).await.unwrap();
        Simple::add(&host, "a").await.unwrap();
        host.stop().await.unwrap();
    }
}

#[tokio::test]
async fn an_unusable_address_creates_no_directory() {
    let site = Site::new(2);
    for address in ["0.0.0.0:7001", "[::]:7001", "127.0.0.1:0"] {
        assert_fails(
            Simple::start(builder(&site.directory(0), address)).await,
            "can't reach",
        );
    }
    for typo in [
        "127.0.0.1:171830",
        "127.0.0.1",
        "http://127.0.0.1:1",
        " 127.0.0.1:1",
    ] {
        assert_fails(
            Simple::start(site.node(0).join([typo])).await,
            "expected HOST:PORT",
        );
    }
    let alone = builder(&site.directory(0), &site.addresses[0]);
    assert_fails(Simple::start(alone).await, "list the nodes");
    let unlisted = site.node(0).cluster(&site.addresses[1..]);
    assert_fails(Simple::start(unlisted).await, "lack this node's address");
    assert!(!site.directory(0).exists());
}

#[tokio::test]
async fn an_invalid_write_has_no_effect() {
    let site = Site::new(1);
    let host = site.start::<Simple>(0).await;
    host.write_once("key", vec![0; 16 << 20]).await.unwrap();
    assert_fails(
        host.write(vec![0; (16 << 20) + 1]).await,
        "the limit is 16777216",
    );
    assert_fails(
        host.write_once("key", "other").await,
        "belongs to another request",
    );
    assert_fails(host.write_once("", "other").await, "key");
    assert_eq!(Simple::count(&host).await.unwrap(), 1);
}

#[tokio::test]
async fn a_node_can_run_in_a_spawned_task() {
    let site = Site::new(2);
    let alone = |node| site.node(node).cluster([&site.addresses[node]]);
    let (simple, page) = (alone(0), alone(1));
    let task = tokio::spawn(async move {
        let (simple, page) = (Simple::start(simple).await?, Page::start(page).await?);
        tokio::select! {
            error = simple.failed() => return Err(error),
            count = Simple::add(&simple, "a") => assert_eq!(count?, Simple::count(&simple).await?),
        }
        assert_eq!(Page::add(&page, "a").await?, Page::count(&page).await?);
        page.stop().await
    });
    task.await.unwrap().unwrap();
}
