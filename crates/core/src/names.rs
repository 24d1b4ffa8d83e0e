//! Non-numeric node names.
//!
//! A node id is a number, and a name cannot be recovered from the id that it hashes to
//! ([`NodeId::from_name`]). The name is therefore stored in the membership, as a prefix of the
//! node's client address, like the user name in a URL: `node1@10.0.0.1:4001`. Releases that do not
//! support names preserve and forward the prefix.
//!
//! A process registers a name when it starts a node with that name or decodes a peer record that
//! contains the name. From then on the [`NodeId`] is displayed by name in responses, errors and
//! logs. The registry is global to the process, even if the process runs several nodes, because a
//! name always hashes to the same id.
//!
//! A name is always registered under the id that [`NodeId::from_name`] returns for it. The registry
//! holds at most 4,096 names, and further nodes are displayed by number.

use crate::{NodeId, Peer};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

/// Maximum length of an escaped name. The name and a host name of any valid length together fit
/// within the address length limit.
const NAME_BYTES_MAX: usize = 240;

const NAMES_MAX: usize = 4096;

/// Characters to escape: all except the "unreserved" characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

static REGISTRY: RwLock<BTreeMap<NodeId, Arc<str>>> = RwLock::new(BTreeMap::new());

/// An invalid node name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The text is empty, or is a number that is too large.
    #[error("invalid node id {0:?}: choose a number from 0 to {max}, or a name", max = NodeId::MAX)]
    NoId(String),
    /// The name is too long.
    #[error(
        "node name of {0} bytes is too long: the limit is {NAME_BYTES_MAX}, and each byte other \
         than an ASCII letter, a digit or one of - . _ ~ counts as three"
    )]
    Long(usize),
    /// The name contains control characters.
    #[error("invalid node name {0:?}: control characters are not allowed")]
    Control(String),
}

impl NodeId {
    /// Converts a node name to an id, like [`from_name`](Self::from_name), and registers the name.
    /// The id is then displayed by that name, and [`Peer::with_node_name`] passes the name on to
    /// other members.
    ///
    /// # Errors
    ///
    /// Returns a [`NameError`] if the name is invalid.
    pub fn named(text: &str) -> Result<Self, NameError> {
        let id = Self::from_name(text).ok_or_else(|| NameError::NoId(text.to_owned()))?;
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Ok(id);
        }
        if text.chars().any(char::is_control) {
            return Err(NameError::Control(text.to_owned()));
        }
        let bytes = escape(text).len();
        if bytes > NAME_BYTES_MAX {
            return Err(NameError::Long(bytes));
        }
        // Ignore poisoning: no code under this lock can panic in the middle of an update.
        let mut registry = REGISTRY.write().unwrap_or_else(PoisonError::into_inner);
        register(&mut registry, id, text);
        Ok(id)
    }

    /// Returns the registered name of this node, or `None` if the node is displayed by number.
    #[must_use]
    pub fn text(self) -> Option<Arc<str>> {
        let registry = REGISTRY.read().unwrap_or_else(PoisonError::into_inner);
        registry.get(&self.name()).cloned()
    }
}

fn register(registry: &mut BTreeMap<NodeId, Arc<str>>, id: NodeId, name: &str) {
    if registry.len() < NAMES_MAX {
        registry.entry(id).or_insert_with(|| name.into());
    }
}

fn escape(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}

impl Peer {
    /// Prefixes the client address with the name of `node`, if that node has a name.
    #[must_use]
    pub fn with_node_name(mut self, node: NodeId) -> Self {
        if let Some(name) = node.text() {
            self.http = format!("{}@{}", escape(&name), self.http_address());
        }
        self
    }

    /// Returns `host:port` for clients, without the name prefix.
    #[must_use]
    pub fn http_address(&self) -> &str {
        match self.http.rsplit_once('@') {
            Some((_, address)) => address,
            None => &self.http,
        }
    }
}

/// Deserializes a peer's `http` field and registers the node name that it contains.
pub(crate) fn deserialize_and_register<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<String, D::Error> {
    let http = String::deserialize(from)?;
    if let Some((name, _)) = http.rsplit_once('@')
        && let Ok(name) = percent_decode_str(name).decode_utf8()
    {
        // If the name is invalid, the node is displayed by number.
        NodeId::named(&name).ok();
    }
    Ok(http)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    fn peer(http: &str) -> Peer {
        Peer {
            raft: "a:1".to_owned(),
            http: http.to_owned(),
            ..Peer::default()
        }
    }

    #[test]
    fn name_is_registered_when_a_peer_is_decoded() {
        let text = "told by/a peer: ü@1";
        let node = NodeId::from_name(text).unwrap();
        assert_eq!(node.to_string(), node.get().to_string());
        let peer_with_name = peer("told%20by%2Fa%20peer%3A%20%C3%BC%401@b:22");
        let read: Peer = codec::decode(&codec::encode(&peer_with_name)).unwrap();
        assert_eq!((&read, read.http_address()), (&peer_with_name, "b:22"));
        assert_eq!(node.to_string(), text);
        assert_eq!(node.for_directory(5).to_string(), text);
        for before in ["b:22", "another@b:22"] {
            assert_eq!(
                peer(before).with_node_name(node.for_directory(5)),
                peer_with_name
            );
        }
    }

    #[test]
    fn numeric_name_is_used_as_the_id() {
        let seven = NodeId::named("7").unwrap();
        assert_eq!((seven.get(), seven.to_string()), (7, "7".to_owned()));
        assert_eq!(peer("b:22").with_node_name(seven), peer("b:22"));
        assert_eq!(peer("b:22").http_address(), "b:22");
    }

    #[test]
    fn invalid_name_is_rejected_but_a_peer_that_has_it_still_decodes() {
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        let umlauts = "ü".repeat(NAME_BYTES_MAX / 6 + 1);
        assert!(NodeId::named(&long[1..]).is_ok());
        for (text, expected) in [
            ("", "choose a number from 0"),
            ("9223372036854775808", "choose a number from 0"),
            ("a\nb", "control characters"),
            (&long, "of 241 bytes"),
            (&umlauts, "of 246 bytes"),
        ] {
            let rejected = NodeId::named(text).unwrap_err().to_string();
            assert!(rejected.contains(expected), "{rejected}");
            let odd = peer(&format!("{}@b:22", escape(text)));
            let read: Peer = codec::decode(&codec::encode(&odd)).unwrap();
            assert_eq!(read, odd);
            if let Some(node) = NodeId::from_name(text) {
                assert_eq!(node.text(), None);
            }
        }
        let broken = peer("%ff@b:22");
        let read: Peer = codec::decode(&codec::encode(&broken)).unwrap();
        assert_eq!(read.http_address(), "b:22");
    }

    #[test]
    fn a_full_registry_keeps_its_names_and_leaves_new_nodes_their_numbers() {
        let mut registry = BTreeMap::new();
        let id = |number: usize| NodeId::from_name(&format!("replica-{number}")).unwrap();
        for number in 0..=NAMES_MAX {
            register(&mut registry, id(number), &format!("replica-{number}"));
        }
        assert_eq!(&*registry[&id(0)], "replica-0");
        assert_eq!(registry.get(&id(NAMES_MAX)), None);
        // A command can name the node by that number.
        let number = id(NAMES_MAX).get().to_string();
        assert_eq!(NodeId::named(&number), Ok(id(NAMES_MAX)));
    }
}
