//! The calls with which a node asks the other members about their statements, problems and roles.
//! They are sent between nodes, so their encoding must not change.

use serde::{Deserialize, Serialize};
use sqlrep_service::monitor::{
    Activity, ActivityId, CancelOutcome, Grouping, LeaderStatus, MountStatus, Problem,
    StatementTotals, Workload,
};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum MonitorCall {
    Activity,
    /// Cancels a statement or a transaction of the receiver.
    Cancel(ActivityId),
    /// Cancels the writes with this name that the receiver has queued or is running.
    CancelWrite(u64),
    Statistics {
        reset: bool,
    },
    Problems,
    LeaderStatus,
    GroupedStatistics {
        by: Grouping,
        reset: bool,
    },
    /// Waits briefly until the receiver has applied all committed entries.
    CatchUp,
    Fingerprints,
    Standbys,
    Mounts,
    Workload,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum MonitorResponse {
    Activity(Vec<Reported>),
    Canceled(CancelOutcome),
    Statistics(Vec<(String, StatementTotals)>),
    Problems(Vec<Problem>),
    LeaderStatus(Box<LeaderStatus>),
    CaughtUp(bool),
    /// Hashes of the users file and of the backup key, if the node has them.
    Fingerprints([Option<u64>; 2]),
    /// The singleton and the node of each standby, starting with the next in line.
    Standbys(Vec<(String, String)>),
    Mounts(Vec<MountStatus>),
    Workload(Workload),
}

/// One node's part of an activity. The client's node knows the user and the SQL, and the node that
/// does the work knows its state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reported {
    pub activity: Activity,
    /// The ID that the parts have in common.
    pub link: ActivityId,
    pub is_client_side: bool,
}

/// What a member tells the leader that assigns the votes.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RoleOffer {
    pub failure_domain: String,
    pub priority: i32,
    /// False for a node that was started as a read replica.
    pub may_vote: bool,
    /// Whether the node is caught up, trusts its data and has space.
    pub is_healthy: bool,
    /// The node's credentials for joining.
    pub pass: Vec<u8>,
}

impl std::fmt::Debug for RoleOffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RoleOffer")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{PeerRequest, PeerResponse, encode};
    use sqlrep_core::NodeId;
    use sqlrep_service::monitor::{ActivityKind, ProblemKind};
    use sqlrep_service::monitor::{ApplicationState, ApplicationStatus};
    use std::time::Duration;

    /// Checks that the encoding is stable.
    #[test]
    fn the_status_of_a_leader_has_the_documented_bytes() {
        let mut task = sqlrep_service::TaskStatus::default();
        task.record(sqlrep_service::TaskOutcome::Succeeded, 9);
        let (node, running) = ("n".to_owned(), true);
        let singleton = sqlrep_service::monitor::SingletonStatus {
            node,
            running,
            standbys: None,
        };
        let status = MonitorResponse::LeaderStatus(Box::new(LeaderStatus {
            positions: [("n".to_owned(), 7)].into(),
            tasks: [("t".to_owned(), task)].into(),
            auto_backup: Some(sqlrep_service::AutoBackupStatus::default()),
            singletons: [("s".to_owned(), singleton)].into(),
        }));
        let expected: [&[u8]; 5] = [
            &[1, 10, 4],
            &[1, 1, b'n', 7],
            &[1, 1, b't', 1, 0, 0, 1, 9, 0],
            &[1, 0, 0, 0],
            &[1, 1, b's', 1, b'n', 1],
        ];
        assert_eq!(
            encode(&PeerResponse::Monitor(status))[..],
            expected.concat()
        );
    }

    #[test]
    fn encoding_is_stable() {
        let id = ActivityId::new(7);
        for (call, expected) in [
            (MonitorCall::Activity, &[1, 13, 0][..]),
            (MonitorCall::Cancel(id), &[1, 13, 1, 7]),
            (MonitorCall::CancelWrite(8), &[1, 13, 2, 8]),
            (MonitorCall::Statistics { reset: true }, &[1, 13, 3, 1]),
            (MonitorCall::Problems, &[1, 13, 4]),
            (MonitorCall::LeaderStatus, &[1, 13, 5]),
            (MonitorCall::CatchUp, &[1, 13, 7]),
            (MonitorCall::Fingerprints, &[1, 13, 8]),
            (MonitorCall::Standbys, &[1, 13, 9]),
            (MonitorCall::Mounts, &[1, 13, 10]),
            (MonitorCall::Workload, &[1, 13, 11]),
            (
                MonitorCall::GroupedStatistics {
                    by: Grouping::Database,
                    reset: false,
                },
                &[1, 13, 6, 1, 0],
            ),
        ] {
            assert_eq!(encode(&PeerRequest::Monitor(call))[..], *expected);
        }
        let response = |it| encode(&PeerResponse::Monitor(it));
        assert_eq!(response(MonitorResponse::CaughtUp(true))[..], [1, 10, 5, 1]);
        let mount = MountStatus {
            path: "p".to_owned(),
            database: Some("d".to_owned()),
            connections: 3,
            application: Some(ApplicationStatus {
                name: "a".to_owned(),
                state: ApplicationState::Stopped,
            }),
        };
        assert_eq!(
            response(MonitorResponse::Mounts(vec![mount]))[..],
            [1, 10, 8, 1, 1, b'p', 1, 1, b'd', 3, 1, 1, b'a', 2]
        );
        let workload = MonitorResponse::Workload([("m".to_owned(), 2.0)].into());
        assert_eq!(
            response(workload)[..],
            *b"\x01\x0a\x09\x01\x01m\0\0\0\0\0\0\0\x40"
        );
        let standbys = MonitorResponse::Standbys(vec![("s".to_owned(), "n".to_owned())]);
        assert_eq!(response(standbys)[..], [1, 10, 7, 1, 1, b's', 1, b'n']);
        assert_eq!(
            response(MonitorResponse::Fingerprints([Some(9), None]))[..],
            [1, 10, 6, 1, 9, 0]
        );
        let reported = Reported {
            activity: Activity {
                id,
                node: NodeId::new(2).unwrap(),
                kind: ActivityKind::Mount,
                user: Some("u".to_owned()),
                client: "c".to_owned(),
                age: Duration::new(4, 5),
                is_idle: false,
                holds_writer: true,
                sql: "s".to_owned(),
                database: Some("d".to_owned()),
            },
            link: id,
            is_client_side: true,
        };
        let totals = StatementTotals {
            calls: 1,
            errors: 2,
            rows: 3,
            total: Duration::new(4, 5),
            max: Duration::new(6, 7),
            database: None,
        };
        for (response, expected) in [
            (
                MonitorResponse::Activity(vec![reported]),
                &b"\x00\x01\x07\x02\x03\x01\x01u\x01c\x04\x05\x00\x01\x01s\x01\x01d\x07\x01"[..],
            ),
            (
                MonitorResponse::Canceled(CancelOutcome::NotFound),
                b"\x01\x04",
            ),
            (
                MonitorResponse::Statistics(vec![("s".to_owned(), totals)]),
                b"\x02\x01\x01s\x01\x02\x03\x04\x05\x06\x07\x00",
            ),
            (
                MonitorResponse::Problems(vec![ProblemKind::NoLeader.with("m")]),
                b"\x03\x01\x09no_leader\x01m",
            ),
        ] {
            let bytes = [&[1, 10], expected].concat();
            assert_eq!(encode(&PeerResponse::Monitor(response))[..], bytes);
        }
        assert_eq!(encode(&PeerRequest::Role)[..], [1, 14]);
        let offer = PeerResponse::Role(RoleOffer {
            failure_domain: "a".to_owned(),
            priority: -1,
            may_vote: true,
            is_healthy: false,
            pass: b"p".to_vec(),
        });
        assert_eq!(encode(&offer)[..], *b"\x01\x0b\x01a\x01\x01\x00\x01p");
    }
}
