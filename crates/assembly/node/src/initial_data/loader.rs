//! Loads the initial data from this node's source, or waits for the node that loads it.

use super::RETRY_INTERVAL;
use super::decision::{Requester, Step};
use super::handle::InitialData;
use super::state::{InitialState, View};
use crate::files::Announce;
use async_trait::async_trait;
use futures_util::future::LocalBoxFuture;
use sqlrep_backup::Store;
use sqlrep_backup::configuration::Configuration;
use sqlrep_backup::databases::Manifest;
use sqlrep_core::{ClusterId, Retry};
use sqlrep_disk::DiskError;
use sqlrep_engine::settings::{Candidate, Phase, Record};
use sqlrep_service::{ByteStream, FileError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time without contact after which another node replaces the loader.
const LOADER_SILENCE_MAX: Duration = Duration::from_secs(10);

const IGNORED: &str = "ignoring the initial data, because the cluster already has data";

/// A failure of a [`Source`].
pub type SourceError = Box<dyn std::error::Error + Send + Sync>;

/// A file or backup that a new cluster starts with.
#[async_trait(?Send)]
pub trait Source {
    /// Returns whether the cluster may start empty if this source has no data.
    fn is_optional(&self) -> bool;

    /// Returns the content from its beginning, or `None` if an optional source has no data. It is
    /// called only on the loader, once for each attempt.
    async fn open(&mut self) -> Result<Option<Box<dyn ByteStream>>, SourceError>;

    /// Returns the backup that [`open`](Self::open) has read, if it has named databases.
    fn named_databases(&self) -> Option<(&dyn Store, &Manifest)> {
        None
    }

    /// Returns the settings and users of the backup that [`open`](Self::open) has read.
    fn configuration(&self) -> Option<&Configuration> {
        None
    }

    /// Returns whether a database with an incomplete backup may get an earlier state, or none.
    fn accepts_loss(&self) -> bool {
        false
    }

    /// Returns the cluster whose backup [`open`](Self::open) has read.
    fn origin(&self) -> Option<ClusterId>;

    /// Called when the cluster has the content that was opened last, before clients can change it.
    async fn on_loaded(&mut self);

    /// Returns whether the source has nothing that `cluster` lacks, for example because it is that
    /// cluster's own backup.
    async fn is_redundant(&self, cluster: ClusterId) -> Result<bool, SourceError>;
}

/// The reason why the initial data wasn't loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InitialDataError {
    /// The source can't be read or is invalid. The cluster keeps waiting, so a retry is safe.
    #[error("{0}")]
    Source(SourceError),
    /// The request can't be recorded in the data directory. A retry is safe.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The cluster has other data. A retry is useless.
    #[error(
        "the initial data was not loaded, because the cluster has already been written to. Start \
         this node without the option to keep the cluster's database, which `sqlrep load` can \
         replace. Or start again with empty data directories, and give the option to a node that \
         forms the cluster"
    )]
    Preempted,
}

/// An attempt to load the initial data.
#[derive(Default)]
struct Attempt {
    origin: Option<ClusterId>,
    /// The checksum of the database, once that has been validated and converted.
    checksum: Option<u64>,
}

impl Attempt {
    /// Records the database that is about to be replicated (invariant 2).
    async fn announce(&mut self, state: &InitialState, checksum: u64) -> Result<(), FileError> {
        self.checksum = Some(checksum);
        let view = state.current_view().await.ok_or(FileError::NoLeader)?;
        if view.checksum.is_some() || !view.record().is_pending_on(state.peers.node) {
            return Err(FileError::Conflict);
        }
        let origin = self.origin.map(|cluster| cluster.0);
        let record = view.record().with_candidate(Candidate { checksum, origin });
        let replaced = state.replace_record(&view, record).await;
        replaced.map_err(FileError::Failed)
    }
}

impl InitialData {
    /// Returns whether this node has served the cluster's database before, so that its source is
    /// not needed. It doesn't contact other nodes.
    fn is_established(&self) -> bool {
        let has_data = |view: View| view.checksum.is_some() && view.phase() != Some(Phase::Pending);
        !self.state.is_requesting() && self.state.local_view().is_some_and(has_data)
    }

    /// Returns once the cluster has its initial data, from `source` or from another node. The node
    /// must have been started with `has_initial_data`.
    pub fn load<'a>(
        &'a self,
        source: &'a mut dyn Source,
    ) -> LocalBoxFuture<'a, Result<(), InitialDataError>> {
        let loader = Loader {
            handle: self,
            state: &self.state,
            source,
            attempt: None,
            last_contact: Instant::now(),
            last_error: String::new(),
        };
        Box::pin(loader.run())
    }
}

struct Loader<'a> {
    handle: &'a InitialData,
    state: &'a InitialState,
    source: &'a mut dyn Source,
    /// The latest attempt of this process.
    attempt: Option<Attempt>,
    /// When the node that is loading last responded, or this node began to wait for it.
    last_contact: Instant,
    last_error: String,
}

impl Loader<'_> {
    async fn run(mut self) -> Result<(), InitialDataError> {
        let was_requesting = self.state.is_requesting();
        while !self.handle.is_established() {
            let Some(view) = self.state.current_view().await else {
                sleep(super::POLL_INTERVAL).await;
                self.last_contact = Instant::now();
                continue;
            };
            let requester = Requester {
                node: self.state.peers.node,
                is_requesting: self.state.is_requesting(),
                is_optional: self.may_skip_source(&view).await,
                has_fetched: self.attempt.is_some(),
            };
            let record = view.settings.initial_data.as_ref();
            let step = requester.next_step(record, view.checksum.is_some());
            self.state.set_requesting(step != Step::Accept)?;
            match step {
                Step::Accept => break,
                Step::Claim => self.claim(&view).await,
                Step::Load => Box::pin(self.load(&view)).await?,
                Step::Wait => self.wait(&view).await,
                Step::Reject => self.reject(&view).await?,
            }
            if step != Step::Wait {
                self.last_contact = Instant::now();
            }
        }
        self.log_outcome(was_requesting);
        Ok(())
    }

    /// Another node may have found no data because its source is a different one, or because its
    /// download failed. This node's source then counts, as long as the cluster is empty.
    async fn may_skip_source(&self, view: &View) -> bool {
        let is_untried = self.attempt.is_none() && self.state.is_requesting();
        if !self.source.is_optional() || !is_untried || view.phase() != Some(Phase::Empty) {
            return self.source.is_optional();
        }
        match self
            .source
            .is_redundant(self.state.peers.member.cluster())
            .await
        {
            Ok(true) => {}
            Ok(false) if view.checksum.is_none() => return false,
            Ok(false) => tracing::warn!("{IGNORED}"),
            Err(error) => tracing::warn!(%error, "failed to check for initial data; ignoring it"),
        }
        true
    }

    async fn claim(&mut self, view: &View) {
        let record = view.record().claimed_by(self.state.peers.node);
        self.record(view, record).await;
    }

    async fn wait(&mut self, view: &View) {
        let name = view.record().loader();
        let mut members = self.state.peers.member.status().members.into_keys();
        if let Some(loader) = members.find(|node| Some(node.name()) == name)
            && self.state.can_load(loader).await
        {
            self.last_contact = Instant::now();
        }
        if self.last_contact.elapsed() < LOADER_SILENCE_MAX {
            return sleep(RETRY_INTERVAL).await;
        }
        tracing::warn!("the node that was loading the initial data has stopped; taking over");
        self.claim(view).await;
        self.last_contact = Instant::now();
    }

    async fn load(&mut self, view: &View) -> Result<(), InitialDataError> {
        // If an earlier process installed the database, an attempt is made anyway. It changes
        // nothing, but shows whether the source still has that content.
        if let (Some(checksum), Some(attempt)) = (view.checksum, &mut self.attempt) {
            if attempt.checksum.take() == Some(checksum) {
                self.source.on_loaded().await;
            }
            self.record(view, view.record().settled(checksum)).await;
            return Ok(());
        }
        let content = self.source.open().await.map_err(InitialDataError::Source)?;
        let attempt = self.attempt.get_or_insert_default();
        attempt.origin = self.source.origin();
        let Some(content) = content else {
            if view.checksum.is_none() {
                self.record(view, view.record().with_phase(Phase::Empty))
                    .await;
            }
            return Ok(());
        };
        let state = self.state;
        let announce: Announce<'_> =
            Box::new(move |checksum| Box::pin(attempt.announce(state, checksum)));
        let (handle, named) = (self.handle, self.source.named_databases());
        let accepts_loss = self.source.accepts_loss();
        let configuration = self.source.configuration();
        let loaded = async {
            if let Some(saved) = configuration.filter(|_| view.checksum.is_none()) {
                Box::pin(handle.restore_configuration(saved)).await?;
            }
            if let Some((root, manifest)) = named.filter(|_| view.checksum.is_none()) {
                handle.named.restore(root, manifest, accepts_loss).await?;
            }
            handle.loads.load_initial(content, announce).await
        };
        match loaded.await {
            Ok(()) => {}
            // The next view shows what came first.
            Err(FileError::Conflict) => sleep(RETRY_INTERVAL).await,
            Err(error) if error.retry() == Retry::Useless => {
                return Err(InitialDataError::Source(error.into()));
            }
            Err(error) => self.pause_after(error.to_string()).await,
        }
        Ok(())
    }

    async fn reject(&mut self, view: &View) -> Result<(), InitialDataError> {
        let is_redundant = self.source.is_redundant(self.state.peers.member.cluster());
        if is_redundant.await.map_err(InitialDataError::Source)? {
            return Ok(self.state.set_requesting(false)?);
        }
        if view.phase() != Some(Phase::Unrequested) {
            return Err(InitialDataError::Preempted);
        }
        // The swap fails if the data is that of a node that has claimed the cluster since.
        self.record(view, view.record().with_phase(Phase::Preempted))
            .await;
        Ok(())
    }

    /// Tries to replace the record. The next view shows the outcome.
    async fn record(&mut self, view: &View, record: Record) {
        if let Err(error) = self.state.replace_record(view, record).await {
            self.pause_after(error).await;
        }
    }

    async fn pause_after(&mut self, error: String) {
        if error != self.last_error {
            tracing::warn!(%error, "failed to load the initial database; retrying");
            self.last_error = error;
        }
        sleep(RETRY_INTERVAL).await;
    }

    fn log_outcome(&self, was_requesting: bool) {
        let Some(view) = self.state.local_view() else {
            return;
        };
        match (view.phase(), view.record().loader()) {
            (Some(Phase::Loaded), Some(loader))
                if was_requesting && loader != self.state.peers.node.name() =>
            {
                tracing::warn!(
                    "the cluster has the initial data of node {loader}; this node's source was \
                     neither loaded nor compared with it"
                );
            }
            (Some(Phase::Loaded), Some(loader)) => {
                tracing::info!(%loader, "the cluster has loaded its initial database");
            }
            (Some(Phase::Empty), _) => {}
            _ => tracing::warn!("{IGNORED}"),
        }
    }
}
