//! Changes the cluster settings at run time, on request or because this node was restarted with a
//! new value for one of the [`SWITCHES`].
//!
//! A switch in a node's options is applied once, at the start at which it first appears with that
//! value. Applying it at every start would make nodes with different command lines overwrite each
//! other, and would undo `sqlrep settings`. The `identity` file therefore records the switches that
//! the node has dealt with.

use super::admin_error;
use crate::NodeError;
use crate::directory::{Identity, IdentityWriter};
use sqlrep_engine::peer::Peers;
use sqlrep_engine::settings::{
    BACKUP_RETENTION, ClusterSettings, DEFAULT_ALIASES, SERVICES, SWITCHES, SharedSettings, Values,
};
use sqlrep_service::AdminError;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Timeout for one attempt to apply the options.
const ATTEMPT_MAX: Duration = Duration::from_secs(10);

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Changes the cluster settings through the log.
pub(crate) struct SettingsChanges {
    peers: Peers,
    settings: SharedSettings,
    is_configuring: AtomicBool,
    /// Whether the first attempt of a [`RetentionOption`](super::RetentionOption) is still to end.
    pub(super) is_choosing_retention: AtomicBool,
}

impl SettingsChanges {
    pub(crate) fn new(peers: Peers, settings: SharedSettings, options: &SettingOptions) -> Self {
        Self {
            peers,
            settings,
            is_configuring: AtomicBool::new(options.has_pending()),
            is_choosing_retention: AtomicBool::new(false),
        }
    }

    /// Returns whether the node is still applying its options to the cluster settings.
    pub(super) fn is_configuring(&self) -> bool {
        self.is_configuring.load(Ordering::Acquire)
            || self.is_choosing_retention.load(Ordering::Acquire)
    }

    /// Implements [`Admin::change_settings`](sqlrep_service::Admin::change_settings).
    pub(crate) async fn change(
        &self,
        values: &Values,
        wait_max: Duration,
    ) -> Result<Values, AdminError> {
        let from = self.peers.member.status().settings;
        let rejected = |error: NodeError| AdminError::Rejected(error.to_string());
        let current = ClusterSettings::decode(&from).map_err(rejected)?;
        let mut changed = current.with(values).map_err(rejected)?;
        let differences = changed.differences(&current);
        if let Some(fixed) = differences.iter().find(|differs| differs.is_fixed()) {
            let (name, stands) = (&fixed.name, &fixed.stands);
            return Err(AdminError::Rejected(format!(
                "{name} is {stands} and cannot be changed after the cluster is formed"
            )));
        }
        if changed.default_aliases != current.default_aliases {
            self.check_aliases(&changed, wait_max).await?;
        }
        let names = differences.iter().map(|one| &*one.name);
        for switch in names.filter(|name| SWITCHES.contains(name)) {
            let checked = self.peers.check_members_support_switch(switch, wait_max);
            checked.await.map_err(AdminError::Rejected)?;
        }
        if current.backup_retention.is_none() && changed.backup_retention.is_some() {
            let checked = match current.is_loading() {
                true => self.peers.check_no_member_ignores(BACKUP_RETENTION),
                false => self.peers.survey_retention(wait_max).await.map(drop),
            };
            checked.map_err(AdminError::Rejected)?;
        }
        if changed.services != current.services {
            let checked = self.peers.check_no_member_ignores(SERVICES);
            checked.map_err(AdminError::Rejected)?;
        }
        if !differences.is_empty() {
            changed.mark_reconfigured();
        }
        let to = changed.encode().into();
        let done = self.peers.member.change_settings(from, to, wait_max).await;
        done.map_err(admin_error)?;
        // The client's next request to this node should see the change. It is committed either way.
        if let Err(error) = self.peers.member.catch_up(wait_max).await {
            tracing::debug!(%error, "this node has not applied the new cluster settings yet");
        }
        Ok(changed.describe())
    }

    /// Implements [`Catalog::claim_default`](sqlrep_service::catalog::Catalog::claim_default).
    ///
    /// This doesn't count as a reconfiguration, with which a client that only reads a restored
    /// cluster would make it take over the backup.
    pub(crate) async fn claim_default(
        &self,
        alias: &str,
        wait_max: Duration,
    ) -> Result<(), AdminError> {
        let member = &self.peers.member;
        let rejected = |error: NodeError| AdminError::Rejected(error.to_string());
        let values = Values::from([(DEFAULT_ALIASES.to_owned(), alias.to_owned())]);
        loop {
            let from = member.status().settings;
            let current = ClusterSettings::decode(&from).map_err(rejected)?;
            if current.databases || current.aliases().next().is_some() {
                return Ok(());
            }
            let to = current.with(&values).map_err(rejected)?.encode().into();
            let claimed = member.change_settings(from.clone(), to, wait_max).await;
            let caught_up = member.catch_up(wait_max).await;
            caught_up.map_err(|_| AdminError::NoLeader)?;
            // Otherwise this change or a concurrent one has taken effect.
            if member.status().settings == from {
                return claimed.map_err(admin_error);
            }
        }
    }

    /// Fails if `settings` would hide a database from dqlite's clients.
    async fn check_aliases(
        &self,
        settings: &ClusterSettings,
        wait_max: Duration,
    ) -> Result<(), AdminError> {
        let member = &self.peers.member;
        member
            .catch_up(wait_max)
            .await
            .map_err(|_| AdminError::NoLeader)?;
        let catalog = member.catalog().borrow().clone();
        (settings.check_aliases_against(|name| catalog.find(name).is_some()))
            .map_err(AdminError::Rejected)
    }
}

/// What remains to be done about the cluster settings in this node's options once it has caught up
/// with its cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SettingOptions {
    /// The switches to apply to the cluster.
    pending: Values,
    /// The settings of a node that is not a member yet. A cluster that it joins overrides them.
    proposed: Values,
}

impl SettingOptions {
    /// Compares the settings that the options name with `identity`, and updates `identity` with
    /// those that need no change to the cluster.
    pub(crate) fn reconcile(named: &Values, identity: &mut Identity) -> Result<Self, NodeError> {
        let wanted = identity.settings.with(named)?;
        let differences = wanted.differences(&identity.settings);
        if let Some(fixed) = differences.iter().find(|differs| differs.is_fixed()) {
            return Err(NodeError::rejected(format!(
                "the cluster setting {} is {} and can't be changed to {}: it is fixed when a \
                 cluster is formed",
                fixed.name, fixed.stands, fixed.asked
            )));
        }
        let (mut given, mut options) = (wanted.describe(), Self::default());
        given.retain(|name, _| named.contains_key(name));
        if identity.cluster.0 == 0 {
            identity.settings = wanted;
            options.proposed.clone_from(&given);
        } else {
            for differs in differences {
                let is_new = identity.switches.get(&differs.name) != Some(&differs.asked);
                if is_new && SWITCHES.contains(&&*differs.name) {
                    given.remove(&differs.name);
                    options.pending.insert(differs.name, differs.asked);
                } else {
                    warn_overridden(&differs.name, &differs.stands, &differs.asked);
                }
            }
            // A flag that keeps a safe default off must reach the cluster before the upgrade ends.
            let is_undecided = |name: &String, _: &mut String| identity.settings.is_undecided(name);
            options.pending.extend(given.extract_if(.., is_undecided));
        }
        given.retain(|name, _| SWITCHES.contains(&&**name));
        identity.switches = given;
        Ok(options)
    }

    /// Returns whether the options ask for a change to the cluster.
    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Applies the pending switches, and retries until that succeeds. The node doesn't report that
    /// it is ready before the first attempt has ended.
    pub(crate) async fn apply(
        mut self,
        changes: Arc<SettingsChanges>,
        identity: Arc<IdentityWriter>,
    ) {
        self.compare_with_cluster(&changes).await;
        if !self.has_pending() {
            return;
        }
        let mut reported = None;
        loop {
            if changes.peers.member.catch_up(ATTEMPT_MAX).await.is_ok() {
                let changed = changes.change(&self.pending, ATTEMPT_MAX).await;
                let Err(error) = changed else { break };
                changes.is_configuring.store(false, Ordering::Release);
                let error = error.to_string();
                if reported.as_ref() != Some(&error) {
                    tracing::warn!(
                        settings = ?self.pending,
                        %error,
                        "failed to apply this node's flags to the cluster; retrying"
                    );
                }
                reported = Some(error);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        tracing::info!(settings = ?self.pending, "applied this node's flags to the cluster");
        loop {
            let applied = self.pending.clone();
            let stored = identity.update(|identity| identity.switches.extend(applied));
            let is_stored = stored.await;
            changes.is_configuring.store(false, Ordering::Release);
            if is_stored {
                return;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Warns about the proposed settings that the cluster overrides, and makes those pending that
    /// it hasn't decided yet.
    async fn compare_with_cluster(&mut self, changes: &SettingsChanges) {
        if self.proposed.is_empty() {
            return;
        }
        // Earlier entries of the log may hold settings that have been changed since.
        while !changes.peers.is_caught_up() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let settings = changes.settings.get();
        let current = settings.describe();
        for (name, asked) in &self.proposed {
            if settings.is_undecided(name) {
                self.pending.insert(name.clone(), asked.clone());
            } else if current[name] != *asked {
                warn_overridden(name, &current[name], asked);
            }
        }
    }
}

fn warn_overridden(name: &str, current: &str, asked: &str) {
    tracing::warn!(
        "the cluster's {name} is {current}, but this node was started with {asked}; run \
         `sqlrep settings {name}={asked}` to change it"
    );
}
