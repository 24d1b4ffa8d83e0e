//! The oldest release that may be in one cluster with this release.

use sqlrep_transport_tcp::Capabilities;

/// The reason for which the handshake rejects a node of an older release.
pub const RELEASE_TOO_OLD: &str = "only 0.1.7 and later can be in one cluster with this release; \
    either upgrade all nodes to 0.1.7 first, or stop all nodes and upgrade them together";

/// Checks the release that another host announces in the handshake.
pub(crate) fn check_release(release: &str) -> Result<(), String> {
    if Capabilities::decode(release).key_expiry {
        Ok(())
    } else {
        Err(RELEASE_TOO_OLD.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_previous_release_and_later_ones_are_admitted() {
        for release in ["v0.1.6", "v0.1.6+rules.9"] {
            assert_eq!(check_release(release), Err(RELEASE_TOO_OLD.to_owned()));
        }
        assert_eq!(check_release("v0.1.7+expiry"), Ok(()));
    }
}
