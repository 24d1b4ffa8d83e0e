//! Tests of frame delivery, back-pressure and the shutdown of links.

use crate::{
    connect_error, identity, link, node, peer, start, start_as, wait_for_stats, with_timeout,
};
use bytes::Bytes;
use sqlrep_core::{ClusterId, FrameReceiver, Lane, Link, Retry, Transport, TransportError};
use sqlrep_transport_tcp::Options;
use std::collections::BTreeMap;
use std::time::Duration;

async fn next(receiver: &mut Box<dyn FrameReceiver>) -> Result<Option<Bytes>, TransportError> {
    with_timeout(receiver.receive()).await
}

/// Echoes every frame.
async fn echo(mut link: Link) {
    while let Ok(Some(frame)) = link.receiver.receive().await {
        link.sender.send(frame).await.unwrap();
    }
}

#[tokio::test]
async fn each_lane_carries_frames_up_to_its_limit_in_order() {
    let (a, b) = (start(1).await, start(2).await);
    for lane in Lane::ALL {
        let mut near = with_timeout(a.connect(Some(node(2)), &peer(&b), lane)).await;
        let (from, on, far) = with_timeout(b.accept()).await.unwrap();
        assert_eq!((from, on), (node(1), lane));
        let echoing = tokio::spawn(echo(far));
        let Link { sender, receiver } = near.as_mut().unwrap();
        let sizes = [0, 1, 5, 16 << 10, 100_000, lane.frame_bytes_max(), 3];
        for (size, byte) in sizes.into_iter().zip(1u8..) {
            let size = size.min(lane.frame_bytes_max());
            let frame = Bytes::from(vec![byte; size]);
            let sent = sender.send(frame.clone());
            let (sent, received) = tokio::join!(with_timeout(sent), next(receiver));
            sent.unwrap();
            assert!(received.unwrap().unwrap() == frame, "{lane:?} {size}");
        }
        drop(near);
        with_timeout(echoing).await.unwrap();
    }
}

#[tokio::test]
async fn origin_is_reported_once_and_only_for_an_accepted_link() {
    let (a, b) = (start(1).await, start(2).await);
    connect_error(&a, Some(3), &peer(&b), Lane::Client).await;
    wait_for_stats(&b, |stats| stats.rejected == 1).await;
    assert_eq!(b.take_origin(node(1)), None);
    link(&a, &b, Lane::Client).await;
    assert_eq!(b.take_origin(node(1)), Some(a.local_addr().ip()));
    assert_eq!(b.take_origin(node(1)), None);
}

#[tokio::test]
async fn burst_of_small_frames_is_delivered_and_counted() {
    let (a, b) = (start(1).await, start(2).await);
    let (mut near, mut far) = link(&a, &b, Lane::Append).await;
    for number in 0..1000u32 {
        let frame = Bytes::copy_from_slice(&number.to_le_bytes());
        with_timeout(near.sender.send(frame)).await.unwrap();
    }
    drop(near);
    for number in 0..1000u32 {
        let frame = next(&mut far.receiver).await.unwrap().unwrap();
        assert_eq!(frame[..], number.to_le_bytes());
    }
    assert!(next(&mut far.receiver).await.unwrap().is_none());
    drop(far);
    assert_eq!(a.stats().bytes_out, 8000);
    assert_eq!(b.stats().bytes_in, 8000);
    wait_for_stats(&a, |stats| stats.links == 0).await;
    wait_for_stats(&b, |stats| stats.links == 0).await;
}

#[tokio::test]
async fn a_sender_waits_for_a_slow_receiver() {
    let (a, b) = (start(1).await, start(2).await);
    let (mut near, mut far) = link(&a, &b, Lane::Snapshot).await;
    let frame = Bytes::from(vec![7; 4 << 20]);
    let frames = 32;
    let sending = async {
        for _ in 0..frames {
            near.sender.send(frame.clone()).await.unwrap();
        }
    };
    let mut sending = Box::pin(sending);
    let early = tokio::time::timeout(Duration::from_millis(500), &mut sending).await;
    assert!(early.is_err(), "128 MiB must not fit in the socket buffers");
    let receiving = async {
        for _ in 0..frames {
            assert!(far.receiver.receive().await.unwrap().unwrap() == frame);
        }
    };
    with_timeout(async { tokio::join!(sending, receiving) }).await;
}

#[tokio::test]
async fn link_fails_if_the_peer_stops_reading() {
    let options = Options {
        write_stall_max: Duration::from_millis(200),
        ..Options::default()
    };
    let a = start_as(identity(1), options).await;
    let b = start(2).await;
    b.set_cluster(ClusterId(0), BTreeMap::new());
    let (mut near, _far) = link(&a, &b, Lane::Append).await;
    let error = with_timeout(async {
        loop {
            let sent = near.sender.send(Bytes::from(vec![0; 4 << 20])).await;
            if let Err(error) = sent {
                return error;
            }
        }
    });
    let error = error.await;
    assert_eq!(error.retry(), Retry::Safe, "{error}");
    let ended = next(&mut near.receiver).await;
    assert!(
        ended.is_err(),
        "a failure in one direction must end the link"
    );
}

#[tokio::test]
async fn oversized_frame_is_not_sent_and_ends_the_link() {
    let (a, b) = (start(1).await, start(2).await);
    let (mut near, mut far) = link(&a, &b, Lane::Control).await;
    let large = Bytes::from(vec![0; Lane::Control.frame_bytes_max() + 1]);
    let error = with_timeout(near.sender.send(large)).await.unwrap_err();
    let expected = "sent a frame of 65537 bytes, above the limit of 65536";
    assert!(error.to_string().ends_with(expected), "{error}");
    assert!(with_timeout(near.sender.send(Bytes::new())).await.is_err());
    assert!(next(&mut near.receiver).await.is_err());
    drop(near);
    assert!(next(&mut far.receiver).await.unwrap().is_none());
}

#[tokio::test]
async fn a_dropped_sender_ends_its_direction_only() {
    let (a, b) = (start(1).await, start(2).await);
    let (near, mut far) = link(&a, &b, Lane::Append).await;
    let Link {
        sender,
        mut receiver,
    } = near;
    drop(sender);
    assert!(next(&mut far.receiver).await.unwrap().is_none());
    let last = Bytes::from_static(b"the last answer");
    with_timeout(far.sender.send(last.clone())).await.unwrap();
    assert_eq!(next(&mut receiver).await.unwrap().unwrap(), last);
    drop(far);
    assert!(next(&mut receiver).await.unwrap().is_none());
}

#[tokio::test]
async fn last_frame_of_a_closed_peer_is_received_after_a_send_fails() {
    let (a, b) = (start(1).await, start(2).await);
    let (mut near, mut far) = link(&a, &b, Lane::Snapshot).await;
    let chunk = Bytes::from(vec![0; 100_000]);
    with_timeout(near.sender.send(chunk.clone())).await.unwrap();
    let last = Bytes::from_static(b"the disk is full");
    with_timeout(far.sender.send(last.clone())).await.unwrap();
    drop(far);
    with_timeout(async { while near.sender.send(chunk.clone()).await.is_ok() {} }).await;
    assert_eq!(next(&mut near.receiver).await.unwrap().unwrap(), last);
    assert!(!matches!(next(&mut near.receiver).await, Ok(Some(_))));
}

#[tokio::test]
async fn unaccepted_links_are_closed_with_the_transport() {
    let (a, b) = (start(1).await, start(2).await);
    let mut near = with_timeout(a.connect(None, &peer(&b), Lane::Append))
        .await
        .unwrap();
    wait_for_stats(&b, |stats| stats.links == 1).await;
    b.close();
    assert!(with_timeout(b.accept()).await.is_none());
    assert!(!matches!(next(&mut near.receiver).await, Ok(Some(_))));
}

#[tokio::test]
async fn cancelled_send_is_not_mistaken_for_a_clean_close() {
    let (a, b) = (start(1).await, start(2).await);
    let (mut near, mut far) = link(&a, &b, Lane::Append).await;
    let large = Bytes::from(vec![1; Lane::Append.frame_bytes_max()]);
    let sent = near.sender.send(large);
    let cancelled = tokio::time::timeout(Duration::from_millis(100), sent).await;
    assert!(
        cancelled.is_err(),
        "64 MiB must not fit in the socket buffers"
    );
    drop(near);
    let torn = next(&mut far.receiver).await.unwrap_err();
    assert_eq!(torn.retry(), Retry::Safe, "{torn}");
}

#[tokio::test]
async fn closed_transport_ends_its_links_and_opens_no_new_ones() {
    let (a, b) = (start(1).await, start(2).await);
    let (mut near, mut far) = link(&a, &b, Lane::Control).await;
    let waits = tokio::spawn(async move {
        let ended = far.receiver.receive().await;
        drop(far);
        ended
    });
    b.close();
    let ended = with_timeout(waits).await.unwrap();
    assert!(matches!(ended, Err(TransportError::Closed)), "{ended:?}");
    assert!(with_timeout(b.accept()).await.is_none());
    assert!(next(&mut near.receiver).await.unwrap().is_none());
    let calls = with_timeout(b.connect(None, &peer(&a), Lane::Append)).await;
    assert!(matches!(calls, Err(TransportError::Closed)));
    // The listener's task ends a moment later.
    with_timeout(async { while a.connect(None, &peer(&b), Lane::Append).await.is_ok() {} }).await;
}

#[tokio::test]
async fn dropping_a_transport_closes_it() {
    let (a, b) = (start(1).await, start(2).await);
    let (mut near, far) = link(&a, &b, Lane::Append).await;
    drop(a);
    let ended = next(&mut near.receiver).await;
    assert!(matches!(ended, Err(TransportError::Closed)));
    drop(far);
}

#[tokio::test]
async fn links_beyond_the_limit_are_rejected_until_one_closes() {
    let options = Options {
        links_max: 1,
        ..Options::default()
    };
    let (a, b) = (start(1).await, start_as(identity(2), options).await);
    let (near, far) = link(&a, &b, Lane::Append).await;
    let full = connect_error(&a, None, &peer(&b), Lane::Control).await;
    assert_eq!(full.retry(), Retry::Safe);
    let expected = "node 2 can't open another link: the limit of 1 links is reached";
    assert!(full.to_string().ends_with(expected), "{full}");
    let own = connect_error(&b, None, &peer(&a), Lane::Control).await;
    assert!(own.to_string().ends_with(expected), "{own}");
    drop((near, far));
    wait_for_stats(&b, |stats| stats.links == 0).await;
    drop(link(&a, &b, Lane::Control).await);
}

/// A statement-mode cluster enables newer SQL rules only once it knows the releases of all members,
/// including the founding members.
#[tokio::test]
async fn founders_know_each_others_releases() {
    let (a, b, outsider) = (start(1).await, start(2).await, start(3).await);
    let all = [&a, &b, &outsider];
    for one in all {
        one.set_cluster(ClusterId(0), BTreeMap::new());
    }
    let _links = [
        link(&a, &b, Lane::Append).await,
        link(&outsider, &b, Lane::Client).await,
    ];
    let members = BTreeMap::from([1, 2].map(|id| (node(id), identity(id).directory)));
    for one in [&a, &b] {
        one.set_cluster(ClusterId(0xc1), members.clone());
    }
    let known = |by: &sqlrep_transport_tcp::TcpTransport| {
        [1, 2, 3].map(|id| by.release_of(node(id)).is_some())
    };
    assert_eq!(
        (known(&a), known(&b)),
        ([false, true, false], [true, false, false])
    );

    let later = start(4).await;
    later.set_cluster(ClusterId(0), BTreeMap::new());
    let mut joined = members;
    joined.insert(node(4), identity(4).directory);
    a.set_cluster(ClusterId(0xc1), joined);
    let _link = link(&a, &later, Lane::Append).await;
    assert!(
        a.release_of(node(4)).is_some(),
        "the release of a member that doesn't know its cluster yet must be recorded"
    );
}
