//! Checks the journal: durable writes, queued writes and loads happen at most once, in order, and
//! as reported. A restore contains every write that was acknowledged with `durable=backup`.
//!
//! A *view* is the journal as one read or one restore saw it. Its *base* is the file load that
//! wrote its first row, if any. Between two file loads the journal only grows.

use crate::history::{Call, CallResult, JournalOp, Operation, Route};
use crate::world::World;
use std::collections::{BTreeMap, BTreeSet};

/// Name of the counter for restores that were required to contain at least one durable write.
pub(crate) const DURABLE_RESTORES: &str = "restores checked for durable writes";

struct Write<'a> {
    call: &'a Call,
    op: &'a JournalOp,
    ids: &'a [u64],
    /// The first tick by which the write is known to be committed.
    committed_ms: u128,
}

impl Write<'_> {
    fn committed_before(&self, call: &Call) -> bool {
        self.committed_ms < call.begun.as_millis()
    }

    fn is_queued(&self) -> bool {
        matches!(self.op, JournalOp::Append { route, .. } if *route == Route::Queue)
    }

    fn is_file(&self) -> bool {
        matches!(self.op, JournalOp::LoadFile { .. })
    }
}

struct View<'a> {
    call: &'a Call,
    ids: &'a [u64],
    is_restore: bool,
    /// The index in `Journal::writes` of the view's base, if it has one.
    base: Option<usize>,
}

struct Journal<'a> {
    world: &'a World,
    /// The writes, in the order in which they began.
    writes: Vec<Write<'a>>,
    /// For each ID, the index of the write that inserted it.
    writer: BTreeMap<u64, usize>,
    views: Vec<View<'a>>,
}

/// Checks every read and every restore of the journal.
pub(crate) fn check(world: &World, calls: &[Call]) {
    let journal = Journal::new(world, calls);
    // One violation appears in every later view. Report only the first, which is the most
    // informative.
    let found = journal.views.iter().find_map(|view| {
        let problem = journal.check_view(view).err()?;
        Some((view.call, problem))
    });
    if let Some((call, problem)) = found {
        let (client, begun) = (&call.client, call.begun);
        world.problem(format_args!("journal of {client} at {begun:?}: {problem}"));
    }
    for write in &journal.writes {
        if matches!(write.op, JournalOp::Invalid { .. }) && write.call.done() {
            let call = write.call;
            world.problem(format_args!("an invalid write was acknowledged: {call:?}"));
        }
    }
}

fn end_ms(call: &Call) -> u128 {
    call.ended
        .as_ref()
        .map_or(u128::MAX, |(ended, _)| ended.as_millis())
}

impl<'a> Journal<'a> {
    fn new(world: &'a World, calls: &'a [Call]) -> Self {
        let (mut writes, mut views, mut writer) = (Vec::new(), Vec::new(), BTreeMap::new());
        for call in calls {
            let Operation::Journal(op) = &call.operation else {
                continue;
            };
            let ids = match (op, call.result()) {
                (JournalOp::Append { ids, .. } | JournalOp::Invalid { ids }, _) => &ids[..],
                (JournalOp::LoadFile { id }, _) => std::slice::from_ref(id),
                (_, Some(CallResult::Ids(ids))) => {
                    views.push(View {
                        call,
                        ids,
                        is_restore: *op == JournalOp::Restore,
                        base: None,
                    });
                    continue;
                }
                _ => continue,
            };
            writer.extend(ids.iter().map(|id| (*id, writes.len())));
            let committed_ms = if call.done() { end_ms(call) } else { u128::MAX };
            writes.push(Write {
                call,
                op,
                ids,
                committed_ms,
            });
        }
        for view in &mut views {
            for index in view.ids.iter().filter_map(|id| writer.get(id)) {
                let write = &mut writes[*index];
                write.committed_ms = write.committed_ms.min(end_ms(view.call));
            }
            let first = view.ids.first().and_then(|id| writer.get(id)).copied();
            view.base = first.filter(|index| writes[*index].is_file());
        }
        Self {
            world,
            writes,
            writer,
            views,
        }
    }

    fn check_view(&self, view: &View<'_>) -> Result<(), String> {
        let present = self.parse(view)?;
        self.check_order(&present)?;
        self.check_complete(view, &present.into_iter().collect())?;
        self.compare(view)
    }

    /// Splits a view into complete writes, each of which may appear only once.
    fn parse(&self, view: &View<'_>) -> Result<Vec<usize>, String> {
        let (mut present, mut seen, mut rest) = (Vec::new(), BTreeSet::new(), view.ids);
        while let Some(id) = rest.first() {
            let index = self.writer.get(id);
            let index = *index.ok_or_else(|| format!("id {id} was never written"))?;
            let Write { call, op, ids, .. } = self.writes[index];
            if call.rejected() || matches!(op, JournalOp::Invalid { .. }) {
                return Err(format!("a failed write is present: {call:?}"));
            }
            if !seen.insert(index) {
                return Err(format!("a write is present twice: {call:?}"));
            }
            if self.writes[index].is_file() && !present.is_empty() {
                return Err(format!(
                    "a file load did not replace the database: {call:?}"
                ));
            }
            let after = rest.strip_prefix(ids);
            rest = after.ok_or_else(|| format!("a write is present in part: {call:?}"))?;
            present.push(index);
        }
        Ok(present)
    }

    /// Checks that writes appear in real-time order, and that the writes of one queue appear in the
    /// order of submission.
    fn check_order(&self, present: &[usize]) -> Result<(), String> {
        let mut latest = None;
        let mut queues: BTreeMap<&str, usize> = BTreeMap::new();
        for &index in present {
            let write = &self.writes[index];
            let mut overtaker =
                latest.filter(|&other: &usize| write.committed_before(self.writes[other].call));
            if write.is_queued() {
                let previous = queues.insert(&write.call.client, index);
                overtaker = overtaker.or(previous.filter(|previous| *previous > index));
            }
            if let Some(other) = overtaker {
                let (other, call) = (self.writes[other].call, write.call);
                return Err(format!("writes are out of order: {other:?}, then {call:?}"));
            }
            latest = latest.max(Some(index));
        }
        Ok(())
    }

    /// Checks that no write is missing, unless the view's base may have replaced it.
    fn check_complete(&self, view: &View<'_>, present: &BTreeSet<usize>) -> Result<(), String> {
        let mut any_due = false;
        for (index, write) in self.writes.iter().enumerate() {
            let is_due = if view.is_restore {
                write.call.result() == Some(&CallResult::BackedUp) && write.call.before(view.call)
            } else {
                write.committed_before(view.call)
            };
            let may_be_replaced = view
                .base
                .is_some_and(|base| !self.writes[base].committed_before(write.call));
            if is_due && !may_be_replaced && !present.contains(&index) {
                return Err(format!("a committed write is missing: {:?}", write.call));
            }
            any_due |= is_due;
        }
        if view.is_restore && any_due {
            self.world.count(DURABLE_RESTORES);
        }
        Ok(())
    }

    /// Compares a view with all earlier views. This detects loads that were applied twice.
    fn compare(&self, view: &View<'_>) -> Result<(), String> {
        let describe =
            |other: &View<'_>| format!("{} at {:?}", other.call.client, other.call.begun);
        let same_base = || self.views.iter().filter(|other| other.base == view.base);
        let ids: BTreeSet<u64> = view.ids.iter().copied().collect();
        for other in self
            .views
            .iter()
            .filter(|other| other.call.before(view.call))
        {
            let conflict = if other.base != view.base {
                let replaced_it = !other.is_restore
                    && !view.is_restore
                    && same_base().any(|first| first.call.before(other.call));
                if replaced_it {
                    "a replaced database has reappeared"
                } else if other.ids.iter().any(|id| ids.contains(id)) {
                    "a write is present in two databases"
                } else {
                    continue;
                }
            } else if view.ids.starts_with(other.ids)
                || (view.is_restore && other.ids.starts_with(view.ids))
            {
                continue;
            } else {
                "rows have disappeared"
            };
            return Err(format!("{conflict}; compare {}", describe(other)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// One call: the operation, its outcome, and its duration in steps of 10 ms.
    type Step = (JournalOp, CallResult, u64);

    fn append(route: Route, ids: &[u64], result: CallResult) -> Step {
        let ids = ids.to_vec();
        (JournalOp::Append { ids, route }, result, 0)
    }

    fn queued(ids: &[u64], result: CallResult) -> Step {
        append(Route::Queue, ids, result)
    }

    fn text(ids: &[u64], result: CallResult) -> Step {
        append(Route::Text, ids, result)
    }

    fn durable(id: u64) -> Step {
        append(Route::Durable, &[id], CallResult::BackedUp)
    }

    fn file(id: u64, result: CallResult) -> Step {
        (JournalOp::LoadFile { id }, result, 0)
    }

    /// A file load that is acknowledged after all other calls.
    fn slow_file(id: u64) -> Step {
        (JournalOp::LoadFile { id }, CallResult::Done, 100)
    }

    fn invalid(id: u64, result: CallResult) -> Step {
        (JournalOp::Invalid { ids: vec![id] }, result, 0)
    }

    fn read(ids: &[u64]) -> Step {
        (JournalOp::Read, CallResult::Ids(ids.to_vec()), 0)
    }

    fn restore(ids: &[u64]) -> Step {
        (JournalOp::Restore, CallResult::Ids(ids.to_vec()), 0)
    }

    fn unknown() -> CallResult {
        CallResult::Unknown(String::new())
    }

    fn rejected() -> CallResult {
        CallResult::Rejected(String::new())
    }

    fn problems(steps: &[Step]) -> Vec<String> {
        let at = Duration::from_millis;
        let call = |(number, (op, result, length)): (u64, &Step)| Call {
            client: String::new(),
            operation: Operation::Journal(op.clone()),
            begun: at(number * 10),
            ended: Some((at((number + length) * 10 + 5), result.clone())),
        };
        let world = World::new(1);
        check(&world, &(0..).zip(steps).map(call).collect::<Vec<_>>());
        world.problems()
    }

    #[track_caller]
    fn assert_found(what: &str, steps: &[Step]) {
        let found = problems(steps);
        assert!(found.len() == 1 && found[0].contains(what), "{found:?}");
    }

    #[test]
    fn correct_history_passes() {
        let steps = [
            restore(&[]),
            durable(1),
            queued(&[2, 3], CallResult::Done),
            text(&[4], unknown()),
            text(&[5], rejected()),
            invalid(6, unknown()),
            restore(&[1]),
            read(&[1, 2, 3]),
            read(&[1, 2, 3, 4]),
            slow_file(7),
            durable(8),
            restore(&[1, 2, 3, 4, 8]),
            read(&[7]),
            restore(&[1, 2, 3, 4, 8]),
            durable(9),
            restore(&[7, 9]),
        ];
        assert_eq!(problems(&steps), [""; 0]);
    }

    #[test]
    fn lost_repeated_and_reordered_queued_writes_are_detected() {
        assert_found("missing", &[queued(&[1], CallResult::Done), read(&[])]);
        assert_found("twice", &[queued(&[1], CallResult::Done), read(&[1, 1])]);
        assert_found("in part", &[queued(&[1, 2], unknown()), read(&[1])]);
        assert_found("failed write", &[invalid(1, unknown()), read(&[1])]);
        assert_found("never written", &[read(&[1])]);
        let (first, second) = (queued(&[1], unknown()), queued(&[2], unknown()));
        assert_found("out of order", &[first, second, read(&[2, 1])]);
    }

    #[test]
    fn loads_that_contradict_their_response_are_detected() {
        let done = || text(&[1], CallResult::Done);
        assert_found("twice", &[done(), read(&[1, 1])]);
        assert_found("failed write", &[text(&[1], rejected()), read(&[1])]);
        assert_found("failed write", &[file(1, rejected()), read(&[1])]);
        assert_found("acknowledged", &[invalid(1, CallResult::Done)]);
        assert_found("missing", &[file(1, CallResult::Done), read(&[])]);
        assert_found(
            "replace",
            &[done(), file(2, CallResult::Done), read(&[1, 2])],
        );
        assert_found("order", &[done(), file(2, CallResult::Done), read(&[2, 1])]);
    }

    #[test]
    fn file_loaded_twice_is_detected() {
        let write = || text(&[2], CallResult::Done);
        assert_found("missing", &[slow_file(1), read(&[1]), write(), read(&[1])]);
        let steps = [slow_file(1), write(), read(&[1, 2]), read(&[1])];
        assert_found("disappeared", &steps);
        let steps = [slow_file(1), write(), read(&[2]), read(&[1, 2])];
        assert_found("two databases", &steps);
        let (first, second) = (slow_file(1), slow_file(2));
        let steps = [first, second, read(&[1]), read(&[2]), read(&[1])];
        assert_found("has reappeared", &steps);
    }

    #[test]
    fn restore_missing_a_durable_write_is_detected() {
        assert_found("missing", &[durable(1), durable(2), restore(&[1])]);
        let steps = [file(1, CallResult::Done), durable(2), restore(&[1])];
        assert_found("missing", &steps);
    }
}
