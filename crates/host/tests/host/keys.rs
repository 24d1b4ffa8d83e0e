//! Writes with idempotency keys continue after their table was full.

use crate::fixture::{Counter, Page, Site, WAIT, test_with, until};
use sqlrep_core::{KeyLimits, Settings, WriteError};
use sqlrep_host::{Builder, Host, HostError, Retry};

test_with!(
    simple: crate::fixture::Simple, page: crate::fixture::Page, statement: crate::fixture::Statement
    => [a_full_table_drains_in_a_new_cluster, the_expiry_can_be_turned_on_later]
);

/// Starts a node that has room for about 20 keys, and may expire each of them at once.
async fn start<C: Counter>(builder: Builder) -> Host<C> {
    let mut tuning = Settings::wide();
    tuning.key_age_ms = 0;
    let limits = KeyLimits {
        table_bytes: 400,
        ..KeyLimits::default()
    };
    let builder = builder.tuning(tuning).key_limits(limits);
    C::start(builder).await.unwrap()
}

/// Writes under the key `number`. Returns `false` if the table is full.
async fn try_add<C: Counter>(host: &Host<C>, number: i64) -> bool {
    match C::add(host, &number.to_string()).await {
        Ok(count) => {
            assert_eq!(count, number);
            true
        }
        Err(error @ HostError::Write(WriteError::KeyTableFull)) => {
            assert!(error.to_string().contains("key_expiry_by_age"), "{error}");
            assert_eq!(error.retry(), Retry::Safe);
            false
        }
        Err(error) => panic!("{error}"),
    }
}

async fn add<C: Counter>(host: &Host<C>, number: i64) {
    until("the table has room", async || try_add(host, number).await).await;
}

async fn a_full_table_drains_in_a_new_cluster<C: Counter>() {
    let site = Site::new(1);
    let host = start::<C>(site.node(0)).await;
    for number in 1..=40 {
        add(&host, number).await;
    }
    assert_eq!(C::count(&host).await.unwrap(), 40);
}

async fn the_expiry_can_be_turned_on_later<C: Counter>() {
    let site = Site::new(1);
    let first = start::<C>(site.node(0)).await;
    first.set_key_expiry_by_age(false).await.unwrap();
    let other = Site::new(1);
    let second = start::<C>(other.node(0).join(&site.addresses)).await;
    let mut number = 1;
    while try_add(&second, number).await {
        number += 1;
        assert!(number < 40, "the table doesn't fill up");
    }
    second.set_key_expiry_by_age(true).await.unwrap();
    add(&second, number).await;
    assert_eq!(C::count(&first).await.unwrap(), number);
}

#[tokio::test]
async fn a_change_of_the_sql_settings_keeps_the_expiry() {
    let site = Site::new(1);
    let host = start::<Page>(site.node(0)).await;
    let changed = host.change_settings(|settings| settings.foreign_keys = true);
    changed.await.unwrap();
    for number in 1..=30 {
        add(&host, number).await;
    }
}

#[tokio::test]
async fn a_cluster_without_the_setting_turns_the_expiry_on() {
    let site = Site::new(1);
    let host = start::<crate::fixture::Simple>(site.node(0)).await;
    add(&host, 1).await;
    let member = host.member();
    let without = member.change_settings(member.status().settings, "{}".into(), WAIT);
    without.await.unwrap();
    host.stop().await.unwrap();

    let host = start::<crate::fixture::Simple>(site.node(0)).await;
    for number in 2..=40 {
        add(&host, number).await;
    }
}

#[tokio::test]
async fn a_new_cluster_allows_transactions_as_large_as_a_nodes() {
    let site = Site::new(1);
    let host = start::<Page>(site.node(0)).await;
    let mut pages = 0;
    let read = host.change_settings(|settings| pages = settings.transaction_pages_max);
    read.await.unwrap();
    assert_eq!(u64::from(pages) * 4096, 2 << 30);
}
