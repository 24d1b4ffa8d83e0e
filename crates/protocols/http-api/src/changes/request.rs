//! The parameters of a stream: where it starts, where it ends, and which tables it reports.
//!
//! Unlike rqlite's endpoints, this endpoint rejects unknown parameters. A misspelled `after` would
//! otherwise skip changes silently.

use crate::request::Call;
use crate::response::ApiError;
use sqlrep_changes::Cursor;
use sqlrep_service::{ChangeFeed, FeedError, FeedStart};
use std::collections::BTreeMap;

/// A place in the feed, as a consumer specifies it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bound {
    At(Cursor),
    Named(FeedStart),
}

impl Bound {
    pub(super) const fn cursor(self) -> Option<Cursor> {
        match self {
            Self::At(cursor) => Some(cursor),
            Self::Named(_) => None,
        }
    }

    pub(super) async fn resolve(self, feed: &dyn ChangeFeed) -> Result<Cursor, FeedError> {
        match self {
            Self::At(cursor) => Ok(cursor),
            Self::Named(start) => feed.start(start).await,
        }
    }
}

/// The selected tables. As in SQLite, names are compared without regard to ASCII case.
///
/// The selection doesn't follow a table that is renamed. It would otherwise depend on where a
/// stream began, and a consumer that reconnects would receive other events.
#[derive(Clone, Debug, Default)]
pub(super) struct TableFilter {
    /// The names as the consumer wrote them, by their lowercase form.
    names: BTreeMap<String, String>,
}

impl TableFilter {
    /// Returns whether a table is selected. A filter without names selects all tables.
    pub(super) fn includes(&self, table: &str) -> bool {
        self.names.is_empty() || self.names.contains_key(&table.to_ascii_lowercase())
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.names.values().map(String::as_str)
    }

    pub(super) fn remove(&mut self, table: &str) {
        self.names.remove(&table.to_ascii_lowercase());
    }

    fn add(&mut self, table: &str) -> Result<(), String> {
        if table.is_empty() {
            return Err("a table name is empty; omit the parameter to select all tables".into());
        }
        let key = table.to_ascii_lowercase();
        self.names.insert(key, table.to_owned());
        Ok(())
    }
}

/// A consumer's request for a stream.
#[derive(Debug)]
pub(super) struct StreamRequest {
    pub(super) after: Bound,
    pub(super) until: Option<Bound>,
    pub(super) tables: TableFilter,
}

impl StreamRequest {
    pub(super) fn parse(call: &Call<'_>) -> Result<Self, ApiError> {
        Self::parse_or_explain(call).map_err(ApiError::BadRequest)
    }

    fn parse_or_explain(call: &Call<'_>) -> Result<Self, String> {
        let (mut after, mut until, mut tables) = (None, None, TableFilter::default());
        for (name, value) in call.params.all() {
            match name {
                "after" => set_bound(&mut after, name, value)?,
                "until" => set_bound(&mut until, name, value)?,
                "tables" => value
                    .split(',')
                    .try_for_each(|one| tables.add(one.trim()))?,
                "table" => tables.add(value)?,
                _ => {
                    return Err(format!(
                        "unknown parameter {name:?}: expected after, until, tables or table"
                    ));
                }
            }
        }
        // An `EventSource` reconnects with its original URL, so the header is the newer position.
        let last_id = call.headers.get("last-event-id");
        if let Some(id) = last_id.filter(|id| !id.is_empty()) {
            let cursor = String::from_utf8_lossy(id.as_bytes()).parse();
            let cursor = cursor.map_err(|error| format!("Last-Event-ID: {error}"))?;
            after = Some(Bound::At(cursor));
        }
        Ok(Self {
            after: after.unwrap_or(Bound::Named(FeedStart::Now)),
            until,
            tables,
        })
    }
}

fn set_bound(bound: &mut Option<Bound>, name: &str, text: &str) -> Result<(), String> {
    let invalid = |_| {
        format!(
            "invalid value {text:?} for {name}: expected the position of an event, a log index, \
             now or beginning"
        )
    };
    let parsed = match text {
        "now" => Bound::Named(FeedStart::Now),
        "beginning" => Bound::Named(FeedStart::Beginning),
        _ => Bound::At(text.parse().map_err(invalid)?),
    };
    match bound.replace(parsed) {
        None => Ok(()),
        Some(_) => Err(format!("the parameter {name} is given more than once")),
    }
}
