//! The addresses at which a node serves additional client protocols, keyed by protocol name.

use super::messages::PeerResponse;
use std::collections::BTreeMap;

/// The protocol whose address release 0.1.7 requests with `PeerRequest::LegacyAddress`.
const LEGACY_PROTOCOL: &str = "dqlite";

/// The addresses that this node advertises, by protocol name.
pub struct AdvertisedAddresses(BTreeMap<String, String>);

impl AdvertisedAddresses {
    pub fn new(addresses: BTreeMap<String, String>) -> Self {
        Self(addresses)
    }

    pub fn get(&self, protocol: &str) -> Option<String> {
        self.0.get(protocol).cloned()
    }

    /// Returns the response to `PeerRequest::Address`.
    pub fn respond(&self, protocol: &str) -> PeerResponse {
        PeerResponse::Address(self.get(protocol))
    }

    /// Returns the response to `PeerRequest::LegacyAddress`.
    pub fn respond_legacy(&self) -> PeerResponse {
        self.respond(LEGACY_PROTOCOL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{PeerRequest, decode, encode};

    #[test]
    fn the_previous_release_gets_the_dqlite_address() {
        assert_eq!(decode(&[1, 6]), Ok(PeerRequest::LegacyAddress));

        let response = |all| encode(&AdvertisedAddresses::new(all).respond_legacy());
        assert_eq!(response(BTreeMap::new())[..], [1, 6, 0]);
        let all = BTreeMap::from([("dqlite".to_owned(), "b:2".to_owned())]);
        assert_eq!(response(all)[..], *b"\x01\x06\x01\x03b:2");
    }
}
