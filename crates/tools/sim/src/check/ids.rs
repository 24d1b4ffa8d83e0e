//! The unique ID check: an acknowledged insert is present exactly once, a rejected insert is never
//! present, and an insert with an unknown outcome is present at most once.

use crate::history::{Call, CallResult, Operation};
use crate::world::World;
use sqlrep_core::ReadLevel;
use std::collections::BTreeMap;

/// Checks every read of the ID table.
pub(crate) fn check(world: &World, calls: &[Call]) {
    let mut writer: BTreeMap<u64, &Call> = BTreeMap::new();
    for call in calls {
        if let Operation::Insert { ids } | Operation::FailingInsert { ids } = &call.operation {
            writer.extend(ids.iter().map(|id| (*id, call)));
        }
        if matches!(call.operation, Operation::FailingInsert { .. })
            && call.result() == Some(&CallResult::Done)
        {
            world.problem(format_args!("an insert that must fail succeeded: {call:?}"));
        }
    }
    for read in calls {
        if let (Operation::Ids { level }, Some(CallResult::Ids(ids))) =
            (&read.operation, read.result())
        {
            check_read(world, &writer, read, *level, ids);
        }
    }
}

fn check_read(
    world: &World,
    writer: &BTreeMap<u64, &Call>,
    read: &Call,
    level: ReadLevel,
    ids: &[u64],
) {
    let wrong = |what: &str, id: u64| {
        let (client, begun) = (&read.client, read.begun);
        world.problem(format_args!(
            "id {id} {what}, read by {client} at {begun:?}, {level:?}: {:?}",
            writer.get(&id)
        ));
    };
    for pair in ids.windows(2).filter(|pair| pair[0] == pair[1]) {
        wrong("is present twice", pair[0]);
    }
    for id in ids {
        match writer.get(id) {
            None => wrong("was never written", *id),
            Some(call)
                if call.rejected() || matches!(call.operation, Operation::FailingInsert { .. }) =>
            {
                wrong("is present although it was rejected", *id);
            }
            Some(_) => {}
        }
    }
    for (id, call) in writer {
        let due = level != ReadLevel::None && call.done() && call.before(read);
        if due && ids.binary_search(id).is_err() {
            wrong("is missing although it was acknowledged", *id);
        }
        check_atomicity(call, ids, &wrong);
    }
}

/// Checks atomicity: either all IDs of a transaction are present, or none.
fn check_atomicity(call: &Call, ids: &[u64], wrong: &impl Fn(&str, u64)) {
    let Operation::Insert { ids: own } = &call.operation else {
        return;
    };
    let is_present = |id: &&u64| ids.binary_search(id).is_ok();
    let count = own.iter().filter(is_present).count();
    if count != 0 && count != own.len() {
        wrong(
            "belongs to a transaction that is only partly present",
            own[0],
        );
    }
}
