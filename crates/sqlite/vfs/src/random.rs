//! Per-connection implementations of `random()` and `randomblob()`.
//!
//! SQLite's own functions use a process-wide generator, so replicas would never agree (safety rule
//! 34: random numbers). These functions use either a seed or the host's entropy. The sequence for a
//! given seed must never change, because replicas generate it with different builds.

use crate::context::Context;
use crate::meter::read_value;
use rusqlite::functions::{self, FunctionFlags};
use rusqlite::limits::Limit;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Error, Result, ffi};
use sqlrep_env::{Entropy, Lock};
use std::sync::Arc;

/// Bytes requested from the entropy source at a time, because each request is a system call.
const BUFFER_BYTES: usize = 512;

/// A connection's source of random bytes.
pub(crate) struct Random {
    entropy: Arc<dyn Entropy>,
    state: Lock<State>,
}

#[derive(Default)]
struct State {
    /// State of the seeded sequence; `None` uses the entropy source.
    seeded: Option<u64>,
    /// Unused bytes from the entropy source.
    buffer: Vec<u8>,
}

impl Random {
    pub(crate) fn new(entropy: Arc<dyn Entropy>) -> Self {
        Self {
            entropy,
            state: Lock::default(),
        }
    }

    pub(crate) fn set_seed(&self, seed: Option<u64>) {
        self.state.lock().seeded = seed;
    }

    fn next(&self) -> u64 {
        let mut word = [0; 8];
        self.fill(&mut word);
        u64::from_le_bytes(word)
    }

    pub(crate) fn fill(&self, bytes: &mut [u8]) {
        let State { seeded, buffer } = &mut *self.state.lock();
        if let Some(state) = seeded {
            for chunk in bytes.chunks_mut(8) {
                chunk.copy_from_slice(&split_mix(state).to_le_bytes()[..chunk.len()]);
            }
        } else if bytes.len() >= BUFFER_BYTES {
            self.entropy.fill(bytes);
        } else {
            if buffer.len() < bytes.len() {
                buffer.resize(BUFFER_BYTES, 0);
                self.entropy.fill(buffer);
            }
            let left = buffer.len() - bytes.len();
            bytes.copy_from_slice(&buffer[left..]);
            buffer.truncate(left);
        }
    }
}

/// SplitMix64 (Steele, Lea, Flood, OOPSLA 2014).
fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut word = *state;
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// Overrides SQLite's `random()` and `randomblob()`.
pub(crate) fn install(sqlite: &Connection, context: &Arc<Context>) -> Result<()> {
    // INNOCUOUS lets column defaults and triggers call the functions even if `trusted_schema` is
    // off.
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    let own = context.clone();
    sqlite.create_scalar_function("random", 0, flags, move |_| {
        Ok(integer(own.random().next()))
    })?;
    let own = context.clone();
    sqlite.create_scalar_function("randomblob", 1, flags, move |call| {
        let bytes = blob_bytes(read_value(|| integer_of(call.get_raw(0)))?);
        if bytes > value_bytes_max(call)? {
            let code = ffi::Error::new(ffi::SQLITE_TOOBIG);
            let text = "string or blob too big".to_owned();
            return Err(Error::SqliteFailure(code, Some(text)));
        }
        // SQLite copies the result, so it exists twice for a moment.
        own.meter().check_available(2 * bytes)?;
        let mut blob = vec![0; bytes];
        own.random().fill(&mut blob);
        Ok(blob)
    })
}

/// Maps random bits to an integer as SQLite does, so that `abs()` of the result cannot overflow.
fn integer(word: u64) -> i64 {
    let word = word.cast_signed();
    if word < 0 { -(word & i64::MAX) } else { word }
}

/// Returns the length of the result. As in SQLite, it is at least one byte.
fn blob_bytes(requested: i64) -> usize {
    usize::try_from(requested.max(1)).unwrap_or(usize::MAX)
}

fn value_bytes_max(call: &functions::Context<'_>) -> Result<usize> {
    // SAFETY: the connection is only used to read a limit while it runs this function, and the
    // reference is not kept.
    let sqlite = unsafe { call.get_connection() }?;
    let max = sqlite.limit(Limit::SQLITE_LIMIT_LENGTH)?;
    Ok(usize::try_from(max).unwrap_or(0))
}

/// Converts a value to an integer as `sqlite3_value_int64` does.
pub(crate) fn integer_of(value: ValueRef<'_>) -> i64 {
    match value {
        ValueRef::Null => 0,
        ValueRef::Integer(integer) => integer,
        #[allow(
            clippy::cast_possible_truncation,
            reason = "SQLite also truncates the fraction and saturates"
        )]
        ValueRef::Real(real) => real as i64,
        ValueRef::Text(text) | ValueRef::Blob(text) => leading_integer(text),
    }
}

/// Parses the integer at the start of `text`, after any whitespace. Returns 0 if there is none.
fn leading_integer(text: &[u8]) -> i64 {
    let text = text.trim_ascii_start();
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    let digits = digits.iter().take_while(|byte| byte.is_ascii_digit());
    let size = digits.fold(0_i64, |sum, byte| {
        sum.saturating_mul(10)
            .saturating_add(i64::from(byte - b'0'))
    });
    if negative { -size } else { size }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_env::SimulatedEntropy;
    use std::collections::BTreeSet;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Counts requests, each of which is a system call in production.
    struct CountingEntropy(SimulatedEntropy, AtomicUsize);

    impl Entropy for CountingEntropy {
        fn next(&self) -> u64 {
            self.1.fetch_add(1, Ordering::Relaxed);
            self.0.next()
        }

        fn fill(&self, bytes: &mut [u8]) {
            self.1.fetch_add(1, Ordering::Relaxed);
            self.0.fill(bytes);
        }
    }

    #[test]
    fn entropy_is_requested_in_bulk_and_never_reused() {
        let entropy = Arc::new(CountingEntropy(SimulatedEntropy::new(1), 0.into()));
        let random = Random::new(entropy.clone());
        let mut words: BTreeSet<u64> = (0..640).map(|_| random.next()).collect();
        assert_eq!(entropy.1.load(Ordering::Relaxed), 10);
        let mut blob = vec![0; 80_000];
        random.fill(&mut blob);
        assert_eq!(entropy.1.load(Ordering::Relaxed), 11);
        let (chunks, _) = blob.as_chunks();
        words.extend(chunks.iter().copied().map(u64::from_le_bytes));
        assert_eq!(words.len(), 10_640);
    }

    #[test]
    fn seeded_sequence_is_stable() {
        let random = Random::new(Arc::new(SimulatedEntropy::new(1)));
        random.set_seed(Some(1_234_567));
        // The reference implementation's first outputs.
        assert_eq!(random.next(), 6_457_827_717_110_365_317);
        assert_eq!(random.next(), 3_203_168_211_198_807_973);
        random.set_seed(Some(1_234_567));
        let mut bytes = [0; 11];
        random.fill(&mut bytes);
        assert_eq!(bytes[..8], 6_457_827_717_110_365_317_u64.to_le_bytes());
        assert_eq!(bytes[8..], 3_203_168_211_198_807_973_u64.to_le_bytes()[..3]);
    }

    #[test]
    fn arguments_are_converted_as_in_sqlite() {
        let sqlite = Connection::open_in_memory().unwrap();
        for literal in [
            "NULL", "7", "-3", "2.9", "-2.9", "1e30", "'12abc'", "' 4'", "'x'", "x'3132'", "'-5'",
            "'1e3'", "'+8'",
        ] {
            let ours = sqlite
                .query_row(&format!("SELECT {literal}"), [], |row| {
                    Ok(blob_bytes(integer_of(row.get_ref(0)?)))
                })
                .unwrap();
            if ours < 1_000 {
                let sql = format!("SELECT length(randomblob({literal}))");
                let theirs: u32 = sqlite.query_row(&sql, [], |row| row.get(0)).unwrap();
                assert_eq!(ours, theirs as usize, "{literal}");
            }
        }
    }
}
