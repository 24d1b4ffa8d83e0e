//! Negotiates features between releases, so that a cluster can be upgraded one node at a time. A
//! cluster uses only the SQL execution rules that all of its members support.
//!
//! In the handshake, a node announces the newest rules that it supports as a suffix of its release
//! string: `v0.1.0+rules.2`. A release without that suffix supports only version 1. The same is
//! assumed of a member that has not connected since this node started, unless the log already
//! contains newer rules.

use super::peers::Peers;
use super::sql_memory;
use crate::RELEASE;
use crate::machine::{Kind, Machine, Member};
use crate::settings::{StoredSettings, switch_rules};
use futures_util::future::join_all;
use sqlrep_core::NodeId;
use sqlrep_sql::Rules;
use sqlrep_transport_tcp::TcpTransport;
use std::sync::Arc;
use std::time::Duration;

const MARK: &str = "+rules.";

/// Announced by releases that support database loads and settings changes through the log.
const LOADS: &str = "+loads";

/// Announced by releases that accept a voucher on the client lane.
const VOUCHERS: &str = "+vouchers";

/// Timeout for contacting a member in order to learn its release.
const CONTACT_MAX: Duration = Duration::from_secs(2);

/// Returns the release string that this node announces in the handshake.
pub(crate) fn release_string(newest: Rules, sql_memory_bytes: u64) -> String {
    let memory = sql_memory::announce(sql_memory_bytes);
    format!(
        "{RELEASE}{LOADS}{VOUCHERS}{memory}{MARK}{}",
        newest.number()
    )
}

/// Returns the newest rules that both this node and `release` support, or `None` if `release`
/// announces no rules.
fn parse_rules(release: &str) -> Option<Rules> {
    let (_, number) = release.split_once(MARK)?;
    let number: u8 = number.parse().ok()?;
    Rules::from_number(number.min(Rules::default().number()))
}

/// Returns whether a node of this release can apply load and settings entries.
fn supports_loads(release: &str) -> bool {
    release.contains(LOADS)
}

/// Returns whether a node of this release accepts a voucher. An earlier release would close the
/// connection.
pub(crate) fn reads_vouchers(release: &str) -> bool {
    release.contains(VOUCHERS)
}

/// Checks whether a node of this release may connect to a cluster with these settings. An earlier
/// release would ignore the settings that it doesn't know: it would serve drivers without foreign
/// keys, for example, and would drop those settings when it changes a limit.
pub(crate) fn check_release(release: &str, settings: &StoredSettings) -> Result<(), String> {
    match settings.unsupported_switch(parse_rules(release).unwrap_or(Rules::V1)) {
        Some(name) => Err(format!(
            "the cluster setting {name} is on, which that release doesn't support; upgrade the node"
        )),
        None => Ok(()),
    }
}

impl Peers {
    /// Fails unless every member is known to support a change of the switch `name`.
    pub(crate) async fn check_members_support_switch(
        &self,
        name: &str,
        wait_max: Duration,
    ) -> Result<(), String> {
        let cluster = self.member.membership().borrow().clone();
        let checks = cluster.members.keys().map(|node| async move {
            let problem = match self.rules_of_member(*node, wait_max).await {
                Some(rules) if rules >= switch_rules(name) => return Ok(()),
                Some(_) => "runs an earlier release; upgrade it first",
                None => "is unreachable, and its release is unknown; start or remove it first",
            };
            Err(format!(
                "{name} can't be changed until all nodes run this release: node {node} {problem}"
            ))
        });
        join_all(checks).await.into_iter().collect()
    }

    /// Returns the newest rules that `node` supports, or `None` if its release is unknown.
    pub(crate) async fn rules_of_member(&self, node: NodeId, wait_max: Duration) -> Option<Rules> {
        let Some(tcp) = self.tcp.as_ref().filter(|_| node != self.node) else {
            return Some(self.rules_max);
        };
        // Followers don't normally connect to each other, so the last handshake may be outdated.
        if let Err(error) = self.describe(node, wait_max.min(CONTACT_MAX)).await {
            tracing::debug!(%node, %error, "failed to contact a member to learn its release");
        }
        Some(parse_rules(&tcp.release_of(node)?).unwrap_or(Rules::V1))
    }

    /// Returns whether `node` supports `rules`, and the requests that were added with them.
    /// Version 5 added forwarded write batches and named COMMITs. Without handshakes, all members
    /// are assumed to run this release.
    pub(crate) fn supports(&self, node: NodeId, rules: Rules) -> bool {
        self.tcp.as_ref().is_none_or(|tcp| {
            let release = tcp.release_of(node);
            release.and_then(|release| parse_rules(&release)) >= Some(rules)
        })
    }

    /// Fails if a member runs an earlier release that cannot apply an entry containing `what`. Such
    /// an entry would take the member out of service. A member that has not connected since this
    /// node started is assumed to run this release.
    pub(crate) fn check_members_support(&self, what: &str) -> Result<(), String> {
        let Some(tcp) = &self.tcp else {
            return Ok(());
        };
        let cluster = self.member.membership().borrow().clone();
        let is_old = |node: &&NodeId| {
            let release = tcp.release_of(**node);
            **node != self.node && release.is_some_and(|release| !supports_loads(&release))
        };
        match cluster.members.keys().find(is_old) {
            None => Ok(()),
            Some(node) => Err(format!(
                "node {node} runs an earlier release that cannot replicate {what} through the \
                 log; upgrade it first"
            )),
        }
    }
}

/// Lets the state machine, while this node is the leader, look up the rules that all members
/// support. Without handshakes, all members are assumed to run this release.
pub(crate) fn follow(
    machine: &Machine,
    own: Rules,
    member: &Member,
    tcp: Option<&Arc<TcpTransport>>,
) {
    let Kind::Statement(machine) = &machine.kind else {
        return;
    };
    let (cluster, tcp) = (member.membership(), tcp.map(Arc::downgrade));
    let this = member.status().node;
    machine.set_rules_provider(move || {
        let Some(tcp) = &tcp else { return Some(own) };
        let tcp = tcp.upgrade()?;
        let cluster = cluster.borrow().clone();
        let others = cluster.members.keys().filter(|node| **node != this);
        let mut known = own;
        for node in others {
            known = known.min(parse_rules(&tcp.release_of(*node)?)?);
        }
        Some(known)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_switch_keeps_out_the_releases_that_lack_it() {
        let rejected = |settings: &StoredSettings| {
            let releases = ["v0.1.0", "v0.1.0+rules.6", "v0.1.0+rules.7"];
            releases.map(|release| check_release(release, settings).is_err())
        };
        assert_eq!(rejected(&StoredSettings::default()), [false; 3]);
        let mut settings = StoredSettings::for_new_cluster(Rules::default());
        assert_eq!(rejected(&settings), [true, false, false]);
        settings.change_feed = true;
        assert_eq!(rejected(&settings), [true, true, false]);
        let why = check_release("v0.1.0+rules.6", &settings).unwrap_err();
        assert!(why.contains("change_feed"), "{why}");
    }

    #[test]
    fn rules_are_parsed_from_the_release_and_capped_at_ours() {
        for (release, rules) in [
            ("v0.1.0", None),
            ("v0.1.0+rules.1", Some(Rules::V1)),
            ("v0.1.0+rules.2", Some(Rules::V2)),
            ("v9.0.0+rules.200", Some(Rules::default())),
            ("v0.1.0+rules.x", None),
            ("v0.1.0+rules.0", None),
        ] {
            assert_eq!(parse_rules(release), rules, "{release}");
        }
        assert_eq!(parse_rules(&release_string(Rules::V2, 1)), Some(Rules::V2));
        assert!(
            reads_vouchers(&release_string(Rules::V1, 1))
                && !reads_vouchers("v0.1.0+loads+rules.4")
        );
        assert!(supports_loads(&release_string(Rules::V1, 1)) && !supports_loads("v0.1.0+rules.2"));
    }
}
