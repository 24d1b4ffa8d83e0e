//! Decides whether a new cluster takes its time zone from the machine that forms it.

use crate::NodeOptions;
use sqlrep_engine::peer::Peers;
use sqlrep_engine::settings::{LOCAL_TIME, switch_rules};

/// Returns whether `options` leave the time zone to the machine. A simulated node has no machine.
pub(crate) fn leaves_time_zone_open(options: &NodeOptions) -> bool {
    options.platform.is_none() && !options.cluster_settings.contains_key(LOCAL_TIME)
}

/// Returns whether all founders adopt the zone of the genesis entry. An earlier release would stop.
/// The founders have all probed each other, so their releases are known.
pub(crate) fn founders_adopt_time_zone(peers: &Peers) -> bool {
    peers.all_support(switch_rules(LOCAL_TIME))
}
