//! The private files of a write connection: the rollback journal, the statement journal, VACUUM's
//! temporary database and sorter files.
//!
//! Each behaves like a regular file. Its first bytes (the front) are in memory, up to the
//! connection's budget, and the rest (the back) is in a scratch file. Any error of the scratch
//! file, including a full disk, is recorded as a node-local failure and is never mistaken for an
//! SQL error (safety rule 36: replies and failures).
//!
//! A file is discarded when its handle is closed. No other process ever rolls a transaction back,
//! so there are no hot journals.

use crate::code::Code;
use crate::context::Context;
use crate::file::OpenFile;
use sqlrep_store::{ScratchFile, StoreError};
use std::ops::Range;
use std::sync::Arc;

/// The in-memory front grows in chunks of this size.
const CHUNK_BYTES: usize = 64 << 10;

/// A temporary file.
///
/// Invariants:
/// 1. `front_bytes` is the capacity of the chunks in `front`, and is reserved from the connection's
///    budget. The unwritten end of a chunk reads as zeros.
/// 2. Byte `front_bytes + n` of the file is byte `n` of `back`.
/// 3. Once `back` exists, the front no longer grows.
pub(crate) struct TemporaryFile {
    context: Arc<Context>,
    front: Vec<Vec<u8>>,
    front_bytes: u64,
    back: Option<ScratchFile>,
    size_bytes: u64,
}

impl TemporaryFile {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self {
            context,
            front: Vec::new(),
            front_bytes: 0,
            back: None,
            size_bytes: 0,
        }
    }

    /// Extends the front up to the offset `end`, as far as the budget allows.
    fn extend_front(&mut self, end: u64) {
        let chunk_bytes = CHUNK_BYTES as u64;
        while self.back.is_none()
            && self.front_bytes < end
            && self.context.budget().take(chunk_bytes)
        {
            self.front.push(Vec::with_capacity(CHUNK_BYTES));
            self.front_bytes += chunk_bytes;
        }
    }

    /// Returns how many of the `length` bytes at `offset` lie in the front.
    fn in_front(&self, offset: u64, length: usize) -> usize {
        let left = self.front_bytes.saturating_sub(offset);
        usize::try_from(left).map_or(length, |left| left.min(length))
    }

    fn write_front(&mut self, offset: u64, bytes: &[u8]) {
        for part in parts(offset, bytes.len()) {
            let chunk = &mut self.front[part.chunk];
            let bytes = &bytes[part.bytes];
            if part.within.end <= chunk.len() {
                chunk[part.within].copy_from_slice(bytes);
            } else {
                // A journal is written by appending, which needs no zeros.
                chunk.resize(part.within.start, 0);
                chunk.extend_from_slice(bytes);
            }
        }
    }

    fn write_back(&mut self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        if bytes.is_empty() {
            return Ok(());
        }
        if self.back.is_none() {
            self.back = Some(self.context.store().scratch_file()?);
        }
        let back = self
            .back
            .as_ref()
            .expect("the scratch file was just created");
        back.write(offset - self.front_bytes, bytes)?;
        self.context.budget().record_scratch_write(bytes.len());
        Ok(())
    }

    fn read_front(&self, offset: u64, buf: &mut [u8]) {
        for part in parts(offset, buf.len()) {
            let chunk = &self.front[part.chunk];
            let available = chunk.get(part.within.start..).unwrap_or_default();
            let into = &mut buf[part.bytes];
            let count = available.len().min(into.len());
            into[..count].copy_from_slice(&available[..count]);
            into[count..].fill(0);
        }
    }

    fn read_back(&self, offset: u64, buf: &mut [u8]) -> Result<(), StoreError> {
        match &self.back {
            Some(back) if !buf.is_empty() => back.read(offset - self.front_bytes, buf),
            _ => Ok(()),
        }
    }
}

/// A byte range that lies within one chunk of the front.
struct Part {
    chunk: usize,
    /// The range in the chunk.
    within: Range<usize>,
    /// The range in the caller's buffer.
    bytes: Range<usize>,
}

/// Splits the `length` bytes at `offset` at chunk boundaries.
fn parts(offset: u64, length: usize) -> impl Iterator<Item = Part> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = usize::try_from(offset).expect("the front fits into memory") + done;
        let start = at % CHUNK_BYTES;
        let count = (length - done).min(CHUNK_BYTES - start);
        let part = Part {
            chunk: at / CHUNK_BYTES,
            within: start..start + count,
            bytes: done..done + count,
        };
        done += count;
        (count > 0).then_some(part)
    })
}

impl OpenFile for TemporaryFile {
    fn context(&self) -> &Context {
        &self.context
    }

    fn shared_context(&self) -> Arc<Context> {
        self.context.clone()
    }

    fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    fn read(&self, offset: u64, buf: &mut [u8]) -> Result<(), Code> {
        let available = self.size_bytes.saturating_sub(offset);
        let count =
            usize::try_from(available).map_or(buf.len(), |available| available.min(buf.len()));
        let (wanted, past_end) = buf.split_at_mut(count);
        let (front, back) = wanted.split_at_mut(self.in_front(offset, count));
        self.read_front(offset, front);
        let read = self.read_back(offset + front.len() as u64, back);
        read.map_err(|error| self.context.record_store_error(error, Code::READ))?;
        if past_end.is_empty() {
            return Ok(());
        }
        past_end.fill(0);
        Err(Code::SHORT_READ)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Code> {
        let end = offset.checked_add(bytes.len() as u64).ok_or(Code::WRITE)?;
        self.extend_front(end);
        let (front, back) = bytes.split_at(self.in_front(offset, bytes.len()));
        self.write_front(offset, front);
        let written = self.write_back(offset + front.len() as u64, back);
        written.map_err(|error| self.context.record_store_error(error, Code::WRITE))?;
        self.size_bytes = self.size_bytes.max(end);
        Ok(())
    }

    /// Truncates the file. It never extends the file, because SQLite extends files by writing.
    fn truncate(&mut self, size_bytes: u64) -> Result<(), Code> {
        if size_bytes >= self.size_bytes {
            return Ok(());
        }
        for (number, chunk) in (0..).zip(&mut self.front) {
            let left = size_bytes.saturating_sub(number * CHUNK_BYTES as u64);
            chunk.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        }
        if let Some(back) = &self.back {
            let cut = back.set_len(size_bytes.saturating_sub(self.front_bytes));
            cut.map_err(|error| self.context.record_store_error(error, Code::TRUNCATE))?;
        }
        self.size_bytes = size_bytes;
        Ok(())
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        self.context.budget().release(self.front_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_disk::SimulatedDisk;
    use sqlrep_env::Env;
    use sqlrep_store::{Options, Store};

    fn context(chunks: u64) -> Arc<Context> {
        let store = Store::open(Options {
            transaction_bytes_max: chunks * CHUNK_BYTES as u64,
            ..Options::new(Arc::new(SimulatedDisk::new(1)))
        });
        Arc::new(Context::new(&store.unwrap(), &Env::inline(1)))
    }

    #[derive(Clone, Debug)]
    enum Step {
        Write(u64, usize, u8),
        Truncate(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let at = 0..250_000_u64;
        prop_oneof![
            3 => (at.clone(), 1..100_000_usize, 1..=u8::MAX).prop_map(|(at, count, byte)| Step::Write(at, count, byte)),
            1 => at.prop_map(Step::Truncate),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// The file behaves like a regular file, whether its bytes are in memory or on disk.
        #[test]
        fn temporary_file_reads_like_a_regular_file(
            chunks in 0..4_u64,
            steps in proptest::collection::vec(step(), 1..12),
            at in 0..300_000_usize,
            count in 1..100_000_usize,
        ) {
            let context = context(chunks);
            let mut temporary = TemporaryFile::new(context.clone());
            let mut file = Vec::new();
            for step in steps {
                match step {
                    Step::Write(at, count, byte) => {
                        temporary.write(at, &vec![byte; count]).unwrap();
                        let at = usize::try_from(at).unwrap();
                        file.resize(file.len().max(at + count), 0);
                        file[at..at + count].fill(byte);
                    }
                    Step::Truncate(size) => {
                        temporary.truncate(size).unwrap();
                        file.truncate(usize::try_from(size).unwrap());
                    }
                }
            }
            prop_assert_eq!(temporary.size_bytes(), file.len() as u64);
            let mut all = vec![9; file.len()];
            temporary.read(0, &mut all).unwrap();
            prop_assert!(all == file);
            let mut part = vec![9; count];
            let read = temporary.read(at as u64, &mut part);
            let short = at + count > file.len();
            prop_assert_eq!(read, if short { Err(Code::SHORT_READ) } else { Ok(()) });
            file.resize(file.len().max(at + count), 0);
            prop_assert!(part == file[at..at + count]);
            drop(temporary);
            prop_assert_eq!(context.budget().bytes().memory, 0);
        }
    }
}
