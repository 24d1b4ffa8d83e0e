//! Predicts that requests will be executed, before the replies to earlier requests are known.
//!
//! The lengths of those replies decide when keys expire. A request is certain to be executed if it
//! would be even after the longest replies, and if no request has had its key.

use super::{KeyLimits, Keys, Plan, REPLY_BYTES_MAX};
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

    /// Adds the next entry if none of its requests can be skipped, and returns whether it did.
    pub(crate) fn admit(&mut self, at: EntryId, items: &[Item]) -> bool {
        let mut keys = items.iter().filter_map(|item| item.key.as_ref()).peekable();
        if keys.peek().is_none() {
            return true;
        }
        let plan = Plan::of(&self.earliest_expiry, self.limits, at, items);
        if !plan.skip().is_empty() || keys.any(|key| self.no_expiry.find(key).is_some()) {
            return false;
        }
        plan.record(&mut self.no_expiry, items, |_, _| None);
        plan.record(&mut self.earliest_expiry, items, |_, _| Some(LONGEST_REPLY));
        self.earliest_expiry.expire(at.index, self.limits);
        true
    }

    /// Returns the tables with every key that may have been recorded.
    pub(crate) const fn all_keys(&self) -> &Keys {
        &self.no_expiry
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::keys::{Key, KeyKind};
    use crate::{LogIndex, Term};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn an_admitted_request_is_executed_whatever_the_replies_are(
            // The name and age of each key, and its reply's length unless the entry is rejected.
            entries in prop::collection::vec((0..60u8, 0..12u64, prop::option::weighted(0.9, 0..1100usize)), 0..60),
            start in 0..30usize,
            retention_entries in 0..20u64,
        ) {
            let limits = KeyLimits { retention_entries, table_bytes: 4000 };
            let (mut keys, mut forecast) = (Keys::default(), None);
            for (index, (name, age, length)) in (20..).zip(entries) {
                let at = EntryId { term: Term(1), index: LogIndex(index) };
                let (kind, known) = (KeyKind::Client, LogIndex(index - 1 - age));
                let key = Key { kind, name: vec![name].into(), digest: 0, known, reply: None };
                let items = [Item { key: Some(key) }];
                let plan = Plan::of(&keys, limits, at, &items);
                if index >= 20 + start as u64 {
                    let it = forecast.get_or_insert_with(|| Forecast::after(keys.clone(), limits));
                    match it.admit(at, &items) {
                        true => prop_assert!(plan.skip().is_empty()),
                        false => forecast = None,
                    }
                }
                if let Some(length) = length {
                    plan.record(&mut keys, &items, |_, _| Some(vec![0; length].into()));
                }
                keys.expire(at.index, limits);
            }
        }
    }
}
