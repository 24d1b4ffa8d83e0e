//! Gives an upgraded cluster the settings that are on in a new cluster.
//!
//! The leader waits until every member runs this release. Until then a node may still be
//! downgraded, and the previous release drops the record that an operator has turned a setting off.

use sqlrep_engine::peer::Peers;
use sqlrep_engine::settings::{ClusterSettings, SharedSettings};
use sqlrep_sql::Rules;
use std::time::Duration;

/// Timeout for the change of the settings.
const CHANGE_MAX: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for as long as the node does, because a new node may yet join an old cluster.
pub(crate) async fn apply_safe_defaults(peers: Peers, settings: SharedSettings) {
    loop {
        settings
            .wait_until(|current| current.with_safe_defaults() != *current)
            .await;
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Err(error) = attempt(&peers).await {
            tracing::info!(%error, "failed to turn on the settings of a new cluster; retrying");
        }
    }
}

async fn attempt(peers: &Peers) -> Result<(), String> {
    // Only the leader has a current handshake with every member.
    let status = peers.member.status();
    if status.leader != Some(peers.node) || !peers.is_caught_up() || !peers.all_support(Rules::V11)
    {
        return Ok(());
    }

    let current = ClusterSettings::decode(&status.settings).map_err(|error| error.to_string())?;
    let safe = current.with_safe_defaults();
    if safe == current {
        return Ok(());
    }

    // The change fails if an operator's change has come first.
    let to = safe.encode().into();
    let changed = peers
        .member
        .change_settings(status.settings, to, CHANGE_MAX);
    changed.await.map_err(|error| error.to_string())?;
    for setting in safe.differences(&current) {
        tracing::info!("all nodes are upgraded, so {} is now on", setting.name);
    }
    Ok(())
}
