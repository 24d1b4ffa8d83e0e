//! Starting on rqlited's data directory.
//!
//! sqlrep doesn't read rqlite's Raft log, so it can't tell which node has the newest data. It takes
//! the data over only if all voters have the same data, or if the operator has chosen one node's
//! database with `--init-from`.
//!
//! ```text
//!   digest of db.sqlite ─► compare with the other voters ─┬► different: exit
//!                                                         └► equal: write the record ─►
//!     one node forms a cluster alone and loads its db.sqlite; the others join that node
//! ```
//!
//! # Invariants
//!
//! 1. rqlite's files are never modified, and nothing is written before the comparison succeeds.
//! 2. No node serves clients before it has the loaded database, and none joins before the load (see
//!    `load_authorizer`). The record makes a restart continue in the same role.
//! 3. A node doesn't start if rqlite's database has changed since the takeover, because it would
//!    silently lack those changes.

mod check;
mod compare;
mod difference;
mod files;
mod load_authorizer;
mod record;

pub(crate) use check::check;
pub use check::is_initialized;

use crate::error::ServerError;
use crate::options::{Seed, ServerOptions};
use compare::Role;
use files::{Content, DATABASE};
use load_authorizer::LoadAuthorizer;
use record::{Phase, RECORD, Record};
use sqlrep_backup::Owner;
use sqlrep_node::{Node, NodeOptions};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between checks for the loaded database.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A takeover that hasn't finished on this node.
pub(crate) struct Takeover {
    record: Record,
    is_loaded: watch::Sender<bool>,
}

/// Adapts `options` to a data directory that has belonged to rqlited. On the first start, this
/// waits for the other nodes.
///
/// # Errors
///
/// Fails with instructions if the node must not start.
pub(crate) async fn prepare(options: &mut ServerOptions) -> Result<Option<Takeover>, ServerError> {
    let directory = options.node.directory.clone();
    let has_rqlite_data = files::is_complete(&directory);
    let record = match Record::load(&directory)? {
        Some(record) if has_rqlite_data => Some(check_unchanged(&directory, record).await?),
        None if has_rqlite_data && !is_initialized(&directory) => begin(options).await?,
        other => other,
    };
    let Some(record) = record else {
        return Ok(None);
    };
    options.node.origin = Some(record.origin.clone());
    if record.phase == Phase::Done && !has_rqlite_data {
        return Ok(None);
    }
    let (node, database) = (&mut options.node, Seed::File(directory.join(DATABASE)));
    let is_member = sqlrep_node::directory::has_cluster(&directory)?;
    match record.phase {
        Phase::Loading => options.seed = Some(database),
        Phase::Joining => options.seed = None,
        // Someone has deleted the files of a single node, which must not come up empty.
        Phase::Done if !is_member && record.join.is_empty() && node.forms_alone() => {
            options.seed.get_or_insert(database);
        }
        Phase::Done => {}
    }
    if !is_member && record.phase == Phase::Loading {
        (node.join, node.bootstrap_expect) = (Vec::new(), None);
    } else if !is_member && !record.join.is_empty() {
        node.join.retain(|address| !record.join.contains(address));
        node.join.extend(record.join.iter().cloned());
        node.bootstrap_expect = None;
    }
    if record.phase == Phase::Done {
        return Ok(None);
    }
    // rqlited's upload has no marker, and may be too old to be recognized by its content.
    let owners = [&node.backup_takeover[..], &[Owner::Unknown]].concat();
    let uploads = options.auto_backup.take();
    options.auto_backup = uploads.map(|uploads| uploads.with_takeover(owners));
    let is_loaded = watch::Sender::new(false);
    Ok(Some(Takeover { record, is_loaded }))
}

impl Takeover {
    /// Makes the node admit no other node until [`finish`](Self::finish) has succeeded.
    pub(crate) fn delay_joins(&self, node: &mut NodeOptions) {
        let (inner, is_loaded) = (node.join_authorizer.take(), self.is_loaded.subscribe());
        node.join_authorizer = Some(Arc::new(LoadAuthorizer { inner, is_loaded }));
    }

    /// Waits until the node has the database, and records that.
    pub(crate) async fn finish(self, node: &Node, directory: &Path) -> Result<(), ServerError> {
        node.entered().await?;
        while node.status().sqlite.pages == 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let phase = Phase::Done;
        Record {
            phase,
            ..self.record
        }
        .save(directory)?;
        self.is_loaded.send_replace(true);
        tracing::info!("took over rqlite's data; rqlite's files are unchanged and no longer used");
        Ok(())
    }
}

/// Determines and records this node's role. Returns `None` if the operator has named a file other
/// than rqlite's database as the initial database.
async fn begin(options: &ServerOptions) -> Result<Option<Record>, ServerError> {
    let directory = &options.node.directory;
    let chosen = match &options.seed {
        Some(Seed::File(file)) if files::is_database_of(file, directory) => true,
        Some(Seed::File(_)) => return Ok(None),
        _ => false,
    };
    let content = read_content(directory).await?;
    let (phase, origin, join) = match chosen {
        true => (Phase::Loading, compare::CHOSEN.to_owned(), Vec::new()),
        false => match compare::compare(&options.node, &content).await? {
            Role::Load { others } => (Phase::Loading, content.digest.clone(), others),
            Role::Join { address, origin } => (Phase::Joining, origin, vec![address]),
        },
    };
    let record = Record {
        phase,
        origin,
        join,
        digest: content.digest,
        stamp: content.stamp,
    };
    record.save(directory)?;
    Ok(Some(record))
}

/// Enforces invariant 3. The database is read only if its files have another size or time.
async fn check_unchanged(directory: &Path, mut record: Record) -> Result<Record, ServerError> {
    if files::stamp(directory) == record.stamp {
        return Ok(record);
    }
    let content = read_content(directory).await?;
    if content.digest != record.digest {
        return Err(ServerError::RqliteData(format!(
            "rqlite's database in {} has changed since sqlrep took it over. To take it over again \
             and lose what was written through sqlrep, stop all nodes and delete {RECORD}, \
             identity, log, db and tmp from each data directory. To keep sqlrep's data instead, \
             move {DATABASE} and {DATABASE}-wal out of this directory",
            directory.display()
        )));
    }
    record.stamp = content.stamp;
    record.save(directory)?;
    Ok(record)
}

async fn read_content(directory: &Path) -> Result<Content, ServerError> {
    let owned = directory.to_owned();
    let read = tokio::task::spawn_blocking(move || Content::read(&owned)).await;
    let read = read.map_err(|error| error.to_string());
    read.and_then(|read| read.map_err(|error| error.to_string()))
        .map_err(|why| {
            let file = directory.join(DATABASE);
            ServerError::RqliteData(format!(
                "failed to read rqlite's database {}: {why}",
                file.display()
            ))
        })
}
