//! The addresses at which a node serves additional client protocols, keyed by protocol name.
//!
//! The node treats protocol names as opaque, with one exception. Older releases have a dedicated
//! peer request for the dqlite address and do not understand the general request. The dedicated
//! request is therefore always used for that protocol, so that mixed clusters work.

use super::messages::{PeerRequest, PeerResponse};
use crate::NodeOptions;
use std::collections::BTreeMap;

/// The protocol whose address is requested with [`PeerRequest::LegacyAddress`].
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

    /// Returns the response to [`PeerRequest::Address`].
    pub(crate) fn respond(&self, protocol: &str) -> PeerResponse {
        PeerResponse::Address(self.get(protocol))
    }

    /// Returns the response to [`PeerRequest::LegacyAddress`].
    pub(crate) fn respond_legacy(&self) -> PeerResponse {
        self.respond(LEGACY_PROTOCOL)
    }
}

/// Returns the peer request for the address of `protocol`.
pub(crate) fn request(protocol: &str) -> PeerRequest {
    match protocol {
        LEGACY_PROTOCOL => PeerRequest::LegacyAddress,
        _ => PeerRequest::Address {
            protocol: protocol.to_owned(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{decode, encode};

    /// The request and the response as releases without the general request encode them.
    #[test]
    fn dqlite_address_is_exchanged_in_the_format_of_older_releases() {
        assert_eq!(encode(&request("dqlite"))[..], [1, 6]);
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
