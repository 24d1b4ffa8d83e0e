//! Negotiates features between this release and the previous one, so that a cluster can be upgraded
//! one node at a time.
//!
//! In the handshake, a node announces its [`Capabilities`], including the newest SQL execution
//! rules that it supports. [`check_release`] rejects every older release, so a feature of the
//! previous release needs no check, even for a member that is down.

use super::peers::Peers;
use crate::settings::{BACKUP_RETENTION, ClusterSettings, Retention, switch_rules};
use futures_util::future::join_all;
use sqlrep_core::NodeId;
use sqlrep_host::duties::{RELEASE_TOO_OLD, common_rules, oldest_peer_rules};
use sqlrep_sql::Rules;
use sqlrep_transport_tcp::Capabilities;
use std::time::Duration;

/// Timeout for contacting a member in order to learn its release.
const CONTACT_MAX: Duration = Duration::from_secs(2);

/// Checks whether a node of `release` may connect to this node, whose newest rules are `own`.
pub fn check_release(release: &str, own: Rules, settings: &ClusterSettings) -> Result<(), String> {
    let peer = Capabilities::decode(release);
    if common_rules(peer) < Some(oldest_peer_rules(own)) {
        return Err(RELEASE_TOO_OLD.to_owned());
    }
    // The previous release would delete backup files according to its own flag.
    if settings.backup_retention.is_some() && !peer.retention {
        return Err(format!(
            "the cluster has the setting {BACKUP_RETENTION}, which that release doesn't support; \
             upgrade the node"
        ));
    }
    Ok(())
}

impl Peers {
    /// Fails unless every member is known to support a change of the switch `name`.
    pub async fn check_members_support_switch(
        &self,
        name: &str,
        wait_max: Duration,
    ) -> Result<(), String> {
        let needed = switch_rules(name);
        if needed <= oldest_peer_rules(self.rules_max) {
            return Ok(());
        }
        self.check_all_members(name, wait_max, |_, rules| rules >= needed)
            .await
    }

    /// Fails unless every member is known to open a schema that the rules before version 11 reject
    /// for `reason`.
    pub async fn check_members_support_schema(&self, reason: &str) -> Result<(), String> {
        let name =
            format!("earlier releases can't open the new schema ({reason}), so the database");
        self.check_all_members(&name, CONTACT_MAX, |_, rules| rules >= Rules::V11)
            .await
    }

    /// Returns the longest retention that another member proposes. Fails unless every member is
    /// known to take the retention from the cluster's settings.
    pub async fn survey_retention(&self, wait_max: Duration) -> Result<Option<Retention>, String> {
        let Some(tcp) = &self.tcp else {
            return Ok(None);
        };
        let has_support = |node, _| {
            node == self.node || tcp.capabilities_of(node).is_some_and(|peer| peer.retention)
        };
        self.check_all_members(BACKUP_RETENTION, wait_max, has_support)
            .await?;
        let others = self.members_where(|_| true).into_iter();
        let proposals = others.filter_map(|node| tcp.capabilities_of(node)?.retention_ms);
        Ok(proposals.map(Retention).max())
    }

    /// Fails if a member is known to ignore `setting`, which came with the cluster's retention. A
    /// member that is down must not delay a restore or its backup, and the handshake rejects it
    /// later if it lacks support for that retention.
    pub fn check_no_member_ignores(&self, setting: &str) -> Result<(), String> {
        let old = self.members_where(|peer| peer.is_some_and(|peer| !peer.retention));
        match old.first() {
            Some(node) => Err(format!(
                "node {} runs an earlier release, which has no {setting}; upgrade it first",
                node.name()
            )),
            None => Ok(()),
        }
    }

    /// Returns whether every member is known to support a load that omits unchanged pages.
    pub fn all_copy_unchanged_pages(&self) -> bool {
        let others = self.members_where(|peer| !peer.is_some_and(|peer| peer.unchanged_pages));
        others.is_empty()
    }

    /// Contacts the other members, and returns whether one is known to have an earlier SQLite.
    pub async fn has_earlier_sqlite(&self) -> bool {
        let others = self.members_where(|_| true).into_iter();
        let all = join_all(others.map(|node| self.rules_of_member(node, CONTACT_MAX))).await;
        let first = Rules::default().first_of_sqlite();
        all.into_iter().flatten().any(|rules| rules < first)
    }

    /// Returns the other members whose last handshake satisfies `test`.
    fn members_where(&self, test: fn(Option<Capabilities>) -> bool) -> Vec<NodeId> {
        let Some(tcp) = &self.tcp else {
            return Vec::new();
        };
        let mut members = Vec::from_iter(self.member.membership().borrow().members.keys().copied());
        members.retain(|node| *node != self.node && test(tcp.capabilities_of(*node)));
        members
    }

    async fn check_all_members(
        &self,
        name: &str,
        wait_max: Duration,
        has_support: impl Fn(NodeId, Rules) -> bool + Copy,
    ) -> Result<(), String> {
        let cluster = self.member.membership().borrow().clone();
        let checks = cluster.members.keys().map(|node| async move {
            let problem = match self.rules_of_member(*node, wait_max).await {
                Some(rules) if has_support(*node, rules) => return Ok(()),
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
    async fn rules_of_member(&self, node: NodeId, wait_max: Duration) -> Option<Rules> {
        let Some(tcp) = self.tcp.as_ref().filter(|_| node != self.node) else {
            return Some(self.rules_max);
        };
        // Followers don't normally connect to each other, so the last handshake may be outdated.
        if let Err(error) = self.describe(node, wait_max.min(CONTACT_MAX)).await {
            tracing::debug!(%node, %error, "failed to contact a member to learn its release");
        }
        common_rules(tcp.capabilities_of(node)?)
    }

    /// Returns whether all members are known to support `rules`.
    pub fn all_support(&self, rules: Rules) -> bool {
        let cluster = self.member.membership().borrow().clone();
        let mut others = cluster.members.keys().filter(|node| **node != self.node);
        self.rules_max >= rules && others.all(|node| self.supports(*node, rules))
    }

    /// Returns whether `node` is known to support `rules`, and the requests that were added with
    /// them. Without handshakes, all members are assumed to run this release.
    pub fn supports(&self, node: NodeId, rules: Rules) -> bool {
        self.tcp
            .as_ref()
            .is_none_or(|tcp| tcp.capabilities_of(node).and_then(common_rules) >= Some(rules))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_previous_release_and_later_ones_are_admitted() {
        let check = |release, own| check_release(release, own, &ClusterSettings::default());
        for release in ["v0.1.0", "v0.1.0+rules.x", "v0.1.6+rules.9"] {
            let rejected = check(release, Rules::default());
            assert_eq!(rejected, Err(RELEASE_TOO_OLD.to_owned()), "{release}");
        }
        for release in ["v0.1.7+rules.10", "v9.0.0+rules.200"] {
            assert_eq!(check(release, Rules::default()), Ok(()), "{release}");
        }
        assert_eq!(check("v0.1.8+rules.5", Rules::V5), Ok(()));
    }

    #[test]
    fn a_retention_keeps_out_the_releases_that_would_use_their_own() {
        let settings = ClusterSettings {
            backup_retention: Some(Retention(1)),
            ..ClusterSettings::default()
        };
        let check = |release| check_release(release, Rules::default(), &settings);
        let why = check("v0.1.7+rules.10").unwrap_err();
        assert!(why.contains(BACKUP_RETENTION), "{why}");
        assert_eq!(check("v0.1.8+keep+rules.10"), Ok(()));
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
            let peer = Capabilities::decode(release);
            assert_eq!(common_rules(peer), rules, "{release}");
        }
    }
}
