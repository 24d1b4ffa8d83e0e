//! Chooses and lengthens the cluster setting `backup_retention`.
//!
//! A new or upgraded cluster has no retention, and its leader deletes nothing. Once every member
//! has announced its own value in the handshake, the longest becomes the setting, which then keeps
//! earlier releases out of the cluster.
//!
//! Invariant: only the operator's change of the setting shortens the retention.

use sqlrep_engine::peer::Peers;
use sqlrep_engine::settings::{BACKUP_RETENTION, ClusterSettings, Retention};
use std::time::Duration;

/// Timeout for one exchange with the other members.
const STEP_MAX: Duration = Duration::from_secs(10);

/// Changes the retention through the log.
#[derive(Clone)]
pub struct RetentionChanges {
    pub peers: Peers,
    /// This node's proposal.
    pub own: Option<Retention>,
}

impl RetentionChanges {
    /// Gives the cluster a retention if it has none, and makes it at least `minimum`. A retry is
    /// safe.
    pub async fn choose(&self, minimum: Option<Retention>) -> Result<(), String> {
        let current = ClusterSettings::decode(&self.peers.member.status().settings);
        let proposed = match current.map_err(|error| error.to_string())?.backup_retention {
            Some(_) => None,
            None => self.peers.survey_retention(STEP_MAX).await?,
        };
        self.lengthen(proposed, minimum).await
    }

    /// Makes the retention at least `minimum`. A cluster that has none also considers `proposed`
    /// and this node's proposal. This doesn't count as a change of a restored cluster.
    pub(super) async fn lengthen(
        &self,
        proposed: Option<Retention>,
        minimum: Option<Retention>,
    ) -> Result<(), String> {
        let member = &self.peers.member;
        let from = member.status().settings;
        let mut settings = ClusterSettings::decode(&from).map_err(|error| error.to_string())?;
        let current = settings.backup_retention;
        let base = current.or(proposed.max(self.own));
        let Some(longest) = base.max(minimum).filter(|it| Some(*it) != current) else {
            return Ok(());
        };
        self.peers.check_no_member_ignores(BACKUP_RETENTION)?;
        settings.backup_retention = Some(longest);
        let changed = member.change_settings(from, settings.encode().into(), STEP_MAX);
        changed.await.map_err(|error| error.to_string())?;
        tracing::info!("the cluster's {BACKUP_RETENTION} is now {longest}");
        let applied = member.catch_up(STEP_MAX).await;
        applied.map(drop).map_err(|error| error.to_string())
    }
}
