//! The replicated record of a cluster's initial data, and the step that it requires of a node.

use serde::{Deserialize, Serialize};
use sqlrep_core::NodeId;

/// Maximum number of candidates in a record. An older attempt can no longer be in flight.
const CANDIDATES_MAX: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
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
pub(super) struct Candidate {
    pub(super) checksum: u64,
    /// The cluster from whose backup the database was restored.
    pub(super) origin: Option<u64>,
}

/// The member `initial_data` of the cluster settings. A cluster of an earlier release has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(super) phase: Phase,
    /// The user-visible ID of the node that loads the data, which outlasts that node's disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    loader: Option<u64>,
    /// In the phase `Loaded`, only the database that was installed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) candidates: Vec<Candidate>,
}

impl Record {
    pub(super) fn loader(&self) -> Option<NodeId> {
        self.loader.and_then(NodeId::new)
    }

    pub(super) fn is_pending_on(&self, node: NodeId) -> bool {
        self.phase == Phase::Pending && self.loader() == Some(node.name())
    }

    pub(super) fn claimed_by(mut self, node: NodeId) -> Self {
        (self.phase, self.loader) = (Phase::Pending, Some(node.name().get()));
        self
    }

    pub(super) fn with_phase(self, phase: Phase) -> Self {
        Self { phase, ..self }
    }

    pub(super) fn with_candidate(mut self, candidate: Candidate) -> Self {
        self.candidates
            .retain(|known| known.checksum != candidate.checksum);
        self.candidates.insert(0, candidate);
        self.candidates.truncate(CANDIDATES_MAX);
        self
    }

    /// Returns the final record of a cluster whose database has this checksum.
    pub(super) fn settled(mut self, checksum: u64) -> Self {
        self.candidates.retain(|known| known.checksum == checksum);
        match self.candidates.is_empty() {
            true => self.with_phase(Phase::Preempted),
            false => self.with_phase(Phase::Loaded),
        }
    }
}

/// A node that has a source of initial data.
#[derive(Clone, Copy)]
pub(super) struct Requester {
    pub(super) node: NodeId,
    /// Whether the data directory has an open request.
    pub(super) is_requesting: bool,
    pub(super) is_optional: bool,
    /// Whether this process has fetched the source.
    pub(super) has_fetched: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Become the loader.
    Claim,
    Load,
    /// Wait for the loader, or replace a loader that has failed.
    Wait,
    /// Serve the database that the cluster has.
    Accept,
    /// Fail, because the cluster has other data.
    Reject,
}

impl Requester {
    pub(super) fn next_step(self, record: Option<&Record>, has_data: bool) -> Step {
        let is_loader = record.and_then(Record::loader) == Some(self.node.name());
        match record.map(|record| record.phase) {
            Some(Phase::Pending) if is_loader => Step::Load,
            Some(Phase::Pending) => Step::Wait,
            // The loader tries its source again at each start, until the cluster is written to.
            Some(Phase::Empty)
                if self.is_optional && (has_data || !is_loader || self.has_fetched) =>
            {
                Step::Accept
            }
            _ if !has_data => Step::Claim,
            Some(Phase::Unrequested | Phase::Empty | Phase::Preempted) if self.is_requesting => {
                Step::Reject
            }
            _ => Step::Accept,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u64) -> NodeId {
        NodeId::new(number).unwrap().for_directory(99)
    }

    /// Checks the format specified in `docs/formats.md`.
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

    #[test]
    fn only_an_open_request_is_rejected_by_a_cluster_without_initial_data() {
        for (phase, expected) in [
            (None, Step::Accept),
            (Some(Phase::Loaded), Step::Accept),
            (Some(Phase::Ignored), Step::Accept),
            (Some(Phase::Unrequested), Step::Reject),
            (Some(Phase::Empty), Step::Reject),
            (Some(Phase::Preempted), Step::Reject),
        ] {
            let record = phase.map(|phase| Record::default().with_phase(phase));
            let mut requester = Requester {
                node: node(1),
                is_requesting: true,
                is_optional: false,
                has_fetched: false,
            };
            assert_eq!(requester.next_step(record.as_ref(), true), expected);
            requester.is_requesting = false;
            assert_eq!(requester.next_step(record.as_ref(), true), Step::Accept);
        }
    }
}
