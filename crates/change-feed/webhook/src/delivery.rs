//! The task that reads the feed and sends its events while this node is the leader.

use crate::Webhook;
use crate::body::Body;
use crate::client::Client;
use crate::element::Element;
use crate::endpoint::Endpoint;
use crate::events::Selection;
use crate::outbox::{BODY_BYTES_MAX, Outbox};
use crate::progress::{Progress, set_failure};
use crate::stdout::Stdout;
use sqlrep_changes::Cursor;
use sqlrep_core::PanicAlarm;
use sqlrep_env::Clock;
use sqlrep_service::{ChangeFeed, FeedError, FeedStart};
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Maximum duration of a read while there is nothing to send. The cursor advances over entries
/// without events whenever a read returns.
const IDLE_READ_MAX: Duration = Duration::from_secs(1);

/// Maximum stored size of the events that are rendered on the task's own thread.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Interval at which the lag in the status is updated.
const LAG_INTERVAL: Duration = Duration::from_millis(250);

/// Pause after a failure of the feed.
const FEED_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Number of consecutive failures of the feed that are not reported. The feed is briefly off or
/// unavailable in a healthy cluster too, for example until a node's flags have been applied.
const FEED_FAILURES_TOLERATED: u32 = 20;

/// When the delivery ends, a request may continue until it is this old. Its response usually
/// arrives in time, so that the next leader doesn't repeat the request.
const REQUEST_GRACE: Duration = Duration::from_millis(500);

/// Timeout for recording the cursor when the delivery ends.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// A running webhook. Dropping it stops the webhook in the background.
pub struct Delivery {
    progress: Arc<Progress>,
    stop: watch::Sender<()>,
    task: JoinHandle<()>,
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Delivery")
    }
}

impl Delivery {
    /// Starts a task on the current tokio runtime that delivers `feed` whenever this node is the
    /// leader. `node_id` identifies the node in request bodies.
    #[must_use]
    pub fn start(
        webhook: Webhook,
        feed: Arc<dyn ChangeFeed>,
        node_id: String,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let progress = Arc::new(Progress::new(&webhook, feed, clock));
        let (stop, stopped) = watch::channel(());
        let sender = Sender {
            selection: Arc::new(Selection::new(&webhook)),
            webhook,
            node_id,
            progress: progress.clone(),
        };
        Self {
            progress,
            stop,
            task: tokio::spawn(PanicAlarm::current().watch(sender.run(stopped))),
        }
    }

    /// Reports why the cluster's leader doesn't deliver the events. `None` withdraws the report. It
    /// is ignored while this node delivers, because this node then detects failures by itself.
    pub fn report_leader_failure(&self, failure: Option<String>) {
        self.progress.update(|state| {
            if failure.is_none() || !state.status.is_leader {
                set_failure(&mut state.leader_failure, failure);
            }
        });
    }

    /// Stops sending, and records what has been delivered. Call it before the node transfers
    /// leadership, so that the next leader continues exactly where this node stopped.
    pub async fn stop(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the webhook's task failed");
        }
    }
}

enum Sink {
    Stdout(Stdout),
    Http(Box<Client>),
}

struct Sender {
    selection: Arc<Selection>,
    webhook: Webhook,
    node_id: String,
    progress: Arc<Progress>,
}

impl Sender {
    /// Runs until the other end of `stopped` is dropped.
    async fn run(self, mut stopped: watch::Receiver<()>) {
        let (feed, webhook) = (&self.progress.feed, &self.webhook);
        let mut sink = match &webhook.endpoint {
            Endpoint::Stdout => Sink::Stdout(Stdout::default()),
            Endpoint::Http(endpoint) => {
                let dialer = webhook.dialer(&|name| std::env::var(name).ok());
                let client = Client::new(endpoint.clone(), dialer, webhook.timeout);
                Sink::Http(Box::new(client))
            }
        };
        loop {
            let recorded = tokio::select! {
                biased;
                _ = stopped.changed() => return feed.flush_delivered().await,
                recorded = feed.wait_for_leadership() => recorded,
            };
            self.progress.update(|state| {
                state.status.is_leader = true;
                state.term.delivered = recorded;
            });
            tokio::select! {
                biased;
                () = self.wait_for_end(&mut stopped) => {}
                () = self.deliver(recorded, &mut sink) => {}
                never = self.record_periodically(recorded) => match never {},
                never = self.update_lag() => match never {},
            }
            let delivered = self.progress.update(|state| {
                state.status.is_leader = false;
                std::mem::take(&mut state.term).delivered
            });
            if let Some(cursor) = delivered
                && let Err(error) = timeout(RECORD_TIMEOUT, feed.record_delivered(cursor)).await
            {
                tracing::warn!(%error, "failed to record the webhook's position; events may repeat");
            }
        }
    }

    /// Waits for a shutdown or the loss of leadership, and then briefly for a request in flight.
    async fn wait_for_end(&self, stopped: &mut watch::Receiver<()>) {
        tokio::select! {
            _ = stopped.changed() => {}
            () = self.progress.feed.wait_for_leadership_loss() => {}
        }
        let request_started = self.progress.update(|state| {
            state.term.is_ending = true;
            state.term.request_started
        });
        if let Some(started) = request_started {
            sleep_until(started + REQUEST_GRACE).await;
        }
    }

    async fn record_periodically(&self, mut recorded: Option<Cursor>) -> Infallible {
        loop {
            sleep(self.webhook.record_interval).await;
            let delivered = self.progress.lock().term.delivered;
            if let Some(cursor) = delivered.filter(|_| delivered != recorded) {
                self.progress.feed.record_delivered(cursor).await;
                recorded = delivered;
            }
        }
    }

    async fn update_lag(&self) -> Infallible {
        loop {
            sleep(LAG_INTERVAL).await;
            self.progress.update(|_| ());
        }
    }

    /// Sends bodies. Returns if a request completes while the term is ending.
    async fn deliver(&self, recorded: Option<Cursor>, sink: &mut Sink) {
        let start = match recorded {
            Some(cursor) => cursor,
            None => self.beginning().await,
        };
        let mut outbox = Outbox::new(&self.webhook, &self.node_id, start);
        let retries = &self.webhook.retries;
        loop {
            self.fill(&mut outbox).await;
            let body = outbox.body();
            for attempt in 1.. {
                let is_delivered = self.attempt(sink, &body, attempt).await;
                if is_delivered {
                    let delivered = outbox.delivered(&body);
                    self.progress.update(|state| {
                        state.term.delivered = Some(delivered);
                        state.term.oldest = outbox.oldest();
                    });
                }
                if self.progress.lock().term.is_ending {
                    return;
                }
                if is_delivered {
                    break;
                }
                if body.is_unreadable() {
                    outbox.rewind();
                    sleep(retries.pause(attempt)).await;
                    break;
                }
                let is_last = retries.attempts_max == Some(attempt);
                if is_last {
                    self.give_up(&mut outbox, &body);
                }
                // The last attempt is followed by a pause too, because its gap is due at once.
                sleep(retries.pause(attempt)).await;
                if is_last {
                    break;
                }
            }
        }
    }

    async fn beginning(&self) -> Cursor {
        let mut failures = 0;
        loop {
            match self.progress.feed.start(FeedStart::Beginning).await {
                Ok(cursor) => {
                    // The beginning moves if the feed is turned off and on. Only a recorded cursor
                    // makes that a gap.
                    self.progress.feed.record_delivered(cursor).await;
                    return cursor;
                }
                Err(error) => self.pause_after(&error, &mut failures).await,
            }
        }
    }

    /// Reads the feed until the next body is full or due.
    async fn fill(&self, outbox: &mut Outbox<'_>) {
        let (mut due, mut failures) = (None, 0);
        while !outbox.is_full() {
            // The delay counts from the commit, so that a backlog doesn't wait for it.
            if let (None, Some(oldest)) = (due, outbox.oldest()) {
                let age = self.progress.age(oldest);
                due = Some(Instant::now() + self.webhook.batch_delay.saturating_sub(age));
            }
            let remaining = due.map(|due| due.saturating_duration_since(Instant::now()));
            let wait_max = remaining.unwrap_or(IDLE_READ_MAX);
            match self.read(outbox, wait_max).await {
                Ok(()) => failures = 0,
                Err(_) if due.is_some() => return,
                Err(error) => self.pause_after(&error, &mut failures).await,
            }
            if due.is_some_and(|due| due <= Instant::now()) {
                return;
            }
        }
    }

    async fn read(&self, outbox: &mut Outbox<'_>, wait_max: Duration) -> Result<(), FeedError> {
        let feed = &self.progress.feed;
        let from = outbox.next();
        let batch = feed.read_encoded(from, BODY_BYTES_MAX, wait_max).await?;
        let is_small = batch.is_in_memory() && batch.memory_bytes() <= INLINE_BYTES_MAX;
        let (next, selection) = (batch.next, self.selection.clone());
        let newest_index = feed.status().newest_index.unwrap_or(0);
        let render = move || Element::of_batch(&batch, from, &selection, newest_index);
        let failed = |why: &dyn fmt::Display| FeedError::Unavailable(why.to_string());
        let elements = match is_small {
            true => render(),
            false => spawn_blocking(render).await.map_err(|why| failed(&why))?,
        };
        outbox.push(elements.map_err(|why| failed(&why))?, next);
        self.progress.update(|state| {
            set_failure(&mut state.term.feed_failure, None);
            state.term.oldest = outbox.oldest();
            if state.term.oldest.is_none() {
                state.term.delivered = Some(outbox.next());
            }
        });
        Ok(())
    }

    async fn pause_after(&self, error: &FeedError, failures: &mut u32) {
        *failures = failures.saturating_add(1);
        if *failures > FEED_FAILURES_TOLERATED {
            let failure = Some(error.to_string());
            self.progress
                .update(|state| set_failure(&mut state.term.feed_failure, failure));
        }
        sleep(FEED_RETRY_INTERVAL).await;
    }

    /// Sends the body once, and returns whether the endpoint accepted it.
    async fn attempt(&self, sink: &mut Sink, body: &Body, attempt: u64) -> bool {
        self.progress.update(|state| {
            state.term.request_started = Some(Instant::now());
            state.status.retries += u64::from(attempt > 1);
        });
        let sent = match sink {
            Sink::Stdout(stdout) => stdout.write_line(body).await,
            Sink::Http(client) => client.post(body).await,
        };
        let is_delivered = sent.is_ok();
        self.progress.update(|state| {
            if is_delivered {
                state.status.requests_succeeded += 1;
                state.status.bytes_sent += body.size();
            } else {
                state.status.requests_failed += 1;
            }
            state.term.request_started = None;
            set_failure(&mut state.term.request_failure, sent.err());
        });
        is_delivered
    }

    fn give_up(&self, outbox: &mut Outbox<'_>, body: &Body) {
        if !outbox.owes_gap() {
            tracing::warn!(
                "the webhook is dropping changes after transmit_max_retries attempts; the endpoint \
                 will receive a gap"
            );
        }
        let is_dropped = outbox.give_up(body);
        self.progress
            .update(|state| state.status.bodies_dropped += u64::from(is_dropped));
    }
}
