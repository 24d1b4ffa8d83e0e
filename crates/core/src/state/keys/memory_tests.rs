//! Tests of the memory that the key tables take, counted at the allocator.

use super::{Key, KeyKind, KeyLimits, Keys};
use crate::{EntryId, LogIndex, Term};
use bytes::Bytes;

const KEYS: u64 = 20_000;

/// Records a key of a UUID's length, whose reply is a part of a larger buffer.
fn record(keys: &mut Keys, number: u64, reply_bytes: usize) {
    let key = Key {
        kind: KeyKind::Client,
        name: format!("{number:036}").into(),
        digest: u64::MAX - number,
        known: LogIndex(0),
        reply: None,
    };
    let at = EntryId {
        term: Term(1),
        index: LogIndex(1_000_000 + number),
    };
    let buffer = Bytes::from(vec![0; reply_bytes + 64]);
    keys.record(&key, at, Some(buffer.slice(..reply_bytes)));
}

/// Returns the number of bytes that `fill` leaves allocated in new tables.
fn bytes_after(fill: impl FnOnce(&mut Keys)) -> u64 {
    let mut keys = Keys::default();
    let allocated = allocation_counter::measure(|| fill(&mut keys));
    u64::try_from(allocated.bytes_current).unwrap()
}

/// `docs/operating/requirements.md` states this size.
#[test]
fn key_takes_at_most_100_bytes_besides_its_reply() {
    for (reply_bytes, bytes_max) in [(8, 108), (1000, 1120)] {
        let bytes = bytes_after(|keys| {
            (0..KEYS).for_each(|number| record(keys, number, reply_bytes));
        });
        let each = bytes / KEYS;
        println!("a key with a reply of {reply_bytes} bytes takes {each} bytes");
        assert!(each <= bytes_max, "{each} bytes");
    }
}

#[test]
fn evicted_keys_leave_nothing_behind() {
    let limits = KeyLimits {
        retention_entries: 0,
        table_bytes: 100_000,
    };
    let bytes = bytes_after(|keys| {
        for number in 0..KEYS {
            record(keys, number, 8);
            keys.expire(LogIndex(u64::MAX), limits);
        }
    });
    assert!(bytes <= limits.table_bytes, "{bytes} bytes");
}
