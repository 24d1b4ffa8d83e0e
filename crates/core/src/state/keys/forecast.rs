//! Predicts that requests will be executed, before the replies to earlier requests are known.
//!
//! The lengths of those replies decide when keys expire. A request is certain to be executed if it
//! would be even after the longest replies, and if no request has had its key.

use super::{Expiry, Key, KeyLimits, Keys, Plan, REPLY_BYTES_MAX};
use crate::EntryId;
use crate::state::Item;
use bytes::Bytes;

const LONGEST_REPLY: Bytes = Bytes::from_static(&[0; REPLY_BYTES_MAX]);

/// Bounds on the key tables after some entries that haven't been applied yet.
pub(crate) struct Forecast {
    /// The tables if every reply has the maximum length.
    earliest_expiry: Keys,
    /// The tables if no key expires.
    no_expiry: Keys,
    limits: KeyLimits,
}

impl Forecast {
    pub(crate) fn after(keys: Keys, limits: KeyLimits) -> Self {
        Self {
            earliest_expiry: keys.clone(),
            no_expiry: keys,
            limits,
        }
    }

    /// Adds the next entry, and returns whether none of its requests can be skipped.
    pub(crate) fn admit(&mut self, at: EntryId, items: &[Item]) -> bool {
        let keys = || items.iter().filter_map(|item| item.key.as_ref());
        if keys().next().is_none() {
            return true;
        }
        let plan = Plan::of(&self.earliest_expiry, self.limits, at, items);
        let is_certain = plan.skip().is_empty() && keys().all(|key| !self.may_have(key));
        for (position, key) in (0_u64..).zip(keys()) {
            if !self.may_have(key) {
                self.no_expiry.record(key, at, None);
            }
            // The first request with the key may have been rejected, so each one takes its space.
            let (mut key, suffix) = (key.clone(), [at.index.0, position].map(u64::to_le_bytes));
            while self.earliest_expiry.find(&key).is_some() {
                key.name = [&key.name, suffix.as_flattened()].concat().into();
            }
            self.earliest_expiry.record(&key, at, Some(LONGEST_REPLY));
        }
        self.earliest_expiry.expire(at.index, self.limits);
        is_certain
    }

    /// Adds the next entry, which is an expiry. It may evict all keys that it permits, or none, so
    /// the horizon rises but no space is freed.
    pub(crate) fn admit_expiry(&mut self, expiry: Expiry) {
        self.earliest_expiry.clients.raise_horizon(expiry.before);
    }

    /// Returns whether `key` may have been recorded.
    pub(crate) fn may_have(&self, key: &Key) -> bool {
        self.no_expiry.find(key).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::keys::KeyKind;
    use crate::{LogIndex, Term};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn an_admitted_request_is_executed_whatever_the_replies_are(
            // The name and age of each key, and its reply's length unless the entry is rejected.
            entries in prop::collection::vec((0..60u8, 0..12u64, prop::option::weighted(0.9, 0..1100usize)), 0..60),
            start in 0..30usize,
            retention_entries in 0..20u64,
            // The age and the size of the expiry that precedes an entry, if one does.
            expiries in prop::collection::vec(
                prop::option::weighted(0.2, (0..12u64, 0..9000u64)),
                60,
            ),
        ) {
            let limits = KeyLimits { retention_entries, table_bytes: 4000 };
            let mut keys = Keys::default();
            let mut forecast: Option<Forecast> = None;
            for ((index, (name, age, length)), expiry) in (20..).zip(entries).zip(expiries) {
                if let Some((age, keep_bytes)) = expiry {
                    let expiry = Expiry { before: LogIndex(index - age), keep_bytes };
                    keys = keys.after_expiry(expiry);
                    if let Some(forecast) = &mut forecast {
                        forecast.admit_expiry(expiry);
                    }
                }
                let at = EntryId { term: Term(1), index: LogIndex(index) };
                let (kind, known) = (KeyKind::Client, LogIndex(index - 1 - age));
                let key = Key { kind, name: vec![name].into(), digest: 0, known, reply: None };
                let items = [Item { key: Some(key) }];
                let plan = Plan::of(&keys, limits, at, &items);
                if index >= 20 + start as u64 {
                    let it = forecast.get_or_insert_with(|| Forecast::after(keys.clone(), limits));
                    prop_assert!(!it.admit(at, &items) || plan.skip().is_empty());
                }
                if let Some(length) = length {
                    plan.record(&mut keys, &items, |_, _| Some(vec![0; length].into()));
                }
                keys.expire(at.index, limits);
            }
        }
    }
}
