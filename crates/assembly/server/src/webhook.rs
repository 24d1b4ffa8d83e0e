//! Runs the webhook next to a node, and checks that the leader is able to deliver.

use crate::error::ServerError;
use crate::options::ServerOptions;
use sqlrep_env::Env;
use sqlrep_node::Node;
use sqlrep_service::{FeedError, Role};
use sqlrep_webhook::Delivery;
use std::time::Duration;

/// The cluster setting that turns the change feed on.
const SETTING: &str = "change_feed";

/// The name under which a node advertises that it has a webhook. The endpoint itself is not
/// advertised, because it may contain secrets.
const ADVERTISED: &str = "webhook";

/// Interval and timeout of the check of the leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Adds what a webhook needs to the options of the node.
pub(crate) fn prepare(options: &mut ServerOptions) -> Result<(), ServerError> {
    if options.webhook.is_none() {
        return Ok(());
    }
    let node = &mut options.node;
    let setting = node.cluster_settings.entry(SETTING.to_owned());
    if setting.or_insert_with(|| true.to_string()) == "false" {
        return Err(ServerError::Options(format!(
            "a webhook (--cdc-config) needs the change feed, but {SETTING} is set to false"
        )));
    }
    let advertised = &mut node.advertised;
    advertised.insert(ADVERTISED.to_owned(), "configured".to_owned());
    Ok(())
}

/// Starts the webhook on the current runtime, if one is configured.
pub(crate) fn start(node: &Node, options: &ServerOptions) -> Option<Delivery> {
    let webhook = options.webhook.clone()?;
    let feed = node.admin().change_feed();
    let feed = feed.expect("a node has a change feed, even while that feed is off");
    let (node_id, clock) = (node.id().to_string(), Env::real().clock);
    Some(Delivery::start(webhook, feed, node_id, clock))
}

/// Reports whenever the leader can't begin to deliver, because it has no webhook or the change feed
/// is off. Never returns.
pub(crate) async fn watch_leader(node: &Node, delivery: &Delivery) {
    let admin = node.admin();
    let mut was_off = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let status = admin.status();
        // Only the leader is sure to know the current setting, and even the leader needs a moment
        // to apply its flags.
        let is_on = admin
            .change_feed()
            .is_some_and(|feed| feed.status().enabled);
        let is_off = status.role == Role::Leader && !is_on;
        if std::mem::replace(&mut was_off, is_off) && is_off {
            delivery.report_leader_failure(Some(FeedError::Disabled.to_string()));
            continue;
        }
        let Some(leader) = status.leader.map(|leader| leader.id) else {
            continue;
        };
        let advertised = admin.advertised_address(leader, ADVERTISED, CHECK_INTERVAL);
        // An unreachable leader is reported elsewhere.
        if let Ok(advertised) = advertised.await {
            delivery.report_leader_failure(advertised.is_none().then(|| {
                format!("the leader {leader} has no webhook; start every voter with --cdc-config")
            }));
        }
    }
}
