//! Deduplication of an entry's requests, decided before any of them is executed.

use super::{Key, KeyKind, KeyLimits, Keys, Record};
use crate::state::Item;
use crate::{EntryId, LogIndex, WriteError};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The action for one request.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Decision {
    /// The key is new, or the request has no key.
    Execute,
    /// The request was executed in an earlier entry.
    Known(Record),
    /// The request duplicates the request at this position in the same entry.
    SameAs(usize),
    /// The request is rejected.
    Reject(WriteError),
}

/// The decisions for an entry's requests, in order.
#[derive(Debug)]
pub(crate) struct Plan {
    at: EntryId,
    decisions: Vec<Decision>,
}

/// The outcome to report to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyOutcome {
    /// The request was executed now, so its own reply is returned.
    Executed,
    /// The request was executed earlier, so the stored reply is returned if there is one.
    Replayed { at: EntryId, reply: Option<Bytes> },
    /// The request was rejected.
    Rejected(WriteError),
}

impl Plan {
    /// Decides the action for each request of the entry `at` (invariants 1 and 2).
    pub(crate) fn of(keys: &Keys, limits: KeyLimits, at: EntryId, items: &[Item]) -> Self {
        let mut firsts: BTreeMap<(KeyKind, &Bytes), (usize, u64)> = BTreeMap::new();
        let mut decisions = Vec::with_capacity(items.len());
        for (position, item) in items.iter().enumerate() {
            let Some(key) = &item.key else {
                decisions.push(Decision::Execute);
                continue;
            };
            let first = firsts.get(&(key.kind, &key.name));
            let decision = match first {
                Some((_, digest)) if *digest != key.digest => rejected(WriteError::KeyReused),
                Some((first, _)) => Decision::SameAs(*first),
                None => decide(keys, limits, at, key),
            };
            if decision == Decision::Execute {
                firsts.insert((key.kind, &key.name), (position, key.digest));
            }
            decisions.push(decision);
        }
        Self { at, decisions }
    }

    /// Returns, for each request, whether to skip it. The result is empty if no request is skipped.
    pub(crate) fn skip(&self) -> Vec<bool> {
        let skip = |decision: &Decision| *decision != Decision::Execute;
        if self.decisions.iter().any(skip) {
            self.decisions.iter().map(skip).collect()
        } else {
            Vec::new()
        }
    }

    /// Records all keys that are not yet recorded, for requests that the leader executed before
    /// proposing them. Such a request has taken effect even if its key has expired since. Retries
    /// get the reply that is attached to the key.
    pub(crate) fn record_executed(&self, keys: &mut Keys, items: &[Item]) {
        for key in items.iter().filter_map(|item| item.key.as_ref()) {
            if keys.table(key.kind).get(&key.name).is_none() {
                keys.record(key, self.at, key.reply.clone());
            }
        }
    }

    /// Records the keys of the executed requests. `kept` returns the reply to store for the request
    /// at a position.
    pub(crate) fn record(
        &self,
        keys: &mut Keys,
        items: &[Item],
        kept: impl Fn(usize, &Key) -> Option<Bytes>,
    ) {
        for (position, (item, decision)) in items.iter().zip(&self.decisions).enumerate() {
            if let (Some(key), Decision::Execute) = (&item.key, decision) {
                keys.record(key, self.at, kept(position, key));
            }
        }
    }

    /// Returns the outcome for each request, given the tables after this entry.
    pub(crate) fn outcomes(self, keys: &Keys, items: &[Item]) -> Vec<KeyOutcome> {
        let replayed = |record: Record| KeyOutcome::Replayed {
            at: record.at,
            reply: record.reply,
        };
        let same = |position: usize| {
            let key = items[position]
                .key
                .as_ref()
                .expect("a duplicated request has a key");
            let record = keys.table(key.kind).get(&key.name);
            replayed(record.expect("the key was recorded by this entry"))
        };
        let outcome = |decision| match decision {
            Decision::Execute => KeyOutcome::Executed,
            Decision::Known(record) => replayed(record),
            Decision::SameAs(position) => same(position),
            Decision::Reject(error) => KeyOutcome::Rejected(error),
        };
        self.decisions.into_iter().map(outcome).collect()
    }
}

impl Keys {
    /// Checks a key on the leader before the request is executed. `newest` is the last index of the
    /// leader's log. Returns `None` if the applied state gives no reason to skip the request.
    pub(crate) fn check(
        &self,
        limits: KeyLimits,
        newest: Option<LogIndex>,
        key: &Key,
    ) -> Option<KeyOutcome> {
        match look_up(self, limits, key) {
            Decision::Execute if Some(key.known) > newest => {
                Some(KeyOutcome::Rejected(foreign(key)))
            }
            Decision::Known(record) => Some(KeyOutcome::Replayed {
                at: record.at,
                reply: record.reply,
            }),
            Decision::Reject(error) => Some(KeyOutcome::Rejected(error)),
            Decision::Execute | Decision::SameAs(_) => None,
        }
    }

    /// Returns whether the entries in flight could expire `key` and leave `next` valid.
    pub(crate) fn may_expire_before(&self, limits: KeyLimits, key: &Key, next: &Key) -> bool {
        let expire_together = key.kind == next.kind && key.known == next.known;
        let limits = limits.of(key.kind);
        !expire_together && self.table(key.kind).is_near_horizon(key.known, limits)
    }
}

fn rejected(error: WriteError) -> Decision {
    Decision::Reject(error)
}

fn decide(keys: &Keys, limits: KeyLimits, at: EntryId, key: &Key) -> Decision {
    // A key with a future index, possibly from another cluster, might never expire.
    match look_up(keys, limits, key) {
        Decision::Execute if key.known >= at.index => rejected(foreign(key)),
        decision => decision,
    }
}

fn foreign(key: &Key) -> WriteError {
    WriteError::Unsupported {
        what: format!(
            "the idempotency key's log index {} is not in this cluster's log",
            key.known
        ),
    }
}

fn look_up(keys: &Keys, limits: KeyLimits, key: &Key) -> Decision {
    let (table, limits) = (keys.table(key.kind), limits.of(key.kind));
    match table.get(&key.name) {
        Some(record) if record.digest != key.digest => rejected(WriteError::KeyReused),
        Some(record) => Decision::Known(record),
        None if key.known < table.horizon() => rejected(WriteError::KeyExpired),
        None if table.is_full(limits) => rejected(WriteError::KeyTableFull),
        None => Decision::Execute,
    }
}
