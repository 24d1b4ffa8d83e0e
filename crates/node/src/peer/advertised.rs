//! The addresses at which a node serves additional client protocols, keyed by protocol name.

use super::messages::PeerResponse;
use crate::NodeOptions;
use std::collections::BTreeMap;

/// The protocol whose address release 0.1.7 requests with `PeerRequest::LegacyAddress`.
const LEGACY_PROTOCOL: &str = "dqlite";

/// The addresses that this node advertises, by protocol name.
pub(crate) struct AdvertisedAddresses(BTreeMap<String, String>);

impl AdvertisedAddresses {
    pub(crate) fn new(options: &NodeOptions) -> Self {
        Self(options.advertised.clone())
    }

    pub(crate) fn get(&self, protocol: &str) -> Option<String> {
        self.0.get(protocol).cloned()
    }

    /// Returns the response to `PeerRequest::Address`.
    pub(crate) fn respond(&self, protocol: &str) -> PeerResponse {
        PeerResponse::Address(self.get(protocol))
    }

    /// Returns the response to `PeerRequest::LegacyAddress`.
    pub(crate) fn respond_legacy(&self) -> PeerResponse {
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

        let mut options = NodeOptions::new("unused");
        let response = |options: &_| encode(&AdvertisedAddresses::new(options).respond_legacy());
        assert_eq!(response(&options)[..], [1, 6, 0]);
        options
            .advertised
            .insert("dqlite".to_owned(), "b:2".to_owned());
        assert_eq!(response(&options)[..], *b"\x01\x06\x01\x03b:2");
    }
}
