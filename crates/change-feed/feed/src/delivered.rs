//! The cursor up to which the webhook has received the events.
//!
//! The cursor isn't replicated through the log, because an entry for each delivery would double the
//! writes of a quiet cluster. The leader sends it to the other members instead. Every copy is a
//! position that was really delivered, so a stale copy can only cause duplicates.
//!
//! The cursor is kept while the feed is off, so that the webhook reports that time as a gap.

use super::RETRY_INTERVAL;
use super::feed::Feed;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use sqlrep_changes::{ChangeLog, ChangesError, Cursor, Position};
use sqlrep_core::{ClusterId, NodeId};
use sqlrep_disk::Disk;
use sqlrep_engine::peer::{ChangesCall, ChangesResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for one request. An unreachable member delays a new leader's deliveries by this time.
const CALL_MAX: Duration = Duration::from_secs(1);

/// Returns the order of a cursor. Every cursor of `cluster` follows those of a former cluster.
fn rank(cursor: Cursor, cluster: u32) -> (bool, Position) {
    (cursor.cluster == Some(cluster), cursor.position)
}

/// Ensures that a node that is about to leave `cluster` by a forced recovery has a cursor.
///
/// The lost members may have delivered events without this node's knowledge. A cursor of the former
/// cluster makes the webhook report that the log indexes start over.
pub fn mark_former_cluster(disk: Arc<dyn Disk>, cluster: ClusterId) -> Result<(), ChangesError> {
    ChangeLog::open(disk, ChangeLog::BYTES_MIN).ensure_delivered(Cursor::end_of(0, cluster.0))
}

impl Feed {
    /// Implements [`ChangeFeed::wait_for_leadership`].
    ///
    /// [`ChangeFeed::wait_for_leadership`]: sqlrep_service::ChangeFeed::wait_for_leadership
    pub(super) async fn take_over_delivery(&self) -> Option<Cursor> {
        loop {
            Box::pin(self.member.wait_for_leadership()).await;
            // The cluster's ID, members and settings must be current.
            if !matches!(self.confirm().await, Ok(Some(_))) {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            let is_leader = self.member.leadership().is_ok();
            match (self.recorder.since(), self.log().delivered()) {
                (Some(_), _) if is_leader => break,
                // Any cursor yields the gap for the time in which the feed is off.
                (None, Some(stored)) if is_leader => return Some(stored),
                // Another member may have a cursor, but can't be asked while the feed is off.
                _ => self.recorder.wait_until_on().await,
            }
        }
        // A read replica isn't authorized to make the webhook skip events.
        let cluster = self.member.membership().borrow().clone();
        let mut voters = self.other_members();
        voters.retain(|node| cluster.members.get(node).is_some_and(|member| member.voter));
        let theirs = join_all(voters.into_iter().map(|node| self.exchange(node, None))).await;
        let known = theirs.into_iter().chain([self.log().delivered()]).flatten();
        let hash = self.cluster_hash();
        let newest = known.max_by_key(|cursor| rank(*cursor, hash))?;
        self.announce(newest).await;
        Some(newest)
    }

    /// Stores `cursor`, and has it sent to the other members.
    pub(super) async fn announce(&self, cursor: Cursor) {
        self.announced.send_replace(Some(cursor));
        if let Err(error) = self.store_delivered(cursor).await {
            tracing::warn!(%error, "failed to store the position of the webhook");
        }
    }

    /// Stores `cursor` durably, unless a newer cursor is stored.
    pub(super) async fn store_delivered(&self, cursor: Cursor) -> Result<(), String> {
        let (recorder, hash) = (self.recorder.clone(), self.cluster_hash());
        let stored = self.workers.write(move || match recorder.log.delivered() {
            Some(stored) if rank(stored, hash) >= rank(cursor, hash) => Ok(()),
            _ => recorder.log.set_delivered(cursor),
        });
        stored.await?.map_err(|error| error.to_string())
    }

    /// Offers a cursor to `node`. Returns the cursor that the node has stored, if it responds.
    async fn exchange(&self, node: NodeId, offered: Option<Cursor>) -> Option<Cursor> {
        let call = ChangesCall::Delivered(offered.map(Into::into));
        match self.call(node, call, CALL_MAX).await {
            Ok(ChangesResponse::Delivered(stored)) => stored.map(Into::into),
            response => {
                tracing::debug!(%node, ?response, "failed to exchange the webhook's position");
                None
            }
        }
    }

    /// Sends each announced cursor to the other members. A leader repeats that until every member,
    /// including one that returns or joins later, has stored the cursor. Never returns.
    pub(super) async fn announce_delivered(&self) {
        let (mut announced, mut membership) =
            (self.announced.subscribe(), self.member.membership());
        // Each member has its own request, so that a silent member doesn't delay the others.
        let (mut calls, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut offered, mut failed) = (BTreeMap::new(), BTreeSet::new());
        loop {
            membership.mark_unchanged();
            let cursor = *announced.borrow_and_update();
            if let Some(cursor) = cursor.filter(|_| self.recorder.since().is_some()) {
                let members = self.other_members();
                offered.retain(|node, _| members.contains(node));
                for node in members {
                    if offered.get(&node) != Some(&cursor) && busy.insert(node) {
                        offered.insert(node, cursor);
                        failed.remove(&node);
                        calls.push(self.offer(node, cursor));
                    }
                }
            }
            if calls.is_empty() {
                self.sent.send_replace(cursor);
            }
            let is_active = cursor.is_some() && self.member.leadership().is_ok();
            // The waits cannot fail, because `self` owns the senders.
            tokio::select! {
                biased;
                Some((node, is_stored)) = calls.next() => {
                    busy.remove(&node);
                    failed.extend((!is_stored).then_some(node));
                    continue;
                }
                _ = announced.changed() => {}
                _ = membership.changed(), if is_active => {}
                () = tokio::time::sleep(RETRY_INTERVAL), if is_active && !failed.is_empty() => {}
            }
            for node in std::mem::take(&mut failed) {
                offered.remove(&node);
            }
        }
    }

    /// Sends `cursor` to `node`. Returns the node, and whether it has that cursor or a newer one.
    async fn offer(&self, node: NodeId, cursor: Cursor) -> (NodeId, bool) {
        let (theirs, hash) = (self.exchange(node, Some(cursor)).await, self.cluster_hash());
        let is_current = |theirs| rank(theirs, hash) >= rank(cursor, hash);
        (node, theirs.is_some_and(is_current))
    }

    /// Waits until the announced cursor has been sent, or a member has been silent for too long.
    pub(super) async fn wait_until_sent(&self) {
        let mut sent = self.sent.subscribe();
        let cursor = *self.announced.borrow();
        let done = tokio::time::timeout(CALL_MAX, sent.wait_for(|sent| *sent == cursor));
        if done.await.is_err() {
            tracing::debug!("a member has not confirmed the webhook's position");
        }
    }
}
