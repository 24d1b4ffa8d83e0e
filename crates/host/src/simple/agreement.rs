//! Compares the checksum of a simple state machine with those of the other members.
//!
//! The log carries no checksums, so each node starts a comparison of its own: before its first
//! read, and then every second until all members agree on its last entry. A member that sees
//! another checksum starts `core`'s divergence check, which repairs the minority.
//!
//! That check leaves a suspected node in service. Here the likely cause is that this very node has
//! replayed its log with changed code, so reads wait while its checksum is in dispute.

use super::machine::{Replicated, SimpleMachine};
use crate::host::{ELECTION_POLL, WAIT_MAX};
use sqlrep_core::{ComparedMember, Member, NodeId, ReadError};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Interval between comparisons, and the time for which one waits for the other members.
const INTERVAL: Duration = Duration::from_secs(1);

/// Keeps `machine.is_agreed` up to date. Returns at once if the state has no checksum.
pub(super) async fn compare_states<S: SimpleMachine>(
    member: Member<Replicated<S>>,
    machine: Arc<Replicated<S>>,
) {
    if *machine.is_agreed.borrow() {
        return;
    }
    // The first comparison must follow the replay of the log.
    while member.catch_up(INTERVAL).await.is_err() {
        sleep(ELECTION_POLL).await;
    }
    let (node, applied) = (member.status().node, member.applied());
    let mut agreed_at = None;
    loop {
        if agreed_at != applied.borrow().map(|id| id.index) {
            let comparison = member.compare(INTERVAL).await;
            let is_disputed = is_disputed(node, &comparison.members);
            machine.is_agreed.send_replace(!is_disputed);
            agreed_at = comparison
                .index
                .filter(|_| comparison.equal() == Some(true));
        }
        sleep(INTERVAL).await;
    }
}

/// Returns whether `node` is out of service, or differs from another member without having a
/// majority of the members that are in service.
fn is_disputed(node: NodeId, members: &[ComparedMember]) -> bool {
    let Some(own) = members.iter().find(|member| member.node == node) else {
        return true;
    };
    let Some(checksum) = own.checksum else {
        return own.in_service != Some(true);
    };
    let count = |wanted: &dyn Fn(&ComparedMember) -> bool| {
        members.iter().filter(|member| wanted(member)).count()
    };
    let equal = count(&|member| member.checksum == Some(checksum));
    let known = count(&|member| member.checksum.is_some());
    let eligible = count(&|member| member.in_service != Some(false));
    equal < known && 2 * equal <= eligible
}

/// Waits until the state isn't in dispute. Returns whether it had to wait.
pub(super) async fn wait<S>(machine: &Replicated<S>) -> Result<bool, ReadError> {
    let mut is_agreed = machine.is_agreed.subscribe();
    if *is_agreed.borrow() {
        return Ok(false);
    }
    match timeout(WAIT_MAX, is_agreed.wait_for(|is_agreed| *is_agreed)).await {
        Ok(Ok(_)) => Ok(true),
        _ => Err(ReadError::Failed {
            what: "this node's checksum differs from another member's, and no majority has \
                   decided which is right; start all members"
                .to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_disputed_only_by_a_checksum_that_it_does_not_outvote() {
        let has = |checksum| (Some(checksum), Some(true));
        let (down, quarantined, older) = ((None, None), (None, Some(false)), (None, Some(true)));
        for (reports, expected) in [
            ([has(1), has(1), has(1)], false),
            ([has(1), has(1), has(2)], false),
            ([has(1), has(2), has(2)], true),
            ([has(1), has(2), down], true),
            ([has(1), older, down], false),
            ([has(1), quarantined, quarantined], false),
            ([quarantined, has(1), has(1)], true),
            ([older, has(1), has(2)], false),
        ] {
            let member = |(id, (checksum, in_service))| ComparedMember {
                node: NodeId::new(id).unwrap(),
                checksum,
                in_service,
            };
            let members = Vec::from_iter((1..).zip(reports).map(member));
            assert_eq!(
                is_disputed(members[0].node, &members),
                expected,
                "{reports:?}"
            );
        }
    }
}
