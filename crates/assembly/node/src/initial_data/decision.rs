//! Decides what a node that has a source of initial data does next.

use sqlrep_core::NodeId;
use sqlrep_engine::settings::{Phase, Record};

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
                node: NodeId::new(1).unwrap().for_directory(99),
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
