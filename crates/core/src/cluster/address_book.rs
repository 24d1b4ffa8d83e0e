//! Discovery of the members' current addresses.
//!
//! Addresses are stored in the replicated membership, which only a leader can change. If all
//! members restart at new addresses, they must find each other before they can elect a leader. Each
//! node therefore probes every address that it knows and records where members respond
//! (`raft::Addresses`). These records take precedence over the membership until there is a leader
//! to update it (`join`).
//!
//! Invariant: an address is recorded only if the member itself responded there, with the expected
//! node id, data directory and cluster. A host name must also stand for that member alone. The name
//! of all nodes can resolve to a single one for a while, so a probe doesn't show that.

use crate::cluster::bootstrap::ProbeResult;
use crate::peers::NodeInfo;
use crate::raft::Addresses;
use crate::{ClusterId, DirectoryId, NodeId, Peer};
use sqlrep_env::Lock;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use tokio::sync::Notify;

/// Maximum length of an address.
pub(crate) const ADDRESS_BYTES_MAX: usize = 512;

/// Maximum number of reported addresses waiting to be probed.
const REPORTED_MAX: usize = 64;

#[derive(Default)]
struct Inner {
    /// This node's configured address. `join` holds the configured addresses of other nodes.
    own: String,
    join: Vec<String>,
    /// Addresses that other nodes have reported, to be probed in the next round.
    reported: BTreeSet<String>,
}

/// The addresses at which this node looks for members.
#[derive(Default)]
pub(crate) struct AddressBook {
    inner: Lock<Inner>,
    new_address: Notify,
}

impl AddressBook {
    /// Sets this node's own address and its configured join addresses.
    pub(crate) fn begin(&self, own: &str, join: &[String]) {
        let mut book = self.inner.lock();
        book.own = own.to_owned();
        book.join = join.iter().filter(|other| *other != own).cloned().collect();
    }

    /// Handles a report from `node` that it is at `peer`. Schedules a probe if the address is new.
    pub(crate) fn record_announcement(
        &self,
        addresses: &Addresses,
        node: NodeId,
        known: &Peer,
        peer: &Peer,
    ) {
        if known.directory == peer.directory && addresses.of(node, known).raft != peer.raft {
            self.schedule_probe(&mut self.inner.lock(), &peer.raft);
        }
    }

    fn schedule_probe(&self, book: &mut Inner, address: &str) {
        let fits = (1..=ADDRESS_BYTES_MAX).contains(&address.len());
        if fits
            && address != book.own
            && book.reported.len() < REPORTED_MAX
            && book.reported.insert(address.to_owned())
        {
            self.new_address.notify_one();
        }
    }

    /// Waits until there is a new address to probe.
    pub(crate) async fn wait_for_new_address(&self) {
        self.new_address.notified().await;
    }

    /// Returns all addresses at which one of `members` may be found, starting with the join
    /// addresses and excluding this node's own.
    pub(crate) fn addresses(
        &self,
        addresses: &Addresses,
        members: &BTreeMap<NodeId, Peer>,
    ) -> Vec<String> {
        let mut book = self.inner.lock();
        let reported = std::mem::take(&mut book.reported);
        let found = addresses.all().into_iter();
        let known = members.values().map(|peer| peer.raft.clone());
        let mut more: BTreeSet<String> = found.chain(known).chain(reported).collect();
        more.remove(&book.own);
        let mut all = book.join.clone();
        all.extend(more.into_iter().filter(|more| !book.join.contains(more)));
        all
    }

    /// Records the addresses at which `members` responded to probes.
    pub(crate) fn record_probes(
        &self,
        addresses: &Addresses,
        cluster: ClusterId,
        members: &BTreeMap<NodeId, Peer>,
        probes: &[ProbeResult],
    ) {
        addresses.retain(members);
        for (id, known) in members {
            let is_it = |probe: &&ProbeResult| {
                let info = probe.info.as_ref();
                info.is_ok_and(|info| {
                    is_member(info, *id, known, cluster)
                        && (probe.address == known.raft
                            || self.is_exclusive(&probe.address, info, members.len()))
                })
            };
            let addresses_found = probes.iter().filter(is_it).map(|probe| &probe.address);
            let addresses_found: Vec<&String> = addresses_found.collect();
            if addresses_found.contains(&&known.raft) {
                addresses.forget(*id);
                continue;
            }
            let stays = |found: String| addresses_found.contains(&&found);
            if let Some(at) = addresses_found.first()
                && !addresses.at(*id).is_some_and(stays)
            {
                tracing::info!(node = %id, known = %known.raft, %at, "a member has moved");
                addresses.record(*id, &known.raft, at);
            }
        }
        self.schedule_reported_addresses(members, probes);
    }

    /// Returns whether `address`, where the node of `info` responded, can't lead to other members.
    /// A join list with an entry for each of the `others` names them individually.
    fn is_exclusive(&self, address: &str, info: &NodeInfo, others: usize) -> bool {
        let book = self.inner.lock();
        let is_listed =
            book.join.len() >= others.max(2) && book.join.iter().any(|it| it == address);
        !has_host_name(address) || info.owns_address(address) || is_listed
    }

    /// Schedules probes of the member addresses that the responding nodes reported, except for
    /// addresses that were just probed.
    fn schedule_reported_addresses(
        &self,
        members: &BTreeMap<NodeId, Peer>,
        probes: &[ProbeResult],
    ) {
        let infos = probes.iter().filter_map(|probe| probe.info.as_ref().ok());
        let advertised = infos
            .clone()
            .filter_map(|info| Some((&info.node, &info.config.as_ref()?.peer)));
        for (id, peer) in infos.flat_map(|info| &info.members).chain(advertised) {
            let ours = members.get(id);
            let ours = ours.is_some_and(|known| known.directory == peer.directory);
            let mut book = self.inner.lock();
            // The results for a join address may be listed under its IP addresses.
            let was_probed = book.join.contains(&peer.raft)
                || probes.iter().any(|probe| probe.address == peer.raft);
            if ours && !was_probed {
                self.schedule_probe(&mut book, &peer.raft);
            }
        }
    }
}

/// Returns whether `info` comes from the member `node` itself (see the module's invariant).
pub(super) fn is_member(info: &NodeInfo, node: NodeId, known: &Peer, cluster: ClusterId) -> bool {
    let named = info.cluster.0 != 0 && cluster.0 != 0;
    let itself = known.directory != DirectoryId(0) && info.directory == known.directory;
    info.node == node && itself && (!named || info.cluster == cluster)
}

/// Returns whether `address` has a host name rather than an IP address. A host name may resolve to
/// several hosts.
#[must_use]
pub fn has_host_name(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::bootstrap::ProbeFailure;

    const OURS: ClusterId = ClusterId(7);

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn peer(id: u64, raft: &str) -> Peer {
        Peer {
            raft: raft.to_owned(),
            http: String::new(),
            directory: DirectoryId(id * 10),
        }
    }

    fn members() -> BTreeMap<NodeId, Peer> {
        BTreeMap::from([(node(1), peer(1, "a")), (node(2), peer(2, "b"))])
    }

    fn at(address: &str, id: u64, directory: u64, cluster: u64) -> ProbeResult {
        ProbeResult {
            address: address.to_owned(),
            info: Ok(NodeInfo {
                node: node(id),
                directory: DirectoryId(directory),
                empty: false,
                cluster: ClusterId(cluster),
                settings: bytes::Bytes::new(),
                leader: None,
                members: BTreeMap::from([(node(id), peer(id, address))]),
                members_at: None,
                config: None,
            }),
            election_state: None,
        }
    }

    fn silent(address: &str) -> ProbeResult {
        let failure = ProbeFailure {
            why: "nobody".to_owned(),
            rejected: false,
            other_cluster: false,
        };
        ProbeResult {
            info: Err(failure),
            ..at(address, 0, 0, 0)
        }
    }

    fn books() -> (AddressBook, Addresses) {
        (AddressBook::default(), Addresses::default())
    }

    fn found(probes: &[ProbeResult]) -> String {
        let (book, addresses) = books();
        book.record_probes(&addresses, OURS, &members(), probes);
        addresses.of(node(2), &peer(2, "b")).raft
    }

    #[test]
    fn member_is_recognized_by_id_directory_and_cluster() {
        assert_eq!(found(&[silent("b"), at("c", 2, 20, 7)]), "c");
        assert_eq!(
            found(&[at("c", 2, 20, 0)]),
            "c",
            "a member may not know the cluster id yet"
        );
        for stranger in [
            at("c", 2, 21, 7),
            at("c", 3, 20, 7),
            at("c", 2, 20, 8),
            at("c", 1, 10, 7),
        ] {
            assert_eq!(found(&[silent("b"), stranger]), "b");
        }
        let mut unknown = members();
        unknown.get_mut(&node(2)).unwrap().directory = DirectoryId(0);
        let (book, addresses) = books();
        book.record_probes(&addresses, OURS, &unknown, &[at("c", 2, 0, 7)]);
        assert_eq!(addresses.of(node(2), &unknown[&node(2)]).raft, "b");
    }

    #[test]
    fn member_that_responds_at_its_registered_address_has_not_moved() {
        assert_eq!(found(&[at("c", 2, 20, 7), at("b", 2, 20, 7)]), "b");
        let (book, addresses) = books();
        book.record_probes(&addresses, OURS, &members(), &[at("c", 2, 20, 7)]);
        book.record_probes(&addresses, OURS, &members(), &[silent("c"), silent("b")]);
        assert_eq!(addresses.of(node(2), &peer(2, "b")).raft, "c");
        book.record_probes(
            &addresses,
            OURS,
            &members(),
            &[silent("c"), at("b", 2, 20, 7)],
        );
        assert_eq!(addresses.of(node(2), &peer(2, "b")).raft, "b");
    }

    #[test]
    fn alias_is_recorded_only_if_the_join_list_names_each_member() {
        let probes = [ProbeResult {
            address: "alias".to_owned(),
            ..at("b", 2, 20, 7)
        }];
        for (join, expected) in [("alias", "b"), ("x,y", "b"), ("x,alias", "alias")] {
            let (book, addresses) = books();
            book.begin("own", &Vec::from_iter(join.split(',').map(str::to_owned)));
            book.record_probes(&addresses, OURS, &members(), &probes);
            assert_eq!(addresses.of(node(2), &peer(2, "b")).raft, expected);
        }
    }

    #[test]
    fn newer_replicated_address_takes_precedence() {
        let (book, addresses) = books();
        book.record_probes(&addresses, OURS, &members(), &[at("c", 2, 20, 7)]);
        assert_eq!(addresses.of(node(2), &peer(2, "d")).raft, "d");
    }

    #[test]
    fn reported_addresses_are_probed_once_and_bounded() {
        let (book, addresses) = books();
        book.begin("own", &["z".to_owned(), "own".to_owned()]);
        book.record_announcement(&addresses, node(2), &peer(2, "b"), &peer(2, "own"));
        let known = peer(2, "b");
        book.record_announcement(&addresses, node(2), &known, &known);
        book.record_announcement(&addresses, node(2), &known, &peer(3, "stranger"));
        assert_eq!(book.addresses(&addresses, &members()), ["z", "a", "b"]);
        book.record_announcement(&addresses, node(2), &known, &peer(2, "c"));
        assert_eq!(book.addresses(&addresses, &members()), ["z", "a", "b", "c"]);
        assert_eq!(book.addresses(&addresses, &members()), ["z", "a", "b"]);
        book.record_announcement(&addresses, node(2), &known, &peer(2, &"x".repeat(600)));
        assert_eq!(book.addresses(&addresses, &members()), ["z", "a", "b"]);
        for number in 0..1000 {
            book.record_announcement(&addresses, node(2), &known, &peer(2, &number.to_string()));
        }
        assert_eq!(
            book.addresses(&addresses, &BTreeMap::new()).len(),
            1 + REPORTED_MAX
        );
    }
}
