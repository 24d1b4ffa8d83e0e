//! Fills the holes of the change log with events from the other members.
//!
//! A hole is a range of entries that this node has no record of, because it installed a snapshot,
//! was repaired, or failed to store or read the events. Each step asks the members in turn for the
//! start of a hole, and the responses decide what happens to it:
//!
//! | Responses | Result |
//! | --- | --- |
//! | One member has the events. | They are stored. |
//! | Otherwise, one member has expired them. | They expire on this node too. |
//! | Otherwise, every member lacks them. | They are lost. |
//! | Otherwise | The hole remains, and is tried again. |

use super::RETRY_INTERVAL;
use super::feed::Feed;
use super::messages::{decode_entries, unexpected};
use sqlrep_core::{Lane, NodeId};
use sqlrep_engine::peer::{ChangesCall, ChangesResponse, Fetch};
use std::collections::VecDeque;
use std::time::Duration;

/// Timeout for one request. It allows for a slow link and for reading a large entry.
const CALL_MAX: Duration = Duration::from_secs(15);

/// What a member has of the start of a hole.
enum Holding {
    /// The encoded entries.
    Events(Vec<u8>),
    Expired,
    Missing,
}

/// One attempt to fill all holes.
struct Pass<'a> {
    feed: &'a Feed,
    since: u64,
    /// The other members when the pass began.
    members: Vec<NodeId>,
    /// The members that haven't failed in this pass, in the order in which they are asked.
    sources: VecDeque<NodeId>,
    /// The errors of the members that have failed.
    failures: Vec<String>,
    /// The reason why the first remaining hole couldn't be filled.
    stall: Option<String>,
}

impl Feed {
    /// Fills holes whenever there are any. Never returns.
    pub(super) async fn fill_holes(&self) {
        loop {
            let holes = self.log().holes();
            if self.recorder.since().is_none() || holes.is_empty() {
                self.set_stall(None);
                self.recorder.holes.notified().await;
                continue;
            }
            let stall = self.run_pass().await.err();
            let has_failed = stall.is_some() || self.log().holes() == holes;
            self.set_stall(stall);
            if has_failed {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    fn set_stall(&self, why: Option<String>) {
        self.stall.send_if_modified(|stall| {
            if let (None, Some(why)) = (&*stall, &why) {
                tracing::warn!(%why, "failed to fetch missing change events; retrying");
            }
            let is_modified = *stall != why;
            *stall = why;
            is_modified
        });
    }

    async fn run_pass(&self) -> Result<(), String> {
        // The membership and the setting must be current. If this node is cut off or quarantined,
        // reads find that out by themselves, and a stall would outlast the cause.
        if !matches!(self.confirm().await, Ok(Some(_))) {
            return Ok(());
        }
        let Some(since) = self.recorder.since() else {
            return Ok(());
        };
        let (members, leader) = (self.other_members(), self.member.status().leader);
        // The leader is known to be reachable, and its state is the source of snapshots.
        let mut sources = members.clone();
        sources.sort_by_key(|node| Some(*node) != leader);
        let mut pass = Pass {
            feed: self,
            since,
            members,
            sources: sources.into(),
            failures: Vec::new(),
            stall: None,
        };
        for (mut after, through) in self.log().holes() {
            while after < through && self.recorder.since() == Some(since) {
                after = pass.step(after, through).await?;
                // Events that this node has expired in the meantime are no longer needed.
                after = after.max(self.log().status().floor);
            }
        }
        pass.stall.map_or(Ok(()), Err)
    }
}

impl Pass<'_> {
    /// Handles the first entries of the hole `(after, through]`, and returns the last of them.
    async fn step(&mut self, after: u64, through: u64) -> Result<u64, String> {
        let (feed, log) = (self.feed, self.feed.log());
        // No member that has responded has events in `(after, end]`.
        let (mut end, mut is_expired) = (through, false);
        for _ in 0..self.sources.len() {
            let node = self.sources[0];
            match self.ask(node, after, through).await {
                Ok((Holding::Events(bytes), last)) => {
                    self.store(after, last, bytes).await?;
                    return Ok(last);
                }
                Ok((holding, last)) => {
                    end = end.min(last);
                    is_expired |= matches!(holding, Holding::Expired);
                    self.sources.rotate_left(1);
                }
                Err(why) => {
                    self.sources.pop_front();
                    self.failures.push(why);
                }
            }
        }
        if !is_expired && feed.other_members() != self.members {
            self.failures.push("the membership has changed".to_owned());
        }
        if is_expired {
            // This node's older events are past the size limit too.
            log.adopt_floor(end);
        } else if self.failures.is_empty() {
            tracing::warn!(after, through = end, "no member has these change events");
            log.close_as_lost(after, end);
        } else {
            self.stall.get_or_insert(format!(
                "the events of entries {} to {end} must be fetched from another member, but {}",
                after + 1,
                self.failures.join("; ")
            ));
            return Ok(end);
        }
        feed.stall.send_replace(self.stall.clone());
        Ok(end)
    }

    /// Asks `node` for the first entries in `(after, through]`. Also returns the last entry that
    /// the response applies to.
    async fn ask(&self, node: NodeId, after: u64, through: u64) -> Result<(Holding, u64), String> {
        let mut fetch = Fetch {
            since: self.since,
            after,
            through,
            offset: 0,
        };
        let (mut bytes, mut first) = (Vec::new(), None);
        loop {
            let response = self.feed.call(node, ChangesCall::Fetch(fetch), CALL_MAX);
            let (holding, last) = match response.await? {
                ChangesResponse::Events {
                    through: last,
                    length,
                    chunk,
                } => {
                    let is_valid = *first.get_or_insert((last, length)) == (last, length)
                        && length <= Lane::Client.frame_bytes_max() as u64
                        && !chunk.is_empty();
                    if !is_valid {
                        return Err(unexpected(node));
                    }
                    let left = length.saturating_sub(fetch.offset);
                    bytes.reserve_exact(usize::try_from(left).unwrap_or(0));
                    bytes.extend_from_slice(&chunk);
                    fetch.offset = bytes.len() as u64;
                    if fetch.offset < length {
                        continue;
                    }
                    (Holding::Events(bytes), last)
                }
                ChangesResponse::Expired { through } => (Holding::Expired, through),
                ChangesResponse::Missing { through } => (Holding::Missing, through),
                ChangesResponse::Delivered(_) => return Err(unexpected(node)),
            };
            return match after < last && last <= through {
                true => Ok((holding, last)),
                false => Err(unexpected(node)),
            };
        }
    }

    async fn store(&self, after: u64, through: u64, bytes: Vec<u8>) -> Result<(), String> {
        let recorder = self.feed.recorder.clone();
        let stored = self.feed.workers.write(move || {
            let entries = decode_entries(&bytes)?;
            // The log makes another copy of what may be a large entry.
            drop(bytes);
            let filled = recorder.log.fill_for(after, through, &entries);
            filled.map_err(|error| error.to_string())
        });
        let stored = stored.await.flatten();
        stored.map_err(|why| format!("failed to store the events of another member: {why}"))?;
        self.feed.stall.send_replace(self.stall.clone());
        Ok(())
    }
}
