//! Tests of the key tables against a simple model, and of rules 27 to 29 on random histories.

use super::limits::GATEWAY_BYTES_MAX;
use super::*;
use crate::state::Item;
use crate::{NodeId, Term, WriteError};
use proptest::prelude::*;
use std::collections::BTreeMap;

const LIMITS: KeyLimits = KeyLimits {
    retention_entries: 6,
    table_bytes: 700,
};

/// Returns a long reply, so that a few records fill the table.
fn reply(position: usize, index: u64) -> Option<Bytes> {
    let text = format!("reply {position} of {index}, {}", "x".repeat(60));
    (!index.is_multiple_of(5)).then(|| text.into())
}

fn id(index: u64) -> EntryId {
    EntryId {
        term: Term(1),
        index: LogIndex(index),
    }
}

/// A request, identified by the number of its key. Every retry carries the same index.
#[derive(Clone, Copy, Debug)]
struct Request {
    number: u64,
    known: u64,
    digest: u64,
}

fn item(request: Request) -> Item {
    let name = format!("key {}", request.number);
    let key = Key {
        kind: KeyKind::Client,
        name: name.into(),
        digest: request.digest,
        known: LogIndex(request.known),
        reply: None,
    };
    Item { key: Some(key) }
}

/// Applies an entry and returns the outcome for each request.
fn apply(keys: &mut Keys, index: u64, items: &[Item]) -> Vec<KeyOutcome> {
    let plan = Plan::of(keys, LIMITS, id(index), items);
    plan.record(keys, items, |position, _| reply(position, index));
    let outcomes = plan.outcomes(keys, items);
    keys.expire(LogIndex(index), LIMITS);
    outcomes
}

fn bytes(keys: &Keys) -> Vec<u8> {
    keys.chunks().flat_map(Vec::from).collect()
}

/// A list-based model of a table that follows rule 28 literally.
#[derive(Default)]
struct Model {
    /// The key number, digest, position and log index of each executed request.
    done: Vec<(u64, u64, usize, u64)>,
    horizon: u64,
}

impl Model {
    fn bytes(&self) -> u64 {
        let one = |(number, _, position, index): &(u64, u64, usize, u64)| {
            let name = format!("key {number}").len();
            64 + (name + reply(*position, *index).map_or(0, |reply| reply.len())) as u64
        };
        self.done.iter().map(one).sum()
    }

    fn apply(&mut self, index: u64, requests: &[Request]) -> Vec<KeyOutcome> {
        let was_full = self.bytes() >= 4 * LIMITS.table_bytes;
        let mut results = Vec::new();
        for (position, request) in requests.iter().enumerate() {
            let known = self.done.iter().find(|done| done.0 == request.number);
            results.push(match known {
                Some((_, digest, ..)) if *digest != request.digest => {
                    KeyOutcome::Rejected(WriteError::KeyReused)
                }
                Some((_, _, position, at)) => KeyOutcome::Replayed {
                    at: id(*at),
                    reply: reply(*position, *at),
                },
                None if request.known < self.horizon => {
                    KeyOutcome::Rejected(WriteError::KeyExpired)
                }
                None if was_full => KeyOutcome::Rejected(WriteError::KeyTableFull),
                None => {
                    self.done
                        .push((request.number, request.digest, position, index));
                    KeyOutcome::Executed
                }
            });
        }
        while self.bytes() > LIMITS.table_bytes
            && self.done[0].3 + LIMITS.retention_entries <= index
        {
            let (.., at) = self.done.remove(0);
            self.horizon = at + 1;
        }
        results
    }

    fn expire(&mut self, expiry: Expiry) {
        while self.bytes() > expiry.keep_bytes && self.done[0].3 < expiry.before.0 {
            let (.., at) = self.done.remove(0);
            self.horizon = at + 1;
        }
    }
}

/// One step of a history: an entry with requests, an expiry, or a restart from the encoded tables.
/// Each request has three fields: how far back its key is in the list of keys (0 for a new key),
/// the age of a new key's index, and whether the key is reused for a different request.
#[derive(Clone, Debug)]
enum Event {
    Entry(Vec<(usize, u64, bool)>),
    Expiry { age: u64, keep_bytes: u64 },
    Restart,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let request = (0usize..25, 0u64..12, prop::bool::weighted(0.1));
    let entry = proptest::collection::vec(request, 0..6).prop_map(Event::Entry);
    let expiry =
        (0u64..8, 0u64..3000).prop_map(|(age, keep_bytes)| Event::Expiry { age, keep_bytes });
    let event = prop_oneof![8 => entry, 1 => expiry, 1 => Just(Event::Restart)];
    proptest::collection::vec(event, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// Rule 28: no history of retries, expiry and restarts executes a key twice or evicts one too
    /// early. Every decision matches the model.
    #[test]
    fn key_is_executed_once_in_any_history(events in events()) {
        let (mut keys, mut model) = (Keys::default(), Model::default());
        let mut made: Vec<Request> = Vec::new();
        let mut executed: BTreeMap<u64, u64> = BTreeMap::new();
        let mut index = 20;
        let mut expired_before = 0;
        for event in events {
            let requests = match event {
                Event::Entry(requests) => requests,
                Event::Expiry { age, keep_bytes } => {
                    index += 1;
                    let expiry = Expiry { before: LogIndex(index - age), keep_bytes };
                    keys = keys.after_expiry(expiry);
                    model.expire(expiry);
                    expired_before = expired_before.max(expiry.before.0);
                    continue;
                }
                Event::Restart => {
                    keys = Keys::decode(&bytes(&keys)).unwrap().0;
                    continue;
                }
            };
            index += 1;
            let requests: Vec<Request> = requests.into_iter().map(|(back, age, other)| {
                let old = made.len().checked_sub(back.max(1)).filter(|_| back > 0);
                let request = old.map_or_else(|| Request {
                    number: made.len() as u64, known: index - 1 - age, digest: 0,
                }, |at| made[at]);
                if old.is_none() {
                    made.push(request);
                }
                Request { digest: u64::from(other), ..request }
            }).collect();
            let items: Vec<Item> = requests.iter().copied().map(item).collect();
            let results = apply(&mut keys, index, &items);
            prop_assert_eq!(&results, &model.apply(index, &requests));
            for (request, outcome) in requests.iter().zip(results) {
                let before = executed.get(&request.number).copied();
                match outcome {
                    KeyOutcome::Executed => {
                        prop_assert_eq!(executed.insert(request.number, index), None);
                    }
                    KeyOutcome::Replayed { at, .. } => prop_assert_eq!(before, Some(at.index.0)),
                    KeyOutcome::Rejected(WriteError::KeyExpired) => {
                        let kept = before.is_some_and(|at| {
                            at + LIMITS.retention_entries > index && at >= expired_before
                        });
                        prop_assert!(!kept, "the key was evicted too early");
                    }
                    KeyOutcome::Rejected(_) => {}
                }
            }
        }
    }

    #[test]
    fn decoding_arbitrary_bytes_does_not_panic(
            rest in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
        let bytes = [&[1][..], &rest].concat();
        if let Ok((keys, _)) = Keys::decode(&bytes) {
            prop_assert_eq!(Keys::decode(&self::bytes(&keys)).unwrap().0, keys);
        }
    }
}

fn request(number: u64) -> Request {
    Request {
        number,
        known: 1,
        digest: 0,
    }
}

/// Rule 27: a key that is repeated within one entry, or while it is in flight, gets the outcome of
/// its first use.
#[test]
fn key_repeated_in_one_entry_is_executed_once() {
    let mut keys = Keys::default();
    let other = Request {
        digest: 1,
        ..request(7)
    };
    let items = [
        item(request(7)),
        item(request(7)),
        Item::default(),
        item(other),
    ];
    let plan = Plan::of(&keys, LIMITS, id(9), &items);
    assert_eq!(plan.skip(), [false, true, false, true]);
    let results = apply(&mut keys, 9, &items);
    let first = KeyOutcome::Replayed {
        at: id(9),
        reply: reply(0, 9),
    };
    let reused = KeyOutcome::Rejected(WriteError::KeyReused);
    let executed = KeyOutcome::Executed;
    assert_eq!(results, [executed.clone(), first.clone(), executed, reused]);
    assert_eq!(apply(&mut keys, 10, &items[..1]), [first]);
}

#[test]
fn entries_without_keys_skip_nothing() {
    let plan = Plan::of(
        &Keys::default(),
        LIMITS,
        id(9),
        &[Item::default(), item(request(1))],
    );
    assert!(plan.skip().is_empty());
}

/// Rule 29: a reply above 1 KiB is not stored, but a retry still learns which entry executed the
/// request.
#[test]
fn long_reply_is_not_stored_but_its_key_is() {
    let mut keys = Keys::default();
    let items = [item(request(1)), item(request(2))];
    let plan = Plan::of(&keys, LIMITS, id(9), &items);
    plan.record(&mut keys, &items, |position, _| {
        Some(vec![0; REPLY_BYTES_MAX + position].into())
    });
    let results = apply(&mut keys, 10, &items);
    let replayed = |reply| KeyOutcome::Replayed { at: id(9), reply };
    assert_eq!(results[0], replayed(Some(vec![0; REPLY_BYTES_MAX].into())));
    assert_eq!(results[1], replayed(None));
}

/// Rule 28: an index that this log hasn't reached would never expire.
#[test]
fn key_with_a_future_index_is_rejected() {
    let future = Request {
        known: 9,
        ..request(1)
    };
    let results = apply(&mut Keys::default(), 9, &[item(future)]);
    let rejected = |error: &WriteError| error.to_string().contains("index 9");
    assert!(
        matches!(&results[0], KeyOutcome::Rejected(error) if rejected(error)),
        "{results:?}"
    );
}

/// Rule 30: gateway keys have their own table, with a short retention.
#[test]
fn gateway_keys_are_bounded_and_do_not_evict_client_keys() {
    let (mut keys, body) = (Keys::default(), b"request");
    let node = NodeId::new(1).unwrap().get();
    let client = item(request(1));
    apply(&mut keys, 20, std::slice::from_ref(&client));
    let gateway = |counter| Item {
        key: Some(Key::of_gateway(
            (node, 5, counter),
            body,
            LogIndex(20 + counter),
        )),
    };
    for counter in 0..GATEWAY_BYTES_MAX / 150 {
        apply(&mut keys, 21 + counter, &[gateway(counter)]);
    }
    let last = 21 + GATEWAY_BYTES_MAX / 150;
    let results = apply(&mut keys, last, &[client, gateway(last - 22), gateway(0)]);
    assert!(
        matches!(results[0], KeyOutcome::Replayed { .. }),
        "{results:?}"
    );
    assert!(
        matches!(results[1], KeyOutcome::Replayed { .. }),
        "{results:?}"
    );
    assert_eq!(results[2], KeyOutcome::Rejected(WriteError::KeyExpired));
}

/// Rule 5: a clone is an independent version that later changes do not affect.
#[test]
fn clone_is_not_affected_by_later_changes() {
    let mut keys = Keys::default();
    apply(&mut keys, 20, &[item(request(1))]);
    let before = keys.clone();
    let encoded = bytes(&before);
    for index in 21..60 {
        apply(&mut keys, index, &[item(request(index))]);
    }
    assert_ne!(keys, before);
    assert_eq!(bytes(&before), encoded);
}

/// Checks that the encoding is stable.
#[test]
fn encoding_is_stable() {
    let mut keys = Keys::default();
    let client = item(request(7)).key.unwrap();
    keys.record(&client, id(9), Some("ok".into()));
    let gateway = Key {
        kind: KeyKind::Gateway,
        digest: 5,
        ..client
    };
    keys.record(&gateway, id(10), None);
    let expected = b"\x01\x00\x00\x01\x01\x05key 7\x00\x01\x09\x01\x02ok\x05key 7\x05\x01\x0a\x00";
    assert_eq!(bytes(&keys), expected);
}

#[test]
fn large_table_keeps_its_newest_keys_through_encoding() {
    let limits = KeyLimits {
        retention_entries: 0,
        table_bytes: 300_000,
    };
    let key = |number| item(request(number)).key.unwrap();
    let mut keys = Keys::default();
    for number in 0..6000 {
        keys.record(&key(number), id(number), reply(0, number));
        keys.expire(LogIndex(number), limits);
    }
    assert!(keys.chunks().count() > 2);
    let decoded = Keys::decode(&bytes(&keys)).unwrap().0;
    assert_eq!(decoded, keys);
    let horizon = keys.clients.horizon().0;
    assert!((3000..4000).contains(&horizon), "{horizon}");
    for number in 0..6000 {
        let expected = (number >= horizon).then(|| (id(number), reply(0, number)));
        assert_eq!(keys.find(&key(number)), expected);
        assert_eq!(decoded.find(&key(number)), expected);
    }
}

#[test]
fn key_is_near_the_horizon_if_it_precedes_the_newer_half_of_a_crowded_table() {
    let limits = KeyLimits {
        retention_entries: 0,
        table_bytes: 40_000,
    };
    let mut keys = Keys::default();
    // The records have one size and fill several blocks.
    for index in 1000..2000 {
        let (number, known, digest) = (index, 0, 0);
        let key = item(Request {
            number,
            known,
            digest,
        });
        keys.record(&key.key.unwrap(), id(index), None);
        keys.expire(LogIndex(index), limits);

        let table = &keys.clients;
        let middle = table.oldest().unwrap().0 + table.len() / 2;
        let is_crowded = table.bytes() >= 20_000;
        assert_eq!(table.is_near_horizon(LogIndex(middle), limits), is_crowded);
        assert!(!table.is_near_horizon(LogIndex(middle + 1), limits));
    }
}
