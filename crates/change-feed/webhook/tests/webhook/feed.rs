//! A change feed in memory, and a webhook that runs on it.

use async_trait::async_trait;
use serde_json::Value as Json;
use sqlrep_changes::encoded::{EncodedBatch, EncodedEntry};
use sqlrep_changes::{
    Cursor, Event, Position, Record, RowChange, Table, TableChanges, Transaction, Value,
};
use sqlrep_env::{Clock, Moment, UnixMillis};
use sqlrep_service::{ChangeBatch, ChangeFeed, FeedError, FeedStart, FeedStatus, WebhookStatus};
use sqlrep_webhook::{Delivery, Webhook};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Timeout for every wait. It only guards against hangs.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

const CLUSTER: Option<u32> = Some(7);

#[derive(Default)]
pub(crate) struct State {
    pub(crate) records: Vec<Record>,
    /// Entries of a change log, which the next read returns instead of `records`.
    pub(crate) stored: Vec<EncodedEntry>,
    pub(crate) is_follower: bool,
    pub(crate) is_off: bool,
    pub(crate) recorded: Option<Cursor>,
    pub(crate) status: WebhookStatus,
    /// The wall clock, which advances only when a test changes it.
    pub(crate) now: u64,
}

pub(crate) struct Feed(watch::Sender<State>);

pub(crate) fn cursor(index: u64) -> Cursor {
    Cursor {
        position: Position::end_of(index),
        cluster: CLUSTER,
    }
}

/// Returns a transaction that inserts one row.
pub(crate) fn insert(table: &str, value: Value) -> Event {
    let table = Table {
        name: table.to_owned(),
        columns: vec!["x".to_owned()],
        primary_key: Vec::new(),
    };
    let rows = vec![RowChange {
        rowid: Some(1),
        before: None,
        after: Some(vec![value]),
    }];
    Event::Transaction(Transaction {
        schema: Vec::new(),
        tables: vec![TableChanges { table, rows }],
    })
}

impl Feed {
    pub(crate) fn new() -> Arc<Self> {
        let now = 1000;
        Arc::new(Self(watch::Sender::new(State {
            now,
            ..State::default()
        })))
    }

    /// Starts a webhook that sends to `endpoint`, with short pauses unless `keys` overrides them.
    pub(crate) fn deliver(self: &Arc<Self>, endpoint: &str, keys: Json) -> Delivery {
        let mut file = serde_json::json!({
            "endpoint": endpoint,
            "max_batch_delay": "1ms",
            "high_watermark_interval": "5ms",
            "transmit_min_backoff": "1ms",
            "transmit_timeout": "1h",
        });
        let keys = keys.as_object().cloned().unwrap();
        file.as_object_mut().unwrap().extend(keys);
        let webhook = Webhook::from_json(&file.to_string()).unwrap();
        Delivery::start(webhook, self.clone(), "n1".to_owned(), self.clone())
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut State)) {
        self.0.send_modify(change);
    }

    /// Appends a log entry.
    pub(crate) fn commit(&self, index: u64, events: impl IntoIterator<Item = Event>) {
        self.change(|state| {
            let timestamp_millis = state.now;
            let records = (0..).zip(events).map(|(sequence, event)| Record {
                position: Position { index, sequence },
                timestamp_millis,
                event,
            });
            state.records.extend(records);
        });
    }

    /// Appends a log entry with one insert.
    pub(crate) fn commit_row(&self, index: u64) {
        self.commit(index, [insert("t", Value::Null)]);
    }

    pub(crate) fn recorded(&self) -> Option<Cursor> {
        self.0.borrow().recorded
    }

    /// Waits until `condition` holds, and returns the webhook's status at that time.
    pub(crate) async fn until(&self, condition: impl FnMut(&State) -> bool) -> WebhookStatus {
        let mut state = self.0.subscribe();
        let state = timeout(LIMIT, state.wait_for(condition)).await;
        state.expect("timed out").unwrap().status.clone()
    }

    pub(crate) async fn until_recorded(&self, index: u64) -> WebhookStatus {
        self.until(|state| state.recorded == Some(cursor(index)))
            .await
    }

    /// Waits until the status has a failure, and returns it.
    pub(crate) async fn failure(&self) -> String {
        let status = self.until(|state| state.status.failure.is_some()).await;
        status.failure.unwrap()
    }

    fn check_on(&self) -> Result<(), FeedError> {
        match self.0.borrow().is_off {
            true => Err(FeedError::Disabled),
            false => Ok(()),
        }
    }
}

impl Clock for Feed {
    fn now(&self) -> Moment {
        Moment::default()
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(self.0.borrow().now)
    }
}

#[async_trait]
impl ChangeFeed for Feed {
    async fn start(&self, start: FeedStart) -> Result<Cursor, FeedError> {
        assert_eq!(start, FeedStart::Beginning);
        self.check_on().map(|()| cursor(0))
    }

    async fn read(
        &self,
        after: Cursor,
        _: usize,
        wait_max: Duration,
    ) -> Result<ChangeBatch, FeedError> {
        self.check_on()?;
        let is_new = |record: &Record| after.cluster != CLUSTER || record.position > after.position;
        let mut state = self.0.subscribe();
        let arrived = state.wait_for(|state| state.records.iter().any(is_new));
        let mut records = match timeout(wait_max, arrived).await {
            Ok(state) => state.unwrap().records.clone(),
            Err(_) => Vec::new(),
        };
        records.retain(is_new);
        let last = records.last();
        let next = last.map_or(after, |last| cursor(last.position.index));
        Ok(ChangeBatch { records, next })
    }

    async fn read_encoded(
        &self,
        after: Cursor,
        bytes_max: usize,
        wait_max: Duration,
    ) -> Result<EncodedBatch, FeedError> {
        let stored = self.0.borrow().stored.clone();
        if let Some(index) = stored.last().map(EncodedEntry::index) {
            self.change(|state| state.stored.clear());
            return Ok(EncodedBatch::new(stored, cursor(index)));
        }
        let batch = self.read(after, bytes_max, wait_max).await?;
        let entries = batch.records.iter().map(Into::into).collect();
        Ok(EncodedBatch::new(entries, batch.next))
    }

    async fn wait_for_leadership(&self) -> Option<Cursor> {
        let mut state = self.0.subscribe();
        let state = state.wait_for(|state| !state.is_follower).await;
        state.unwrap().recorded
    }

    async fn wait_for_leadership_loss(&self) {
        let mut state = self.0.subscribe();
        state.wait_for(|state| state.is_follower).await.unwrap();
    }

    async fn record_delivered(&self, cursor: Cursor) {
        self.change(|state| state.recorded = Some(cursor));
    }

    fn report_webhook(&self, status: WebhookStatus) {
        self.change(|state| state.status = status);
    }

    fn status(&self) -> FeedStatus {
        let mut status = FeedStatus::default();
        let state = self.0.borrow();
        status.newest_index = state.records.last().map(|last| last.position.index);
        status
    }
}
