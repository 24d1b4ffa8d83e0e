//! The delivered position across failures, shutdowns and leader changes.

use crate::feed::{Feed, LIMIT, cursor};
use crate::receiver::Receiver;
use serde_json::json;
use sqlrep_changes::{Cursor, Event, GapReason};
use std::time::Duration;

#[tokio::test]
async fn a_stalled_request_delays_neither_the_cursor_nor_the_lag_nor_a_shutdown() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    (1..=2).for_each(|index| feed.commit_row(index));
    let delivery = feed.deliver(&receiver.url, json!({"max_batch_size": 1}));
    receiver.accept().await;
    let _stalled = receiver.next().await;
    assert_eq!(feed.until_recorded(1).await.delivered_index, 1);
    feed.change(|state| state.now += 7000);
    feed.until(|state| state.status.lag == Duration::from_secs(7))
        .await;
    delivery.stop().await;
    assert_eq!(feed.recorded(), Some(cursor(1)));
}

#[tokio::test(start_paused = true)]
async fn a_graceful_restart_sends_nothing_twice() {
    // The paused clock stands still while a blocking task runs, so the request is never too old.
    let (unfreeze, frozen) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || frozen.recv_timeout(LIMIT));
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    (1..=2).for_each(|index| feed.commit_row(index));
    let keys = json!({"max_batch_size": 1, "high_watermark_interval": "1h"});
    let delivery = feed.deliver(&receiver.url, keys.clone());
    let in_flight = receiver.next().await;
    tokio::join!(delivery.stop(), async { in_flight.respond("200 OK") });
    assert_eq!(feed.recorded(), Some(cursor(1)));
    let _delivery = feed.deliver(&receiver.url, keys);
    assert_eq!(receiver.accept().await, "2:INSERT");
    drop(unfreeze);
}

#[tokio::test]
async fn leadership_resumes_at_the_recorded_cursor() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    (1..=3).for_each(|index| feed.commit_row(index));
    feed.change(|state| state.is_follower = true);
    let delivery = feed.deliver(&receiver.url, json!({"transmit_min_backoff": "1h"}));
    delivery.report_leader_failure(Some("no webhook".to_owned()));
    assert_eq!(feed.failure().await, "no webhook");
    for _ in 0..2 {
        feed.change(|state| (state.is_follower, state.recorded) = (false, Some(cursor(2))));
        assert_eq!(receiver.reject().await, "3:INSERT");
        feed.change(|state| (state.is_follower, state.now) = (true, 9000));
        let status = feed.until(|state| !state.status.is_leader).await;
        assert_eq!(status.lag, Duration::ZERO);
    }
}

#[tokio::test]
async fn bodies_that_are_given_up_become_one_gap() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    (1..=3).for_each(|index| feed.commit_row(index));
    let keys = json!({"max_batch_size": 1, "transmit_max_retries": 2});
    let _delivery = feed.deliver(&receiver.url, keys);
    for expected in ["1:INSERT", "1:GAP(undelivered) 2:INSERT"] {
        assert_eq!(receiver.reject().await, expected);
        assert_eq!(receiver.reject().await, expected);
    }
    assert_eq!(receiver.accept().await, "2:GAP(undelivered) 3:INSERT");
    let status = feed.until_recorded(3).await;
    assert_eq!((status.bodies_dropped, status.retries), (2, 2));
}

#[tokio::test]
async fn the_cursor_does_not_pass_a_gap_that_is_undelivered() {
    let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
    feed.commit_row(1);
    let delivery = feed.deliver(&receiver.url, json!({"transmit_max_retries": 1}));
    assert_eq!(receiver.reject().await, "1:INSERT");
    assert_eq!(receiver.reject().await, "1:GAP(undelivered)");
    let last = receiver.next().await;
    assert_eq!(last.summary(), "1:GAP(undelivered)");
    tokio::join!(delivery.stop(), async { drop(last) });
    assert_eq!(feed.until_recorded(0).await.bodies_dropped, 1);
    let _delivery = feed.deliver(&receiver.url, json!({}));
    assert_eq!(receiver.accept().await, "1:INSERT");
}

#[tokio::test]
async fn a_new_history_is_announced_after_the_old_cursor_and_is_never_given_up() {
    for (newest, announced) in [(3, 501), (900, 900)] {
        let (feed, mut receiver) = (Feed::new(), Receiver::start().await);
        let abandoned = Cursor {
            cluster: Some(1),
            ..cursor(500)
        };
        feed.change(|state| state.recorded = Some(abandoned));
        feed.commit(2, [Event::Gap(GapReason::OtherHistory)]);
        feed.commit_row(newest);
        let _delivery = feed.deliver(&receiver.url, json!({"transmit_max_retries": 1}));
        let restart = format!("{announced}:GAP(other_history) {newest}");
        assert_eq!(receiver.reject().await, format!("{restart}:INSERT"));
        let expected = format!("{restart}:GAP(undelivered)");
        assert_eq!(receiver.accept().await, expected);
        feed.until_recorded(newest).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_feed_that_stays_off_is_reported_until_it_is_on() {
    let (feed, receiver) = (Feed::new(), Receiver::start().await);
    feed.change(|state| state.is_off = true);
    let _delivery = feed.deliver(&receiver.url, json!({}));
    assert!(feed.failure().await.contains("the change feed is off"));
    feed.change(|state| state.is_off = false);
    feed.until(|state| state.status.failure.is_none()).await;
}
