//! The buffered output of a dump.

use crate::ScriptError;
use std::io::{BufWriter, Write};

/// Size of the output buffer.
const BUFFER_BYTES: usize = 1 << 16;

pub(super) struct Out<W: Write> {
    buffer: BufWriter<W>,
}

impl<W: Write> Out<W> {
    pub(super) fn new(out: W) -> Self {
        Self {
            buffer: BufWriter::with_capacity(BUFFER_BYTES, out),
        }
    }

    pub(super) fn put(&mut self, bytes: &[u8]) -> Result<(), ScriptError> {
        let wrote = self.buffer.write_all(bytes);
        wrote.map_err(|source| ScriptError::Write { source })
    }

    pub(super) fn finish(mut self) -> Result<(), ScriptError> {
        let wrote = self.buffer.flush();
        wrote.map_err(|source| ScriptError::Write { source })
    }
}
