//! The linearizability check for registers (Herlihy and Wing, 1990). It searches for a total order
//! of all calls that is consistent with every result and with real-time order.
//!
//! The algorithm is that of Wing and Gong, with Lowe's memoization of failed states. Written values
//! are unique, which keeps the search small. A write with an unknown outcome is included only if
//! some call observed its value, and it must then have taken effect before the first such call
//! returned. A write that no call observed cannot affect any result, so it is omitted.

use crate::client::REGISTERS;
use crate::history::{Call, CallResult, Operation};
use crate::world::World;
use sqlrep_core::ReadLevel;
use std::collections::{BTreeMap, BTreeSet};

/// One call on one register, reduced to the data that the search needs.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Step {
    /// The start time, in ticks.
    begun: u128,
    ended: u128,
    /// The value that the register must hold before the call, or `None` for any value.
    found: Option<u64>,
    left: Option<u64>,
    /// The index of the call in the history.
    call: usize,
}

/// Checks every register.
pub(crate) fn check(world: &World, calls: &[Call]) {
    for register in 0..REGISTERS {
        check_values_were_written(world, calls, register);
        let steps = steps(calls, register);
        if let Err(stuck) = linearize(&steps) {
            let shown: Vec<&Call> = stuck.iter().map(|call| &calls[*call]).collect();
            world.problem(format_args!(
                "register {register} is not linearizable; none of these calls can be ordered \
                 next: {shown:#?}"
            ));
        }
    }
}

/// Checks that every value read, at any consistency level, comes from a write that was not
/// rejected.
fn check_values_were_written(world: &World, calls: &[Call], register: u64) {
    let mut writers = BTreeMap::new();
    for call in calls {
        if let Some(value) = written(call, register) {
            writers.insert(value, call);
        }
    }
    for call in calls {
        let Some(value) = seen(call, register).filter(|value| *value != 0) else {
            continue;
        };
        if writers.get(&value).is_none_or(|writer| writer.rejected()) {
            world.problem(format_args!(
                "register {register} returned {value}, which no accepted write stored: {call:?}, \
                 writer {:?}",
                writers.get(&value)
            ));
        }
    }
}

fn written(call: &Call, register: u64) -> Option<u64> {
    match call.operation {
        Operation::Write {
            register: own,
            value,
        } if own == register => Some(value),
        Operation::Compare {
            register: own, new, ..
        } if own == register => Some(new),
        _ => None,
    }
}

/// Returns the register value that a call returned to its client.
fn seen(call: &Call, register: u64) -> Option<u64> {
    match (&call.operation, call.result()?) {
        (
            Operation::Read { register: own, .. } | Operation::Compare { register: own, .. },
            CallResult::Value(value),
        ) if *own == register => Some(*value),
        _ => None,
    }
}

/// Returns the calls that the linearization must include.
fn steps(calls: &[Call], register: u64) -> Vec<Step> {
    let mut observed: BTreeMap<u64, u128> = BTreeMap::new();
    for call in calls {
        let strict = !matches!(
            call.operation,
            Operation::Read {
                level: ReadLevel::None,
                ..
            }
        );
        if let (Some(value), true) = (seen(call, register), strict) {
            let (ended, _) = call.ended.as_ref().expect("a call with a result has ended");
            let first = observed.entry(value).or_insert(u128::MAX);
            *first = (*first).min(ended.as_millis());
        }
        // A successful compare-and-set has also observed the old value.
        if let (Operation::Compare { old, new, .. }, Some(value)) =
            (&call.operation, seen(call, register))
            && value == *new
        {
            let (ended, _) = call.ended.as_ref().expect("a call with a result has ended");
            let first = observed.entry(*old).or_insert(u128::MAX);
            *first = (*first).min(ended.as_millis());
        }
    }
    let step = |(number, call)| step(number, call, register, &observed);
    calls.iter().enumerate().filter_map(step).collect()
}

fn step(number: usize, call: &Call, register: u64, observed: &BTreeMap<u64, u128>) -> Option<Step> {
    let begun = call.begun.as_millis();
    let ended = call.ended.as_ref().map(|(ended, _)| ended.as_millis());
    let (found, left) = match (&call.operation, call.result()) {
        (
            Operation::Read {
                level: ReadLevel::None,
                ..
            },
            _,
        )
        | (_, Some(CallResult::Rejected(_))) => return None,
        (Operation::Read { register: own, .. }, Some(CallResult::Value(value)))
            if *own == register =>
        {
            (Some(*value), None)
        }
        (
            Operation::Write {
                register: own,
                value,
            },
            _,
        ) if *own == register => (None, Some(*value)),
        (
            Operation::Compare {
                register: own,
                old,
                new,
            },
            result,
        ) if *own == register => match result {
            Some(CallResult::Value(value)) if value != new => (Some(*value), None),
            _ => (Some(*old), Some(*new)),
        },
        _ => return None,
    };
    // A call with an unknown outcome must have taken effect if another call observed its value.
    let ended = if call.done() {
        ended?
    } else {
        *observed.get(&left?)?
    };
    Some(Step {
        begun,
        ended,
        found,
        left,
        call: number,
    })
}

/// Searches for a linearization. On failure, returns the calls that could not be ordered next in
/// the attempt that got furthest.
fn linearize(steps: &[Step]) -> Result<(), Vec<usize>> {
    let mut steps = steps.to_vec();
    steps.sort_by_key(|step| (step.begun, step.call));
    let mut search = Search {
        steps: &steps,
        done: vec![false; steps.len()],
        count: 0,
        failed: BTreeSet::new(),
        best: (0, Vec::new()),
    };
    if search.run() {
        Ok(())
    } else {
        Err(search.best.1)
    }
}

struct Search<'a> {
    /// The steps, sorted by start time.
    steps: &'a [Step],
    done: Vec<bool>,
    count: usize,
    /// The visited states, from which no linearization exists. A state consists of the first
    /// pending step, the completed steps after it, and the register value.
    failed: BTreeSet<(usize, Vec<usize>, u64)>,
    /// The largest number of steps ordered so far, and the candidate calls at that point.
    best: (usize, Vec<usize>),
}

impl Search<'_> {
    /// Runs a depth-first search. It is iterative, because histories are too long for recursion.
    fn run(&mut self) -> bool {
        let mut value = 0;
        let mut path: Vec<(usize, u64)> = Vec::new();
        let mut candidates = vec![self.candidates(value)];
        while self.count < self.steps.len() {
            let next = candidates.last_mut().and_then(Vec::pop);
            if let Some(next) = next {
                path.push((next, value));
                self.mark(next, true);
                value = self.steps[next].left.unwrap_or(value);
                let seen = !self.failed.insert(self.state(value));
                candidates.push(if seen {
                    Vec::new()
                } else {
                    self.candidates(value)
                });
                continue;
            }
            candidates.pop();
            let Some((last, before)) = path.pop() else {
                return false;
            };
            self.mark(last, false);
            value = before;
        }
        true
    }

    fn mark(&mut self, step: usize, done: bool) {
        self.done[step] = done;
        if done {
            self.count += 1;
        } else {
            self.count -= 1;
        }
    }

    fn first_pending(&self) -> usize {
        self.done
            .iter()
            .position(|done| !done)
            .unwrap_or(self.done.len())
    }

    fn state(&self, value: u64) -> (usize, Vec<usize>, u64) {
        let first = self.first_pending();
        let after = (first..self.done.len()).filter(|step| self.done[*step]);
        (first, after.collect(), value)
    }

    /// Returns the pending steps that may come next. Such a step expects the current value, and no
    /// other pending step precedes it in real time. The most promising step is placed last, so that
    /// it is tried first.
    fn candidates(&mut self, value: u64) -> Vec<usize> {
        let first = self.first_pending();
        let mut limit = u128::MAX;
        let mut open = Vec::new();
        for (number, step) in self.steps.iter().enumerate().skip(first) {
            if step.begun > limit {
                break;
            }
            if !self.done[number] {
                limit = limit.min(step.ended);
                open.push(number);
            }
        }
        open.retain(|number| self.steps[*number].begun <= limit);
        if self.count >= self.best.0 {
            let calls = open.iter().map(|number| self.steps[*number].call).collect();
            self.best = (self.count, calls);
        }
        open.retain(|number| self.steps[*number].found.is_none_or(|found| found == value));
        open.sort_by_key(|number| {
            let step = &self.steps[*number];
            // Try reads first: a read changes nothing, so ordering a matching read now is always
            // safe.
            (step.left.is_none(), u128::MAX - step.ended)
        });
        open
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(call: usize, begun: u128, ended: u128, found: Option<u64>, left: Option<u64>) -> Step {
        Step {
            begun,
            ended,
            found,
            left,
            call,
        }
    }

    #[test]
    fn stale_read_is_detected() {
        let write = step(0, 0, 10, None, Some(1));
        assert!(linearize(&[write.clone(), step(1, 11, 12, Some(1), None)]).is_ok());
        assert!(linearize(&[write.clone(), step(1, 10, 12, Some(0), None)]).is_ok());
        assert_eq!(
            linearize(&[write, step(1, 11, 12, Some(0), None)]),
            Err(vec![1])
        );
    }

    #[test]
    fn two_compare_and_sets_of_the_same_value_cannot_both_succeed() {
        let both = |old| {
            [
                step(0, 0, 10, Some(0), Some(1)),
                step(1, 0, 10, Some(old), Some(2)),
            ]
        };
        assert!(linearize(&both(1)).is_ok());
        assert!(linearize(&both(0)).is_err());
    }

    #[test]
    fn reads_cannot_alternate_between_concurrent_writes() {
        let writes = [
            step(0, 0, 100, None, Some(1)),
            step(1, 0, 100, None, Some(2)),
        ];
        let reads = |values: [u64; 3]| {
            let read = |(number, value)| {
                let begun = 10 * (number as u128 + 1);
                step(2 + number, begun, begun + 5, Some(value), None)
            };
            values.into_iter().enumerate().map(read)
        };
        let with = |values| {
            writes
                .iter()
                .cloned()
                .chain(reads(values))
                .collect::<Vec<_>>()
        };
        assert!(linearize(&with([1, 1, 2])).is_ok());
        assert!(linearize(&with([2, 1, 1])).is_ok());
        assert!(linearize(&with([1, 2, 1])).is_err());
    }
}
