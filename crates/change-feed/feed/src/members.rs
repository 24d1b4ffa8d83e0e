//! Responds to the requests of other members.

use super::feed::Feed;
use super::messages::{EntryList, Outgoing};
use sqlrep_changes::LogRead;
use sqlrep_engine::peer::{ChangesCall, ChangesResponse, ChangesResult, Fetch};

/// The size in bytes at which a response ends with the current entry.
const BATCH_BYTES: usize = 1 << 20;

/// Maximum size in bytes of the events in one response. A larger entry is sent in chunks.
const CHUNK_BYTES_MAX: usize = 4 << 20;

impl Feed {
    pub async fn serve(&self, call: ChangesCall) -> ChangesResult {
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
        // A new transfer reads the log again, because the entry may have expired.
        if let Some(cached) = cached.filter(|_| offset > 0) {
            return self.chunk(cached, offset).await;
        }
        let (read, _permit) = self.read_log(after, BATCH_BYTES).await?;
        let (mut entries, through) = match read.outcome {
            LogRead::Entries { through, .. } => (read.entries, through.min(end)),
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
        let large = (entries.iter()).position(|entry| entry.items().size() > BATCH_BYTES);
        let through = large.map_or(through, |at| {
            through.min(entries[at].index() - u64::from(at > 0))
        });
        entries.retain(|entry| entry.index() <= through);
        let list = self.workers.read(move || EntryList::new(&entries)).await?;
        let outgoing = Outgoing {
            after,
            through,
            discards,
            list: list.map_err(|error| error.to_string())?,
        };
        self.chunk(outgoing, offset).await
    }

    /// Returns the chunk at `offset`, and remembers `outgoing` if more chunks follow.
    async fn chunk(&self, outgoing: Outgoing, offset: u64) -> ChangesResult {
        let length = outgoing.list.size();
        let start = usize::try_from(offset).ok().filter(|start| *start < length);
        let start = start.ok_or_else(|| format!("the offset {offset} is out of range"))?;
        let end = length.min(start + CHUNK_BYTES_MAX);
        let list = outgoing.list.clone();
        let chunk = self.workers.read(move || list.read(start, end - start));
        let response = ChangesResponse::Events {
            through: outgoing.through,
            length: length as u64,
            chunk: chunk.await?.map_err(|error| error.to_string())?,
        };
        if length > CHUNK_BYTES_MAX {
            self.outgoing
                .send_replace((end < length).then_some(outgoing));
        }
        Ok(response)
    }
}
