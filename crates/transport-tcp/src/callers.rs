//! Tracks connection attempts in which a member of another cluster expects a particular node at
//! this address. Such attempts reveal that this node may have lost its data directory.

use crate::hello::{Hello, NodeInfo};
use sqlrep_core::{MemberCall, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of recorded attempts that were addressed to other node names.
const EXPECTED_MAX: usize = 16;

/// Interval at which the error about a second cluster is repeated.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Callers {
    /// The latest attempt for each expected node name.
    calls: BTreeMap<NodeId, MemberCall>,
    reported: Option<Instant>,
}

impl Callers {
    pub(crate) fn calls(&self) -> Vec<MemberCall> {
        self.calls.values().copied().collect()
    }

    /// Returns whether a second cluster has been reported recently.
    pub(crate) fn is_claimed(&self) -> bool {
        (self.reported).is_some_and(|at| at.elapsed() < 6 * REPORT_INTERVAL)
    }

    /// Records `call`, regardless of the handshake's outcome. Returns the call if it is time to
    /// report that this node belongs to one cluster while another cluster still counts it as a
    /// member.
    pub(crate) fn record(&mut self, us: &NodeInfo, call: &Hello) -> Option<MemberCall> {
        let (expected, cluster) = (call.expects?, call.caller.cluster);
        if cluster.0 == 0 || cluster == us.cluster {
            return None;
        }
        let call = MemberCall {
            caller: call.caller.node,
            cluster,
            expected,
        };
        let has_our_name = expected.name() == us.node.name();
        if has_our_name || self.calls.len() < EXPECTED_MAX {
            self.calls.insert(expected.name(), call);
        }
        let is_claim = us.cluster.0 != 0 && has_our_name && !is_survivor(us, expected);
        (is_claim && report_if_due(&mut self.reported)).then_some(call)
    }
}

/// After a forced recovery, a surviving node keeps its directory but has left the caller's cluster
/// on purpose.
fn is_survivor(us: &NodeInfo, expected: NodeId) -> bool {
    expected == us.node && expected != expected.name()
}

fn report_if_due(reported: &mut Option<Instant>) -> bool {
    let is_due = reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
    if is_due {
        *reported = Some(Instant::now());
    }
    is_due
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hello::tests::node_info;
    use sqlrep_core::{ClusterId, Lane};

    fn id(name: u64, directory: u64) -> NodeId {
        NodeId::new(name).unwrap().for_directory(directory)
    }

    fn us(cluster: u64) -> NodeInfo {
        NodeInfo {
            cluster: ClusterId(cluster),
            node: id(1, 5),
            ..node_info(1)
        }
    }

    fn call(expects: Option<NodeId>) -> Hello {
        Hello {
            caller: node_info(2),
            lane: Lane::Control,
            expects,
        }
    }

    #[test]
    fn bounded_number_of_calls_is_recorded() {
        let mut callers = Callers::default();
        callers.record(&us(0), &call(None));
        assert_eq!(callers.calls(), []);
        for name in (1..100).rev() {
            assert_eq!(callers.record(&us(0), &call(Some(id(name, 4)))), None);
        }
        assert_eq!(callers.calls().len(), EXPECTED_MAX + 1);
        assert_eq!(callers.calls()[0].expected, id(1, 4));
    }

    #[tokio::test(start_paused = true)]
    async fn call_from_the_former_cluster_is_reported_periodically() {
        let mut callers = Callers::default();
        let mut reports = |cluster, expected| {
            let reported = callers.record(&us(cluster), &call(Some(expected)));
            reported.is_some()
        };
        assert!(
            !reports(node_info(2).cluster.0, id(1, 4)),
            "the node has rejoined"
        );
        assert!(!reports(7, id(3, 4)), "the call is for another node");
        assert!(
            !reports(7, id(1, 5)),
            "the node left the cluster on purpose"
        );
        assert!(reports(7, id(1, 4)) && !reports(7, id(1, 4)));
        tokio::time::advance(REPORT_INTERVAL).await;
        assert!(reports(7, id(1, 4)));
        assert!(callers.is_claimed());
        tokio::time::advance(6 * REPORT_INTERVAL).await;
        assert!(!callers.is_claimed());
    }
}
