//! Tests of the queue's order, limits and timeouts.

use super::*;

type Small = Queue<u32, u32, &'static str>;

fn queue(requests_max: usize, bytes_max: usize) -> Small {
    let settings = Settings {
        queue_requests_max: requests_max,
        queue_bytes_max: bytes_max,
        ..Settings::default()
    };
    Queue::new(&settings)
}

fn on(base: Option<u64>) -> ExclusiveRequest {
    ExclusiveRequest {
        base,
        ..ExclusiveRequest::default()
    }
}

fn requests(taken: Vec<(Client<u32, u32>, u32)>) -> Vec<u32> {
    taken.into_iter().map(|(_, request)| request).collect()
}

#[test]
fn count_and_bytes_are_bounded() {
    let queue = queue(2, 100);
    let _first = queue.push(1, 60).unwrap();
    assert!(matches!(queue.push(2, 60), Err(WriteError::Overloaded)));
    let _second = queue.push(2, 40).unwrap();
    assert!(matches!(queue.push(3, 0), Err(WriteError::Overloaded)));
    let limit = Settings::default().request_bytes_max;
    let error = queue.push(3, limit + 1).err().unwrap();
    assert!(matches!(error, WriteError::TooLarge { .. }), "{error}");
}

#[test]
fn byte_limit_ends_a_batch_and_a_large_request_is_alone() {
    let queue = queue(100, 1000);
    let sizes = [10, 30, 5, 200, 5, 5];
    let tickets: Vec<_> = (0..)
        .zip(sizes)
        .map(|(n, bytes)| queue.push(n, bytes))
        .collect();
    assert!(tickets.iter().all(Result::is_ok));
    assert_eq!(requests(queue.take_batch(100, 40)), [0, 1]);
    assert_eq!(
        requests(queue.take_batch(100, 40)),
        [2],
        "the large request forms the next batch"
    );
    assert_eq!(requests(queue.take_batch(100, 40)), [3]);
    assert_eq!(requests(queue.take_batch(1, 40)), [4]);
    drop(tickets);
    assert_eq!(queue.len(), 0, "a dropped ticket withdraws its request");
}

#[test]
fn requests_that_are_queued_together_are_taken_out_together() {
    let queue = queue(100, 1000);
    let _first = queue.push(0, 10);
    let _batch = queue.push_all(vec![(1, 10), (2, 500), (3, 10)]).unwrap();
    let _last = queue.push(4, 10);
    assert!(queue.push_all(vec![(5, 10), (6, 500)]).is_err());
    assert_eq!(requests(queue.take_batch(2, 40)), [0, 1, 2, 3]);
    assert_eq!(requests(queue.take_batch(2, 40)), [4]);
}

#[tokio::test(start_paused = true)]
async fn request_still_queued_at_the_deadline_is_definitely_not_executed() {
    let queue = queue(10, 1000);
    let since = Instant::now();
    let deadline = since + Duration::from_secs(3);
    let waits = queue.push(1, 1).unwrap().response(since, deadline).await;
    let expired = WriteError::Expired {
        waited: Duration::from_secs(3),
    };
    assert!(matches!(waits, QueueResponse::Outcome(Err(error)) if error == expired));
    assert_eq!(queue.len(), 0);
    let ticket = queue.push(2, 1).unwrap();
    let taken = queue.take_batch(1, 1);
    let waits = ticket.response(since, deadline).await;
    assert!(matches!(
        waits,
        QueueResponse::Outcome(Err(WriteError::Unknown { .. }))
    ));
    drop(taken);
}

/// Rule 20: requests that arrive during a transfer wait in the queue, and none is lost.
#[tokio::test(start_paused = true)]
async fn paused_queue_accepts_requests_but_releases_none() {
    let queue = queue(10, 1000);
    let _first = queue.push(1, 1);
    assert_eq!(queue.take_batch(1, 10).len(), 1);
    let _in_line = queue.push(1, 1);
    assert_eq!(queue.take_batch(1, 10).len(), 1);
    let pause = queue.pause();
    for left in [2, 1] {
        let over = tokio::time::timeout(Duration::from_secs(1), queue.wait_until_submitted());
        assert!(
            over.await.is_err(),
            "{left} batches are still being submitted"
        );
        queue.mark_submitted();
    }
    queue.wait_until_submitted().await;
    let _second = queue.push(2, 1).unwrap();
    assert!(queue.take_batch(10, 100).is_empty());
    drop(pause);
    queue.filled().await;
    assert_eq!(requests(queue.take_batch(10, 100)), [2]);
}

/// Rule 41: ordinary and exclusive requests share one FIFO queue, and a withdrawn exclusive
/// request does not block it.
#[tokio::test(start_paused = true)]
async fn exclusive_request_is_served_in_arrival_order() {
    let queue = queue(10, 1000);
    let _first = queue.push(1, 1);
    let exclusive = queue.push_exclusive(on(Some(7))).unwrap();
    let withdrawn = queue.push_exclusive(on(None)).unwrap();
    let _second = queue.push(2, 1);
    assert!(
        queue.next_exclusive(|_| true).is_none(),
        "an ordinary request arrived first"
    );
    assert_eq!(requests(queue.take_batch(10, 100)), [1]);
    assert!(
        queue.take_batch(10, 100).is_empty(),
        "an exclusive request is next"
    );
    let (_, taken) = queue.next_exclusive(|_| true).unwrap();
    assert_eq!(taken.request.base, Some(7));
    taken.to.send(Ok("granted")).unwrap();
    let now = Instant::now();
    assert_eq!(exclusive.granted(now, now, None).await, Ok("granted"));
    let expired = WriteError::Expired {
        waited: Duration::from_secs(3),
    };
    let deadline = now + Duration::from_secs(3);
    assert_eq!(withdrawn.granted(now, deadline, None).await, Err(expired));
    assert_eq!(requests(queue.take_batch(10, 100)), [2]);
}

/// Rules 20 and 41: a standing grant has one taker, who overtakes neither a request nor a pause.
#[test]
fn standing_grant_is_taken_once_and_only_from_an_idle_queue() {
    let queue = queue(10, 1000);
    let take = || queue.take_standing(&on(None), |grant| *grant != "outdated");
    queue.leave_standing("outdated");
    assert!(take().is_none() && queue.withdraw_standing().is_none());
    queue.leave_standing("withdrawn");
    assert!(queue.withdraw_standing().is_none() && take().is_none());

    queue.leave_standing("free");
    let earlier = queue.push(1, 1);
    assert_eq!(take(), None);
    drop(earlier);
    let pause = queue.pause();
    assert_eq!(take(), None);
    drop(pause);
    let (number, _) = take().unwrap();
    assert_eq!(take(), None);
    assert!(
        queue
            .push_exclusive(on(None))
            .unwrap()
            .follows_transaction()
    );
    assert_eq!(*queue.out.borrow(), 1, "a pause waits for the taker");
    assert_eq!(queue.withdraw_standing().unwrap().number, number);
    queue.release(number);
    assert_eq!(queue.holder(), None);

    queue.leave_standing("free");
    queue.close(&WriteError::Stopped);
    assert_eq!(take(), None);
}

/// A busy timeout counts only against transactions, so it never fails a write that merely waits for
/// group commit.
#[tokio::test(start_paused = true)]
async fn busy_timeout_applies_only_after_a_transaction() {
    let queue = queue(10, 1000);
    let (busy_max, wait_max) = (Duration::from_secs(1), Duration::from_secs(3));
    let waited = async || {
        let since = Instant::now();
        let ticket = queue.push(1, 1).unwrap();
        let response = ticket.response_unless_busy(since, since + wait_max, Some(busy_max));
        match response.await {
            QueueResponse::Outcome(Err(WriteError::Expired { waited })) => waited,
            _ => panic!("the request should expire"),
        }
    };
    assert_eq!(waited().await, wait_max, "no transaction is ahead");
    let _exclusive = queue.push_exclusive(on(None)).unwrap();
    assert_eq!(waited().await, busy_max, "a transaction is queued");
    let (number, _taken) = queue.next_exclusive(|_| true).unwrap();
    assert_eq!(waited().await, busy_max, "a transaction holds the writer");
    queue.release(number + 1);
    assert_eq!(queue.holder().unwrap().held, busy_max);
    queue.release(number);
    assert_eq!((waited().await, queue.holder()), (wait_max, None));
}

#[tokio::test(start_paused = true)]
async fn closed_queue_returns_requests_and_accepts_none() {
    let queue = queue(10, 1000);
    let ticket = queue.push(1, 1).unwrap();
    queue.close(&WriteError::Stopped);
    let now = Instant::now();
    let back = ticket.response(now, now).await;
    assert!(matches!(back, QueueResponse::Back(1, WriteError::Stopped)));
    assert!(matches!(queue.push(1, 1), Err(WriteError::Stopped)));
    assert!(matches!(
        queue.push_exclusive(on(None)),
        Err(WriteError::Stopped)
    ));
}

/// Rule 41: a client whose timeout is shorter than a round of the queue still gets its turn.
#[tokio::test(start_paused = true)]
async fn client_that_gives_up_and_retries_promptly_keeps_its_place() {
    let queue = queue(10, 1000);
    let push = |client: &str| {
        let client = client.to_owned();
        queue.push_exclusive(ExclusiveRequest { client, ..on(None) })
    };
    let next = || queue.next_exclusive(|_| true).unwrap().1.request.client;
    for (pause_ms, order) in [(0, "abc"), (200, "abc"), (300, "acb")] {
        let (_first, impatient, _last) = (push("a"), push("b"), push("c"));
        drop(impatient);
        tokio::time::advance(Duration::from_millis(pause_ms)).await;
        drop(push("b"));
        let _retry = push("b");
        assert_eq!([next(), next(), next()].concat(), order);
    }

    // A place that is being kept delays nobody, and is good for one turn.
    drop(push("a"));
    let _other = push("b");
    assert_eq!(next(), "b");
    let _all = (push("c"), push("a"), push("a"));
    assert_eq!([next(), next(), next()].concat(), "aca");
}
