//! Negotiates features between releases, so that a cluster can be upgraded one node at a time. A
//! cluster uses only the SQL execution rules that all of its members support.
//!
//! In the handshake, a node announces the newest rules that it supports among its
//! [`Capabilities`]. A release that announces none supports only version 1. The same is assumed of
//! a member that has not connected since this node started, unless the log already contains newer
//! rules.

use super::peers::Peers;
use crate::settings::{BACKUP_RETENTION, Retention, StoredSettings, switch_rules};
use futures_util::future::join_all;
use sqlrep_core::NodeId;
use sqlrep_host::duties::common_rules;
use sqlrep_sql::Rules;
use sqlrep_transport_tcp::Capabilities;
use std::time::Duration;

/// Timeout for contacting a member in order to learn its release.
const CONTACT_MAX: Duration = Duration::from_secs(2);

/// Adds the commit to the version that a member reports, if it runs one of the first three
/// releases. They all report the same version and no commit, but support different rules.
pub(crate) fn identify_release(reported: String, peer: Option<Capabilities>) -> String {
    let commit = match (reported.as_str(), peer.map(|peer| peer.rules)) {
        ("v0.1.0", Some(None)) => "4d6e96b",
        ("v0.1.0", Some(Some(4))) => "a834171",
        ("v0.1.0", Some(Some(7))) => "a612d3f",
        _ => return reported,
    };
    format!("{reported}+{commit}")
}

/// Checks whether a node of this release may connect to a cluster with these settings. An earlier
/// release would ignore the settings that it doesn't know: it would serve drivers without foreign
/// keys, for example, and would drop those settings when it changes a limit.
pub(crate) fn check_release(release: &str, settings: &StoredSettings) -> Result<(), String> {
    let peer = Capabilities::decode(release);
    if let Some(name) = settings
        .singletons
        .keys()
        .next()
        .filter(|_| !peer.singletons)
    {
        return Err(format!(
            "the cluster has the singleton {name}, which that release doesn't support; upgrade \
             the node"
        ));
    }
    if settings.has_users && !peer.users {
        return Err("the cluster has replicated users, which that release doesn't support; upgrade the node".to_owned());
    }
    if settings.backup_retention.is_some() && !peer.retention {
        return Err(format!(
            "the cluster has the setting {BACKUP_RETENTION}, which that release doesn't support; \
             upgrade the node"
        ));
    }
    let rules = common_rules(peer);
    match settings.unsupported_switch(rules.unwrap_or(Rules::V1)) {
        Some(name) => Err(format!(
            "the cluster setting {name} is on, which that release doesn't support; upgrade the node"
        )),
        None => Ok(()),
    }
}

pub(crate) fn lacks_singletons(node: NodeId) -> String {
    format!(
        "node {} runs an earlier release, which has no singletons; upgrade it first",
        node.name()
    )
}

impl Peers {
    /// Fails unless every member is known to support a change of the switch `name`.
    pub(crate) async fn check_members_support_switch(
        &self,
        name: &str,
        wait_max: Duration,
    ) -> Result<(), String> {
        self.check_all_members(name, wait_max, |_, rules| rules >= switch_rules(name))
            .await
    }

    /// Fails unless every member is known to open a schema that the rules before version 11 reject
    /// for `reason`.
    pub(crate) async fn check_members_support_schema(&self, reason: &str) -> Result<(), String> {
        let name =
            format!("earlier releases can't open the new schema ({reason}), so the database");
        self.check_all_members(&name, CONTACT_MAX, |_, rules| rules >= Rules::V11)
            .await
    }

    /// Fails unless every member is known to support replicated users.
    pub(crate) async fn check_members_support_users(
        &self,
        wait_max: Duration,
    ) -> Result<(), String> {
        self.check_all_members("the users", wait_max, |node, _| self.supports_users(node))
            .await
    }

    /// Returns the longest retention that another member proposes. Fails unless every member is
    /// known to take the retention from the cluster's settings.
    pub(crate) async fn survey_retention(
        &self,
        wait_max: Duration,
    ) -> Result<Option<Retention>, String> {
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

    /// Fails if a member is known to ignore the cluster's retention. A member that is down must not
    /// delay a restore or its backup, and the handshake rejects it later if it lacks support.
    pub(crate) fn check_members_support_retention(&self) -> Result<(), String> {
        let old = self.members_where(|peer| peer.is_some_and(|peer| !peer.retention));
        match old.first() {
            Some(node) => Err(format!(
                "node {} runs an earlier release, which has no {BACKUP_RETENTION}; upgrade it first",
                node.name()
            )),
            None => Ok(()),
        }
    }

    /// Returns whether `node` announced [`Capabilities::users`] in its last handshake.
    pub(crate) fn supports_users(&self, node: NodeId) -> bool {
        let tcp = self.tcp.as_ref().filter(|_| node != self.node);
        tcp.is_none_or(|tcp| tcp.capabilities_of(node).is_some_and(|peer| peer.users))
    }

    /// Returns whether no member is known to reject chains of commits. A member that has been down
    /// since this node started must not slow down the others.
    pub(crate) fn support_chains(&self) -> bool {
        self.members_where(|peer| peer.is_some_and(|peer| !peer.chains))
            .is_empty()
    }

    /// Returns whether no member is known to lack [`Capabilities::standbys`].
    pub(crate) fn support_standbys(&self) -> bool {
        self.members_where(|peer| peer.is_some_and(|peer| !peer.standbys))
            .is_empty()
    }

    /// Contacts the members that aren't known to accept chains. A follower doesn't otherwise learn
    /// the release of another follower, which may become the leader.
    pub(crate) async fn survey_chains(&self) {
        let doubtful = self.members_where(|peer| peer.is_none_or(|peer| !peer.chains));
        join_all(
            doubtful
                .into_iter()
                .map(|node| self.rules_of_member(node, CONTACT_MAX)),
        )
        .await;
    }

    /// Contacts the other members, and returns whether one is known to have an earlier SQLite.
    pub(crate) async fn has_earlier_sqlite(&self) -> bool {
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

    /// Fails if a member is known not to support singletons. A member that is down must not keep
    /// the program from starting, and the handshake rejects it later if it lacks support.
    pub(crate) fn check_members_support_singletons(&self) -> Result<(), String> {
        let old = self.members_where(|peer| peer.is_some_and(|peer| !peer.singletons));
        match old.first() {
            Some(node) => Err(lacks_singletons(*node)),
            None => Ok(()),
        }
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
        Some(common_rules(tcp.capabilities_of(node)?).unwrap_or(Rules::V1))
    }

    /// Returns whether `node` supports `rules`, and the requests that were added with them.
    /// Version 5 added forwarded write batches and named COMMITs. Without handshakes, all members
    /// are assumed to run this release.
    pub(crate) fn supports(&self, node: NodeId, rules: Rules) -> bool {
        self.tcp
            .as_ref()
            .is_none_or(|tcp| tcp.capabilities_of(node).and_then(common_rules) >= Some(rules))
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
            let peer = tcp.capabilities_of(**node);
            **node != self.node && peer.is_some_and(|peer| !peer.loads)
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
        let newest = StoredSettings::for_new_cluster(Rules::default());
        let why = check_release("v0.1.5+rules.8", &newest).unwrap_err();
        assert!(why.contains("driver_drop_keeps_rows"), "{why}");
        let why = check_release("v0.1.6+rules.9", &newest).unwrap_err();
        assert!(why.contains("key_expiry_by_age"), "{why}");
        let upgraded = StoredSettings::for_new_cluster(Rules::V9);
        assert_eq!(check_release("v0.1.6+rules.9", &upgraded), Ok(()));
        let mut settings = StoredSettings::for_new_cluster(Rules::V8);
        assert_eq!(rejected(&settings), [true, false, false]);
        settings.change_feed = true;
        assert_eq!(rejected(&settings), [true, true, false]);
        let why = check_release("v0.1.0+rules.6", &settings).unwrap_err();
        assert!(why.contains("change_feed"), "{why}");
    }

    #[test]
    fn a_singleton_keeps_out_the_releases_that_lack_it() {
        let (mut settings, node) = (StoredSettings::default(), String::new());
        let instance = crate::settings::Instance {
            generation: 1,
            holder: 1,
            node,
            lease_ms: 1,
        };
        settings.singletons.insert("web".to_owned(), instance);
        assert!(
            check_release("v0.1.4+rules.8", &settings)
                .unwrap_err()
                .contains("singleton web")
        );
        assert_eq!(
            check_release("v0.1.5+singletons+rules.8", &settings),
            Ok(())
        );
    }

    #[test]
    fn a_retention_keeps_out_the_releases_that_would_use_their_own() {
        let mut settings = StoredSettings::default();
        settings.backup_retention = Some(Retention(1));
        let why = check_release("v0.1.7+rules.10", &settings).unwrap_err();
        assert!(why.contains(BACKUP_RETENTION), "{why}");
        assert_eq!(check_release("v0.1.8+keep+rules.10", &settings), Ok(()));
    }

    #[test]
    fn only_the_first_releases_are_identified_by_their_rules() {
        for (version, suffixes, expected) in [
            ("v0.1.0", Some(""), "v0.1.0+4d6e96b"),
            ("v0.1.0", Some("+rules.4"), "v0.1.0+a834171"),
            ("v0.1.0", Some("+rules.7"), "v0.1.0+a612d3f"),
            ("v0.1.0", Some("+rules.6"), "v0.1.0"),
            ("v0.1.0", None, "v0.1.0"),
            ("v0.1.4", Some("+rules.7"), "v0.1.4"),
        ] {
            let peer = suffixes.map(Capabilities::decode);
            assert_eq!(identify_release(version.to_owned(), peer), expected);
        }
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
