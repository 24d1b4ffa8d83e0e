//! The counter check. Sessions read the counter and write it back incremented. Each value is
//! returned by at most one increment, and values increase in real-time order. A linearizable read
//! sees every earlier increment, and no more increments than were attempted.

use crate::history::{Call, CallResult, Operation};
use crate::world::World;
use std::collections::BTreeMap;

fn value(call: &Call) -> Option<u64> {
    match call.result()? {
        CallResult::Value(value) => Some(*value),
        _ => None,
    }
}

/// Checks every increment and every read.
pub(crate) fn check(world: &World, calls: &[Call]) {
    let of = |call: &&Call| matches!(call.operation, Operation::Count { .. } | Operation::Counter);
    let calls: Vec<&Call> = calls.iter().filter(of).collect();
    let counts = calls
        .iter()
        .filter(|call| call.operation != Operation::Counter);
    let counts: Vec<&Call> = counts.copied().collect();
    check_unique(world, &counts);
    check_monotonic(world, &counts, &calls);
    for read in calls
        .iter()
        .filter(|call| call.operation == Operation::Counter)
    {
        check_upper_bound(world, &counts, read);
    }
}

/// Checks that no two increments return the same value.
fn check_unique(world: &World, counts: &[&Call]) {
    let mut known = BTreeMap::new();
    for call in counts {
        if let Some(value) = value(call)
            && let Some(other) = known.insert(value, call)
        {
            world.problem(format_args!(
                "two sessions incremented the counter to {value}: {other:?} and {call:?}"
            ));
        }
    }
}

/// Checks that after an increment, later increments return a greater value and later reads return
/// at least the same value.
fn check_monotonic(world: &World, counts: &[&Call], calls: &[&Call]) {
    for early in counts {
        let Some(result) = value(early) else { continue };
        for late in calls.iter().filter(|late| early.before(late)) {
            let least = result + u64::from(late.operation != Operation::Counter);
            if value(late).is_some_and(|later| later < least) {
                world.problem(format_args!(
                    "the counter decreased: {early:?}, later {late:?}"
                ));
            }
        }
    }
}

/// Checks that a read does not exceed the number of increments that may have committed before it
/// ended.
fn check_upper_bound(world: &World, counts: &[&Call], read: &Call) {
    let may_have = counts
        .iter()
        .filter(|count| !count.rejected() && !read.before(count))
        .count();
    if value(read).is_some_and(|value| usize::try_from(value).is_ok_and(|value| value > may_have)) {
        world.problem(format_args!(
            "the counter exceeds the {may_have} increments that may have committed: {read:?}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::SessionEnd;
    use std::time::Duration;

    fn call(operation: Operation, begun: u64, result: CallResult) -> Call {
        let at = Duration::from_millis;
        Call {
            client: String::new(),
            operation,
            begun: at(begun),
            ended: Some((at(begun + 5), result)),
        }
    }

    fn count(begun: u64, result: CallResult) -> Call {
        let ending = SessionEnd::Commit;
        call(Operation::Count { ending }, begun, result)
    }

    fn read(begun: u64, value: u64) -> Call {
        call(Operation::Counter, begun, CallResult::Value(value))
    }

    fn problems(calls: &[Call]) -> Vec<String> {
        let world = World::new(1);
        check(&world, calls);
        world.problems()
    }

    #[test]
    fn lost_updates_and_invalid_reads_are_detected() {
        let result = CallResult::Value;
        let unknown = || CallResult::Unknown(String::new());
        let rejected = || CallResult::Rejected(String::new());
        let good = [count(0, result(1)), count(10, unknown()), read(20, 2)];
        assert_eq!(problems(&good), [""; 0]);
        assert_eq!(problems(&[count(0, unknown()), read(20, 0)]), [""; 0]);
        for (bad, what) in [
            ([count(0, result(1)), count(1, result(1))], "two sessions"),
            (
                [count(0, result(2)), count(10, result(1))],
                "counter decreased",
            ),
            ([count(0, result(1)), read(10, 0)], "counter decreased"),
            ([count(0, rejected()), read(10, 1)], "counter exceeds"),
            ([read(0, 1), count(10, result(1))], "counter exceeds"),
        ] {
            let found = problems(&bad);
            assert!(
                found.len() == 1 && found[0].contains(what),
                "{what}: {found:?}"
            );
        }
    }
}
