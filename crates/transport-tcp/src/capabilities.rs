//! The capabilities that a node announces in the handshake, as suffixes of its release string.

/// What a node supports, and how it was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct Capabilities {
    /// Whether the node has a source of initial data.
    pub initial_data: bool,
    /// Whether the node has loadable extensions.
    pub extensions: bool,
    /// Whether a host runs release 0.1.7 or later. A node announces that with `rules`.
    #[doc(hidden)]
    pub key_expiry: bool,
    /// Whether the node tells a restarted member the ages of the idempotency keys.
    #[doc(hidden)]
    pub key_ages: bool,
    /// Whether the node copies the pages that a load omits from the database that it replaces.
    #[doc(hidden)]
    pub unchanged_pages: bool,
    /// Whether the node takes the retention of its backup from the cluster's settings.
    #[doc(hidden)]
    pub retention: bool,
    /// The retention in the node's own options, in milliseconds. Zero keeps everything.
    #[doc(hidden)]
    pub retention_ms: Option<u64>,
    /// The node's preference for being the leader.
    pub leader_priority: i32,
    /// The memory that the node can provide for a write.
    pub sql_memory_bytes: Option<u64>,
    /// The newest version of the execution rules that the node supports.
    pub rules: Option<u8>,
}

/// Returns the value of the suffix `+name.value`, or an empty text for `+name`.
fn suffix<'a>(release: &'a str, name: &str) -> Option<&'a str> {
    release.split('+').skip(1).find_map(|suffix| {
        let (found, value) = suffix.split_once('.').unwrap_or((suffix, ""));
        (found == name).then_some(value)
    })
}

impl Capabilities {
    /// Parses a release string. Unknown and malformed suffixes are ignored.
    #[must_use]
    pub fn decode(release: &str) -> Self {
        let find = |name| suffix(release, name);
        Self {
            initial_data: find("seed").is_some(),
            extensions: find("extensions").is_some(),
            key_expiry: find("expiry").is_some(),
            key_ages: find("ages").is_some(),
            unchanged_pages: find("unchanged").is_some(),
            retention: find("keep").is_some(),
            retention_ms: find("keep").and_then(|value| value.parse().ok()),
            leader_priority: (find("priority").and_then(|value| value.parse().ok())).unwrap_or(0),
            sql_memory_bytes: find("memory").and_then(|value| value.parse().ok()),
            rules: find("rules").and_then(|value| value.parse().ok()),
        }
    }

    /// Returns the label for the source of a node's data.
    #[must_use]
    pub fn decode_origin(release: &str) -> Option<&str> {
        suffix(release, "origin")
    }

    /// Returns whether the node has entered its cluster, which is after the checks of its start.
    pub(crate) fn has_entered(release: &str) -> bool {
        suffix(release, "entered").is_some()
    }

    /// Returns `release` with that mark, which must not become the last of several suffixes.
    pub(crate) fn mark_entered(release: &str) -> String {
        let (version, suffixes) = release.split_at(release.find('+').unwrap_or(release.len()));
        format!("{version}+entered{suffixes}")
    }

    /// Returns the release string of a node.
    #[must_use]
    pub fn encode(self, version: &str, origin: Option<&str>) -> String {
        let parts = [
            Some(version.to_owned()),
            origin.map(|label| format!("+origin.{label}")),
            self.initial_data.then(|| "+seed".to_owned()),
            self.extensions.then(|| "+extensions".to_owned()),
            self.key_expiry.then(|| "+expiry".to_owned()),
            self.key_ages.then(|| "+ages".to_owned()),
            self.unchanged_pages.then(|| "+unchanged".to_owned()),
            self.retention.then(|| match self.retention_ms {
                Some(ms) => format!("+keep.{ms}"),
                None => "+keep".to_owned(),
            }),
            (self.leader_priority != 0).then(|| format!("+priority.{}", self.leader_priority)),
            self.sql_memory_bytes
                .map(|bytes| format!("+memory.{bytes}")),
            self.rules.map(|number| format!("+rules.{number}")),
        ];
        parts.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable() {
        let all = Capabilities {
            initial_data: true,
            extensions: true,
            key_expiry: false,
            key_ages: false,
            unchanged_pages: false,
            retention: false,
            retention_ms: None,
            leader_priority: -2,
            sql_memory_bytes: Some(32),
            rules: Some(8),
        };
        let text = "v1+origin.a1+seed+extensions+priority.-2+memory.32+rules.8";
        assert_eq!(all.encode("v1", Some("a1")), text);
        assert_eq!(Capabilities::decode(text), all);
        assert_eq!(Capabilities::decode_origin(text), Some("a1"));
        for text in [
            "v1",
            "v1+seed",
            "v1+extensions",
            "v1+expiry",
            "v1+ages",
            "v1+unchanged",
            "v1+keep",
            "v1+keep.0",
            "v1+seed+rules.4",
        ] {
            assert_eq!(Capabilities::decode(text).encode("v1", None), text);
        }
    }

    #[test]
    fn the_mark_of_an_entered_node_follows_the_version() {
        for (before, after) in [("v1", "v1+entered"), ("v1+rules.4", "v1+entered+rules.4")] {
            assert_eq!(Capabilities::mark_entered(before), after);
            assert!(Capabilities::has_entered(after) && !Capabilities::has_entered(before));
        }
    }

    #[test]
    fn unknown_and_malformed_suffixes_are_ignored() {
        for text in ["", "v1+", "v1+memory.x+rules.x", "v1+origin.seed+seeds"] {
            assert_eq!(Capabilities::decode(text), Capabilities::default());
        }
    }
}
