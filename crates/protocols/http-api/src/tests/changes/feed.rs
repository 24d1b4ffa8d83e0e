//! A change feed in memory, and a consumer of streams.

use crate::response::ResponseBody;
use crate::tests::fixture::TestApi;
use async_trait::async_trait;
use http_body_util::BodyExt;
use serde_json::Value as Json;
use sqlrep_changes::{
    Cursor, Event, Position, Record, RowChange, Table, TableChanges, Transaction, Value,
};
use sqlrep_service::mock::Mock;
use sqlrep_service::{ChangeBatch, ChangeFeed, FeedError, FeedStart, FeedStatus, WebhookStatus};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

#[derive(Default)]
pub(crate) struct FeedState {
    /// The events of each log entry. The first entry has the index 1.
    entries: Vec<Vec<Event>>,
    pub(crate) error: Option<FeedError>,
    pub(crate) status: FeedStatus,
}

/// A feed whose batches end with the first entry that has events. Its cluster is `0000000c`.
#[derive(Default)]
pub(crate) struct FakeFeed(pub(crate) watch::Sender<FeedState>);

impl FakeFeed {
    pub(crate) fn with_mock(mock: Mock) -> (Arc<Self>, Mock) {
        let feed = Arc::new(Self::default());
        let change_feed = Some(feed.clone() as Arc<dyn ChangeFeed>);
        (
            feed,
            Mock {
                change_feed,
                ..mock
            },
        )
    }

    pub(crate) fn commit(&self, events: impl IntoIterator<Item = Event>) {
        let events = events.into_iter().collect();
        self.0.send_modify(|state| state.entries.push(events));
    }

    pub(crate) fn fail(&self, error: FeedError) {
        self.0.send_modify(|state| state.error = Some(error));
    }
}

const fn end_of(index: u64) -> Cursor {
    Cursor {
        position: Position::end_of(index),
        cluster: Some(0xc),
    }
}

impl FeedState {
    fn batch(&self, after: Position) -> ChangeBatch {
        let (mut records, mut next) = (Vec::new(), end_of(after.index));
        let entries = (1..).zip(&self.entries);
        for (index, events) in entries.skip_while(|(index, _)| *index < after.index) {
            let all = (0..).zip(events).map(|(sequence, event)| Record {
                position: Position { index, sequence },
                timestamp_millis: 1000 * index,
                event: event.clone(),
            });
            records.extend(all.filter(|record| record.position > after));
            next = end_of(index);
            if !records.is_empty() {
                break;
            }
        }
        ChangeBatch { records, next }
    }
}

#[async_trait]
impl ChangeFeed for FakeFeed {
    async fn start(&self, start: FeedStart) -> Result<Cursor, FeedError> {
        Ok(end_of(match start {
            FeedStart::Now => self.0.borrow().entries.len() as u64,
            FeedStart::Beginning => 0,
        }))
    }

    async fn read(
        &self,
        after: Cursor,
        _: usize,
        wait_max: Duration,
    ) -> Result<ChangeBatch, FeedError> {
        let mut state = self.0.subscribe();
        let has_news = |state: &FeedState| {
            state.error.is_some() || !state.batch(after.position).records.is_empty()
        };
        drop(timeout(wait_max, state.wait_for(has_news)).await);
        let state = state.borrow();
        let error = state.error.clone();
        error.map_or_else(|| Ok(state.batch(after.position)), Err)
    }

    async fn wait_for_leadership(&self) -> Option<Cursor> {
        unreachable!("only the webhook waits for leadership")
    }

    async fn wait_for_leadership_loss(&self) {
        unreachable!("only the webhook waits for leadership")
    }

    async fn record_delivered(&self, _: Cursor) {
        unreachable!("only the webhook records deliveries")
    }

    fn report_webhook(&self, status: WebhookStatus) {
        self.0.send_modify(|all| all.status.webhook = Some(status));
    }

    fn status(&self) -> FeedStatus {
        self.0.borrow().status.clone()
    }
}

/// Returns a transaction that inserts `value` into each of the WITHOUT ROWID tables `names`.
pub(crate) fn insert(names: &[&str], value: &Value) -> Event {
    let changes = |name: &&str| TableChanges {
        table: Table {
            name: (*name).to_owned(),
            columns: vec!["x".to_owned()],
            primary_key: vec![0],
        },
        rows: vec![RowChange {
            rowid: None,
            before: None,
            after: Some(vec![value.clone()]),
        }],
    };
    Event::Transaction(Transaction {
        schema: Vec::new(),
        tables: names.iter().map(changes).collect(),
    })
}

/// Reads the messages of a stream.
pub(crate) struct Consumer {
    pub(crate) body: ResponseBody,
    received: VecDeque<String>,
}

impl Consumer {
    pub(crate) async fn open(api: &TestApi, query: &str, headers: &[(&str, &str)]) -> Self {
        let target = format!("/v1/changes?{query}");
        let response = api.respond("GET", &target, headers, "").await;
        assert_eq!(response.status(), 200, "{query}");
        Self {
            body: response.into_body(),
            received: VecDeque::new(),
        }
    }

    /// Returns the data of the next message, after checking that it repeats the ID and the type.
    pub(crate) async fn data(&mut self) -> Option<Json> {
        if self.received.is_empty() {
            let mut chunk = Vec::new();
            while !chunk.ends_with(b"\n\n") {
                chunk.extend(self.body.frame().await?.unwrap().into_data().unwrap());
            }
            let messages = str::from_utf8(&chunk).unwrap().split_terminator("\n\n");
            self.received.extend(messages.map(str::to_owned));
        }
        let message = self.received.pop_front().unwrap();
        let field = |name| message.lines().find_map(|line| line.strip_prefix(name));
        let data: Json = serde_json::from_str(field("data: ").unwrap()).unwrap();
        assert_eq!(data["position"].as_str(), field("id: "));
        assert_eq!(data["type"].as_str(), field("event: "));
        Some(data)
    }

    /// Returns the type and position of the next message, and the tables of its events.
    pub(crate) async fn next(&mut self) -> Option<String> {
        let data = self.data().await?;
        let events = data["events"].as_array().into_iter().flatten();
        let words = [&data["type"], &data["position"]].into_iter();
        let words = words.chain(events.map(|event| &event["table"]));
        let words: Vec<&str> = words.filter_map(Json::as_str).collect();
        Some(words.join(" ").replace("@0000000c", ""))
    }

    pub(crate) async fn rest(mut self) -> String {
        let mut all = Vec::new();
        while let Some(message) = self.next().await {
            all.push(message);
        }
        all.join("; ")
    }
}
