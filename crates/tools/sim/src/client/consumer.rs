//! Reads the change feed of one node on behalf of the simulation's consumers.
//!
//! Every node picks a random consumer for each read, so the consumers move between the nodes all
//! the time. A read whose consumer was advanced by another node in the meantime is only recorded.

use super::Client;
use crate::check::feed::{CONSUMERS, DatabaseCopy, FeedConfig};
use crate::check::files::read_checkpoint;
use crate::world::Stage;
use sqlrep_changes::{Cursor, Event};
use sqlrep_core::DatabaseId;
use sqlrep_row_diff::replay::Model;
use sqlrep_service::{Admin, ChangeBatch, ChangeFeed, FeedError, FeedStart};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

/// Time by which a read may exceed its timeout while it confirms its result with the leader.
const CONFIRM_MAX: Duration = Duration::from_secs(10);

const ADMIN_WAIT_MAX: Duration = Duration::from_secs(2);

struct Reader {
    client: Client,
    admin: Arc<dyn Admin>,
    id: DatabaseId,
    feed: Arc<dyn ChangeFeed>,
    config: FeedConfig,
}

impl Client {
    /// Reads the change feed until the process ends.
    pub(crate) async fn consume(
        self,
        admin: Arc<dyn Admin>,
        (id, feed): (DatabaseId, Arc<dyn ChangeFeed>),
        config: FeedConfig,
    ) {
        let reader = Reader {
            client: self,
            id,
            feed,
            admin,
            config,
        };
        loop {
            if let Err(error) = reader.step().await {
                reader.handle(&*error).await;
            }
            tokio::time::sleep(reader.client.random.millis(1, 60)).await;
        }
    }
}

type Failure = Box<dyn Error + Send + Sync>;

impl Reader {
    async fn step(&self) -> Result<(), Failure> {
        let Client { world, random, .. } = &self.client;
        let has_faults = world.stage() == Stage::Faults;
        if self.config.is_switched && has_faults && random.below(250) == 0 {
            return self.switch(false).await;
        }
        if world.feed().needs_audit(self.client.machine.number) {
            return self.audit().await;
        }
        // The first consumer is slow, so it reads from the segments and misses expired events.
        let number = *random.pick(&std::array::from_fn::<_, CONSUMERS, _>(|number| number));
        if number == 0 && has_faults && random.chance(97) {
            return Ok(());
        }
        let (cursor, is_new, wants_copy) = {
            let ledger = world.feed();
            let consumer = &ledger.consumers[number];
            if consumer.is_finished {
                return Ok(());
            }
            let wants_copy = !consumer.expects_copy() && (ledger.is_auditing() || random.chance(1));
            (consumer.cursor, !consumer.has_started, wants_copy)
        };
        match cursor {
            None if is_new && !self.config.is_switched => {
                let cursor = self.feed.start(FeedStart::Beginning).await?;
                world.feed().consumers[number].start_empty(cursor);
            }
            Some(cursor) if !wants_copy => self.advance(number, cursor).await?,
            _ => {
                let copy = self.copy_database().await?;
                world.feed().consumers[number].offer(copy);
            }
        }
        Ok(())
    }

    async fn handle(&self, error: &(dyn Error + Send + Sync + 'static)) {
        let Client { world, name, .. } = &self.client;
        world.note(format_args!("{name} failed to follow the feed: {error}"));
        if error.downcast_ref() != Some(&FeedError::Disabled) {
            return;
        }
        if !self.config.is_switched {
            world.problem(format_args!("{name}: the change feed is reported as off"));
        } else if self.client.random.chance(10)
            && let Err(error) = self.switch(true).await
        {
            world.note(format_args!("{name} failed to turn the feed on: {error}"));
        }
    }

    async fn switch(&self, is_on: bool) -> Result<(), Failure> {
        let values = [("change_feed".to_owned(), is_on.to_string())].into();
        self.admin.change_settings(values, ADMIN_WAIT_MAX).await?;
        let Client { world, name, .. } = &self.client;
        world.note(format_args!("{name} set change_feed={is_on}"));
        Ok(())
    }

    async fn read(&self, after: Cursor, bytes_max: usize) -> Result<ChangeBatch, FeedError> {
        let Client { world, name, .. } = &self.client;
        let wait_max = self.client.random.millis(0, 100);
        let reading = self.feed.read(after, bytes_max, wait_max);
        let limit = wait_max + CONFIRM_MAX;
        let batch = self.client.with_timeout_check("feed read", limit, reading);
        let batch = batch.await?;
        for record in &batch.records {
            if !matches!(record.event, Event::Transaction(_)) {
                world.note(format_args!("{name} read {record:?} after {after}"));
            }
        }
        let node = self.client.machine.number;
        let mut ledger = world.feed();
        ledger.record(world, self.config, node, after.position, &batch);
        Ok(batch)
    }

    async fn advance(&self, number: usize, after: Cursor) -> Result<(), FeedError> {
        let Client { world, random, .. } = &self.client;
        let bytes_max = *random.pick(&[1, 4 << 10, 64 << 10, 1 << 20]);
        let ChangeBatch {
            mut records,
            mut next,
        } = self.read(after, bytes_max).await?;
        // A consumer may stop at any event, also in the middle of an entry.
        if !records.is_empty() && random.chance(20) {
            next.position = random.pick(&records).position;
            records.retain(|record| record.position <= next.position);
        }
        let consumer = &mut world.feed().consumers[number];
        if consumer.cursor == Some(after) {
            consumer.advance(world, &records, next);
        }
        Ok(())
    }

    /// Reads all events that this node has.
    async fn audit(&self) -> Result<(), Failure> {
        let end = self.feed.start(FeedStart::Now).await?;
        let mut cursor = self.feed.start(FeedStart::Beginning).await?;
        while cursor.position < end.position {
            cursor = self.read(cursor, 256 << 10).await?.next;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let node = self.client.machine.number;
        self.client.world.feed().set_audited(node);
        Ok(())
    }

    /// Reads the tables from a new checkpoint, because a backup needs a real thread.
    async fn copy_database(&self) -> Result<DatabaseCopy, Failure> {
        let is_final = self.client.world.feed().is_auditing();
        let now = self.feed.start(FeedStart::Now).await?;
        self.admin.checkpoint().await?;
        let (index, sqlite) = read_checkpoint(&self.client.machine, self.id)?;
        if index < now.position.index {
            return Err(format!("the checkpoint at {index} precedes {now}").into());
        }
        Ok(DatabaseCopy {
            index,
            tables: Model::read(&sqlite).expect("the database has passed an integrity check"),
            is_final,
        })
    }
}
