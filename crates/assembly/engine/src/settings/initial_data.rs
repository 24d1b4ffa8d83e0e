//! The replicated record of a cluster's initial data.

use serde::{Deserialize, Serialize};
use sqlrep_core::NodeId;

/// Maximum number of candidates in a record. An older attempt can no longer be in flight.
const CANDIDATES_MAX: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// No node has requested initial data, or the request was withdrawn.
    #[default]
    Unrequested,
    /// The loader is fetching or loading the data, and clients wait.
    Pending,
    Loaded,
    /// An optional source had no data.
    Empty,
    /// A source was added to the options of a member after the cluster had been written to.
    Ignored,
    /// The cluster was written to before the requested data was loaded.
    Preempted,
}

/// A database that a loader has begun to replicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub checksum: u64,
    /// The cluster from whose backup the database was restored.
    pub origin: Option<u64>,
}

/// The member `initial_data` of the cluster settings. A cluster of an earlier release has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub phase: Phase,
    /// The user-visible ID of the node that loads the data, which outlasts that node's disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    loader: Option<u64>,
    /// In the phase `Loaded`, only the database that was installed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub candidates: Vec<Candidate>,
    /// Whether a setting or a user has changed since a backup was restored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_reconfigured: bool,
}

impl Record {
    pub fn loader(&self) -> Option<NodeId> {
        self.loader.and_then(NodeId::new)
    }

    pub fn is_pending_on(&self, node: NodeId) -> bool {
        self.phase == Phase::Pending && self.loader() == Some(node.name())
    }

    pub fn claimed_by(mut self, node: NodeId) -> Self {
        (self.phase, self.loader) = (Phase::Pending, Some(node.name().get()));
        self
    }

    pub fn with_phase(self, phase: Phase) -> Self {
        Self { phase, ..self }
    }

    pub fn with_candidate(mut self, candidate: Candidate) -> Self {
        self.candidates
            .retain(|known| known.checksum != candidate.checksum);
        self.candidates.insert(0, candidate);
        self.candidates.truncate(CANDIDATES_MAX);
        self
    }

    /// Returns the final record of a cluster whose database has this checksum.
    pub fn settled(mut self, checksum: u64) -> Self {
        self.candidates.retain(|known| known.checksum == checksum);
        match self.candidates.is_empty() {
            true => self.with_phase(Phase::Preempted),
            false => self.with_phase(Phase::Loaded),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u64) -> NodeId {
        NodeId::new(number).unwrap().for_directory(99)
    }

    /// Checks that the format is stable.
    #[test]
    fn encoding_is_stable() {
        let check = |record: Record, text: &str| {
            assert_eq!(serde_json::to_string(&record).unwrap(), text);
            assert_eq!(serde_json::from_str::<Record>(text).unwrap(), record);
        };
        for (phase, name) in [
            (Phase::Unrequested, "unrequested"),
            (Phase::Loaded, "loaded"),
            (Phase::Empty, "empty"),
            (Phase::Ignored, "ignored"),
            (Phase::Preempted, "preempted"),
        ] {
            check(
                Record::default().with_phase(phase),
                &format!(r#"{{"phase":"{name}"}}"#),
            );
        }
        let (checksum, origin) = (5, Some(6));
        let claimed = Record::default().claimed_by(node(2));
        check(
            claimed.with_candidate(Candidate { checksum, origin }),
            r#"{"phase":"pending","loader":2,"candidates":[{"checksum":5,"origin":6}]}"#,
        );
    }

    #[test]
    fn only_an_announced_database_counts_as_loaded() {
        let [first, second] = [1, 2].map(|checksum| Candidate {
            checksum,
            origin: Some(checksum),
        });
        let record = Record::default().with_candidate(first);
        let record = record.claimed_by(node(2)).with_candidate(second);
        let loaded = record.clone().settled(1);
        assert_eq!(
            (loaded.phase, loaded.candidates),
            (Phase::Loaded, vec![first])
        );
        assert_eq!(record.settled(3).phase, Phase::Preempted);
    }
}
