//! The retention of the backup that a node's options request or propose.

use crate::{NodeError, NodeOptions};
use sqlrep_backup::Levels;
use sqlrep_engine::settings::{BACKUP_RETENTION, Retention};
use std::collections::BTreeMap;

impl NodeOptions {
    /// Fails if the options have an invalid retention.
    pub(crate) fn check_retention(&self) -> Result<(), NodeError> {
        let text = self.cluster_settings.get(BACKUP_RETENTION);
        text.map_or(Ok(()), |text| text.parse::<Retention>().map(drop))
    }

    /// Returns the settings that founders must agree on. Their retentions may differ.
    pub(crate) fn settings_without_retention(&self) -> BTreeMap<String, String> {
        let mut values = self.cluster_settings.clone();
        values.remove(BACKUP_RETENTION);
        values
    }

    /// Returns the retention that the operator has given this node. It must have been checked.
    pub(crate) fn requested_retention(&self) -> Option<Retention> {
        match self.cluster_settings.get(BACKUP_RETENTION) {
            Some(text) => text.parse().ok(),
            None => {
                (self.scheduled_retention()).filter(|it| *it != retention_of(&Levels::default()))
            }
        }
    }

    /// Returns this node's proposal for a cluster that has no retention yet.
    pub(crate) fn own_retention(&self) -> Option<Retention> {
        self.requested_retention().or(self.scheduled_retention())
    }

    fn scheduled_retention(&self) -> Option<Retention> {
        Some(retention_of(&self.backup.as_ref()?.levels))
    }
}

fn retention_of(levels: &Levels) -> Retention {
    match levels.delete {
        true => Retention::limited_to(levels.keep),
        false => Retention::FOREVER,
    }
}
