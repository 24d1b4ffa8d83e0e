//! Keeps the record in line with the sources that the members were started with.

use super::RETRY_INTERVAL;
use super::state::{InitialState, View};
use bytes::Bytes;
use futures_util::future::join_all;
use sqlrep_core::{CatalogChange, NodeId};
use sqlrep_engine::settings::{ClusterSettings, Phase, Record};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for contacting another member.
const CONTACT_MAX: Duration = Duration::from_secs(2);

/// Interval between log messages about a wait for the loader.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

impl InitialState {
    /// Returns whether `node` had a source at its last handshake, if there has been one.
    fn announces_source(&self, node: NodeId) -> Option<bool> {
        if node == self.peers.node {
            return Some(self.has_source);
        }
        Some(self.peers.tcp.as_ref()?.capabilities_of(node)?.initial_data)
    }

    /// Returns whether the member `node` is running and may have a source.
    pub(super) async fn can_load(&self, node: NodeId) -> bool {
        self.peers.describe(node, CONTACT_MAX).await.is_ok()
            && self.announces_source(node) != Some(false)
    }

    /// Adds the record to the settings of a new cluster. The founders have all probed each other.
    pub(crate) fn genesis_settings(&self, agreed: &[u8]) -> Bytes {
        let mut settings = ClusterSettings::decode(agreed).expect("this node encoded the settings");
        let members = self.peers.member.status().members.into_keys();
        let mut nodes = [self.peers.node].into_iter().chain(members);
        let loader = nodes.find(|node| self.announces_source(*node) == Some(true));
        settings.initial_data = Some(match loader {
            Some(loader) => Record::default().claimed_by(loader),
            None => Record::default(),
        });
        settings.encode().into()
    }

    /// Ends the wait for this node, which was restarted without its source, unless another member
    /// is going to take over.
    async fn withdraw(&self) -> Result<(), String> {
        let members = self.peers.member.status().members.into_keys();
        let others = members.filter(|node| *node != self.peers.node);
        let able = join_all(others.map(|node| self.can_load(node))).await;
        let view = self.current_view().await.ok_or("there is no leader")?;
        if able.contains(&true) || !view.record().is_pending_on(self.peers.node) {
            return Ok(());
        }
        if let Some(checksum) = view.checksum {
            return self
                .replace_record(&view, view.record().settled(checksum))
                .await;
        }
        // An incomplete restore must not pass for the cluster's data.
        let catalog = self.peers.member.catalog().borrow().clone();
        for database in catalog.live().map(|row| row.binding) {
            let now_ms = self.storage.env().clock.wall().0;
            let delete = CatalogChange::Delete { database, now_ms };
            let deleted = self.peers.member.change_catalog(delete, CONTACT_MAX).await;
            deleted.map_err(|error| error.to_string())?;
        }
        self.replace_record(&view, Record::default()).await?;
        tracing::warn!(
            "this node was restarted without its initial data; the cluster starts with an empty \
             database"
        );
        Ok(())
    }

    /// Records that this member was given a source after the cluster had been written to, so that
    /// the same options also work on a new disk.
    async fn ignore_source(&self, view: &View) -> Result<(), String> {
        if view.checksum.is_none() || self.is_requesting() {
            return Ok(());
        }
        self.replace_record(view, view.record().with_phase(Phase::Ignored))
            .await
    }
}

/// Runs until Raft stops.
pub(crate) async fn watch(state: Arc<InitialState>) {
    let (node, has_source) = (state.peers.node, state.has_source);
    let (mut cluster, mut reported) = (state.peers.member.membership(), Instant::now());
    loop {
        let settings = ClusterSettings::decode(&cluster.borrow_and_update().settings);
        let record = settings.ok().and_then(|settings| settings.initial_data);
        let updated = match record {
            Some(record) if record.is_pending_on(node) && !has_source => {
                Box::pin(state.withdraw()).await
            }
            Some(record) if record.phase == Phase::Pending && !record.is_pending_on(node) => {
                if reported.elapsed() >= REPORT_INTERVAL
                    && let Some(loader) = record.loader()
                {
                    reported = Instant::now();
                    tracing::info!(
                        "waiting for node {loader} to load the cluster's initial data; if that \
                         node has failed, restart it, or start another node with the data"
                    );
                }
                Ok(())
            }
            Some(record) if record.phase == Phase::Unrequested && has_source => {
                match state.local_view() {
                    Some(view) if view.record() == record => state.ignore_source(&view).await,
                    _ => Ok(()),
                }
            }
            _ => {
                if cluster.changed().await.is_err() {
                    return;
                }
                reported = Instant::now();
                continue;
            }
        };
        if let Err(error) = updated {
            tracing::info!(%error, "failed to update the record of the initial data; retrying");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
