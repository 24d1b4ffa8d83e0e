//! Discovery of the members' current addresses.
//!
//! Addresses are stored in the replicated membership, which only a leader can change. If all
//! members restart at new addresses, they must find each other before they can elect a leader. Each
//! node therefore probes every address that it knows and records where members respond
//! (`raft::Addresses`). These records take precedence over the membership until there is a leader
//! to update it (`join`).
//!
//! Invariant: an address is recorded only if the member itself responded there, with the expected
//! node id, data directory and cluster.

use crate::cluster::bootstrap::Heard;
use crate::cluster::membership::ADDRESS_BYTES_MAX;
use crate::peers::Greeting;
use crate::raft::Addresses;
use crate::{ClusterId, DirectoryId, NodeId, Peer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// Maximum number of reported addresses waiting to be probed.
const TOLD_MAX: usize = 64;

#[derive(Default)]
struct Book {
    /// This node's configured address. `join` holds the configured addresses of other nodes.
    own: String,
    join: Vec<String>,
    /// Addresses that other nodes have reported, to be probed in the next round.
    told: BTreeSet<String>,
}

/// The addresses at which this node looks for members.
#[derive(Default)]
pub(crate) struct Whereabouts {
    book: Mutex<Book>,
    news: Notify,
}

impl Whereabouts {
    fn book(&self) -> MutexGuard<'_, Book> {
        // Ignore poisoning: no code under this lock can panic in the middle of an update.
        self.book.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets this node's own address and its configured join addresses.
    pub(crate) fn begin(&self, own: &str, join: &[String]) {
        let mut book = self.book();
        book.own = own.to_owned();
        book.join = join.iter().filter(|other| *other != own).cloned().collect();
    }

    /// Handles a report from `node` that it is at `peer`. Schedules a probe if the address is new.
    pub(crate) fn hear(&self, addresses: &Addresses, node: NodeId, known: &Peer, peer: &Peer) {
        if known.directory == peer.directory && addresses.of(node, known).raft != peer.raft {
            self.look_at(&mut self.book(), &peer.raft);
        }
    }

    fn look_at(&self, book: &mut Book, address: &str) {
        let fits = (1..=ADDRESS_BYTES_MAX).contains(&address.len());
        if fits
            && address != book.own
            && book.told.len() < TOLD_MAX
            && book.told.insert(address.to_owned())
        {
            self.news.notify_one();
        }
    }

    /// Waits until there is a new address to probe.
    pub(crate) async fn news(&self) {
        self.news.notified().await;
    }

    /// Returns all addresses at which one of `members` may be found, starting with the join
    /// addresses and excluding this node's own.
    pub(crate) fn addresses(
        &self,
        addresses: &Addresses,
        members: &BTreeMap<NodeId, Peer>,
    ) -> Vec<String> {
        let mut book = self.book();
        let told = std::mem::take(&mut book.told);
        let found = addresses.all().into_iter();
        let known = members.values().map(|peer| peer.raft.clone());
        let mut more: BTreeSet<String> = found.chain(known).chain(told).collect();
        more.remove(&book.own);
        let mut all = book.join.clone();
        all.extend(more.into_iter().filter(|more| !book.join.contains(more)));
        all
    }

    /// Records the addresses at which `members` responded to probes.
    pub(crate) fn note(
        &self,
        addresses: &Addresses,
        cluster: ClusterId,
        members: &BTreeMap<NodeId, Peer>,
        heard: &[Heard],
    ) {
        addresses.keep(members);
        for (id, known) in members {
            let is_it = |heard: &&Heard| {
                let said = heard.said.as_ref();
                said.is_ok_and(|said| is_member(said, *id, known, cluster))
            };
            let places = heard.iter().filter(is_it).map(|heard| &heard.address);
            let places: Vec<&String> = places.collect();
            if places.contains(&&known.raft) {
                addresses.forget(*id);
                continue;
            }
            let stays = |found: String| places.contains(&&found);
            if let Some(at) = places.first()
                && !addresses.at(*id).is_some_and(stays)
            {
                tracing::info!(node = %id, known = %known.raft, %at, "a member has moved");
                addresses.note(*id, &known.raft, at);
            }
        }
        self.hear_of(members, heard);
    }

    /// Schedules probes for the addresses that responding nodes have for other members, unless they
    /// were just probed.
    fn hear_of(&self, members: &BTreeMap<NodeId, Peer>, heard: &[Heard]) {
        let greetings = heard.iter().filter_map(|heard| heard.said.as_ref().ok());
        for (id, peer) in greetings.flat_map(|greeting| &greeting.members) {
            let ours = members.get(id);
            let ours = ours.is_some_and(|known| known.directory == peer.directory);
            if ours && heard.iter().all(|heard| heard.address != peer.raft) {
                self.look_at(&mut self.book(), &peer.raft);
            }
        }
    }
}

/// Returns whether `info` comes from the member `node` itself (see the module's invariant).
fn is_member(said: &Greeting, node: NodeId, known: &Peer, cluster: ClusterId) -> bool {
    let named = said.cluster.0 != 0 && cluster.0 != 0;
    let itself = known.directory != DirectoryId(0) && said.directory == known.directory;
    said.node == node && itself && (!named || said.cluster == cluster)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::bootstrap::Silence;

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

    fn at(address: &str, id: u64, directory: u64, cluster: u64) -> Heard {
        Heard {
            address: address.to_owned(),
            said: Ok(Greeting {
                node: node(id),
                directory: DirectoryId(directory),
                empty: false,
                cluster: ClusterId(cluster),
                settings: bytes::Bytes::new(),
                leader: None,
                members: BTreeMap::new(),
                members_at: None,
                terms: None,
            }),
            bearing: None,
        }
    }

    fn silent(address: &str) -> Heard {
        let silence = Silence {
            why: "nobody".to_owned(),
            refused: false,
            other_cluster: false,
        };
        Heard {
            said: Err(silence),
            ..at(address, 0, 0, 0)
        }
    }

    fn books() -> (Whereabouts, Addresses) {
        (Whereabouts::default(), Addresses::default())
    }

    fn found(heard: &[Heard]) -> String {
        let (book, addresses) = books();
        book.note(&addresses, OURS, &members(), heard);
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
        book.note(&addresses, OURS, &unknown, &[at("c", 2, 0, 7)]);
        assert_eq!(addresses.of(node(2), &unknown[&node(2)]).raft, "b");
    }

    #[test]
    fn member_that_responds_at_its_registered_address_has_not_moved() {
        assert_eq!(found(&[at("c", 2, 20, 7), at("b", 2, 20, 7)]), "b");
        let (book, addresses) = books();
        book.note(&addresses, OURS, &members(), &[at("c", 2, 20, 7)]);
        book.note(&addresses, OURS, &members(), &[silent("c"), silent("b")]);
        assert_eq!(addresses.of(node(2), &peer(2, "b")).raft, "c");
        book.note(
            &addresses,
            OURS,
            &members(),
            &[silent("c"), at("b", 2, 20, 7)],
        );
        assert_eq!(addresses.of(node(2), &peer(2, "b")).raft, "b");
    }

    #[test]
    fn newer_replicated_address_takes_precedence() {
        let (book, addresses) = books();
        book.note(&addresses, OURS, &members(), &[at("c", 2, 20, 7)]);
        assert_eq!(addresses.of(node(2), &peer(2, "d")).raft, "d");
    }

    #[test]
    fn reported_addresses_are_probed_once_and_bounded() {
        let (book, addresses) = books();
        book.begin("own", &["z".to_owned(), "own".to_owned()]);
        book.hear(&addresses, node(2), &peer(2, "b"), &peer(2, "own"));
        let known = peer(2, "b");
        book.hear(&addresses, node(2), &known, &known);
        book.hear(&addresses, node(2), &known, &peer(3, "stranger"));
        assert_eq!(book.addresses(&addresses, &members()), ["z", "a", "b"]);
        book.hear(&addresses, node(2), &known, &peer(2, "c"));
        assert_eq!(book.addresses(&addresses, &members()), ["z", "a", "b", "c"]);
        assert_eq!(book.addresses(&addresses, &members()), ["z", "a", "b"]);
        book.hear(&addresses, node(2), &known, &peer(2, &"x".repeat(600)));
        assert_eq!(book.addresses(&addresses, &members()), ["z", "a", "b"]);
        for number in 0..1000 {
            book.hear(&addresses, node(2), &known, &peer(2, &number.to_string()));
        }
        assert_eq!(
            book.addresses(&addresses, &BTreeMap::new()).len(),
            1 + TOLD_MAX
        );
    }
}
