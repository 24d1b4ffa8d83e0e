//! Responds to the requests of other members.

use super::messages::{ChangesResponse, Fetch, encode_entries};
use super::{ChangesCall, ChangesResult, Feed, encoded_bytes};
use bytes::Bytes;
use sqlrep_changes::LogRead;
use std::time::Duration;

/// The size in bytes at which a response ends with the current entry.
const BATCH_BYTES: usize = 1 << 20;

/// Maximum size in bytes of the events in one response. A larger entry is sent in chunks.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// Time for which a large entry stays in memory after a request for one of its chunks.
const OUTGOING_IDLE_MAX: Duration = Duration::from_secs(10);

/// The encoded entries in the range `(after, through]`.
#[derive(Clone)]
pub(super) struct Outgoing {
    after: u64,
    through: u64,
    /// The value of `Recorder::discards` before the entries were read.
    discards: u64,
    bytes: Bytes,
}

impl Feed {
    pub(crate) async fn serve(&self, call: ChangesCall) -> ChangesResult {
        match call {
            ChangesCall::Fetch(fetch) => {
                let discards = self.recorder.discards();
                self.check_trust(discards)?;
                let response = self.serve_fetch(fetch, discards).await;
                self.check_trust(discards)?;
                response
            }
            ChangesCall::Delivered(offered) => {
                if let Some(cursor) = offered {
                    self.store_delivered(cursor.into()).await?;
                }
                let stored = self.log().delivered();
                Ok(ChangesResponse::Delivered(stored.map(Into::into)))
            }
        }
    }

    async fn serve_fetch(&self, fetch: Fetch, discards: u64) -> ChangesResult {
        let Fetch { after, offset, .. } = fetch;
        let end = fetch.through.min(self.applied_index());
        // A member that lags may still obtain the events from the Raft log.
        let lagging = || format!("it has not applied the entries after {after} yet");
        if self.recorder.since() != Some(fetch.since) || end <= after {
            return Err(lagging());
        }
        let cached = self.outgoing.borrow().clone().filter(|cached| {
            (cached.after, cached.discards) == (after, discards) && cached.through <= end
        });
        if let Some(cached) = cached {
            return self.chunk(cached, offset);
        }
        let (read, _permit) = self.read_log(after, BATCH_BYTES).await?;
        let (mut entries, through) = match read {
            LogRead::Entries { entries, through } => (entries, through.min(end)),
            LogRead::Expired { through } => {
                let through = through.min(end);
                return Ok(ChangesResponse::Expired { through });
            }
            LogRead::Hole { through } | LogRead::Lost { through } => {
                let through = through.min(end);
                return Ok(ChangesResponse::Missing { through });
            }
            LogRead::CaughtUp | LogRead::BeforeStart { .. } => return Err(lagging()),
        };
        // A large entry is sent by itself, so that every request for a chunk yields the same bytes.
        let large = (entries.iter()).position(|entry| encoded_bytes(entry) > BATCH_BYTES);
        let through = large.map_or(through, |at| {
            through.min(entries[at].index - u64::from(at > 0))
        });
        entries.retain(|entry| entry.index <= through);
        let bytes = self.workers.read(move || encode_entries(&entries)).await?;
        let outgoing = Outgoing {
            after,
            through,
            discards,
            bytes,
        };
        self.chunk(outgoing, offset)
    }

    /// Returns the chunk at `offset`, and keeps `outgoing` in memory if more chunks follow.
    fn chunk(&self, outgoing: Outgoing, offset: u64) -> ChangesResult {
        let length = outgoing.bytes.len();
        let start = usize::try_from(offset).ok().filter(|start| *start < length);
        let start = start.ok_or_else(|| format!("the offset {offset} is out of range"))?;
        let end = length.min(start + CHUNK_BYTES_MAX);
        let response = ChangesResponse::Events {
            through: outgoing.through,
            length: length as u64,
            chunk: outgoing.bytes.slice(start..end),
        };
        if end < length {
            self.outgoing.send_replace(Some(outgoing));
        }
        Ok(response)
    }

    /// Frees the memory of a large entry once its chunks are no longer requested. Never returns.
    pub(super) async fn release_outgoing(&self) {
        let mut outgoing = self.outgoing.subscribe();
        // The waits cannot fail, because `self` owns the sender.
        while outgoing.wait_for(Option::is_some).await.is_ok() {
            let used = tokio::time::timeout(OUTGOING_IDLE_MAX, outgoing.changed());
            if used.await.is_err() {
                self.outgoing.send_replace(None);
            }
        }
    }
}
