//! Reads and counts the bytes of a file, and decompresses them if the file is gzipped.

use crate::ScriptError;
use flate2::read::MultiGzDecoder;
use std::io::{self, Chain, Cursor, Read};

/// The magic number of a gzip file.
const GZIP: [u8; 2] = [0x1f, 0x8b];

/// The input, with the bytes that were read to detect gzip put back in front.
type Start<R> = Chain<Cursor<Vec<u8>>, CountingReader<R>>;

pub(crate) enum Source<R> {
    /// Nothing was read yet.
    Unread(Option<CountingReader<R>>),
    Plain(Start<R>),
    Gzip(Box<MultiGzDecoder<Start<R>>>),
}

/// A reader that counts the bytes it reads.
pub(crate) struct CountingReader<R> {
    input: R,
    bytes: u64,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(into)?;
        self.bytes += read as u64;
        Ok(read)
    }
}

impl<R: Read> Source<R> {
    pub(crate) fn new(input: R) -> Self {
        Self::Unread(Some(CountingReader { input, bytes: 0 }))
    }

    /// Returns the number of bytes read from the input, before decompression.
    pub(crate) fn bytes_read(&self) -> u64 {
        match self {
            Self::Unread(input) => input.as_ref().map_or(0, |input| input.bytes),
            Self::Plain(start) => start.get_ref().1.bytes,
            Self::Gzip(decoder) => decoder.get_ref().get_ref().1.bytes,
        }
    }

    /// Appends between `min_len` and `max_len` decompressed bytes to `into`. Appends fewer than
    /// `min_len` only at the end of the file.
    pub(crate) fn read(
        &mut self,
        into: &mut Vec<u8>,
        min_len: usize,
        max_len: usize,
    ) -> Result<(), ScriptError> {
        self.open()?;
        let before = into.len();
        into.resize(before + max_len, 0);
        let read = match self {
            Self::Unread(_) => Ok(0),
            Self::Plain(start) => fill(start, &mut into[before..], min_len),
            Self::Gzip(decoder) => fill(decoder, &mut into[before..], min_len),
        };
        into.truncate(before + read.as_ref().map_or(0, |read| *read));
        match read {
            Ok(_) => Ok(()),
            Err(source) if self.is_corruption(&source) => Err(ScriptError::Packed { source }),
            Err(source) => Err(ScriptError::Read { source }),
        }
    }

    fn open(&mut self) -> Result<(), ScriptError> {
        let Self::Unread(input) = self else {
            return Ok(());
        };
        let Some(mut input) = input.take() else {
            return Ok(());
        };
        let mut header = vec![0; GZIP.len()];
        let read = fill(&mut input, &mut header, GZIP.len());
        header.truncate(read.map_err(|source| ScriptError::Read { source })?);
        let is_gzip = header == GZIP;
        let start = Cursor::new(header).chain(input);
        *self = match is_gzip {
            true => Self::Gzip(Box::new(MultiGzDecoder::new(start))),
            false => Self::Plain(start),
        };
        Ok(())
    }

    fn is_corruption(&self, error: &io::Error) -> bool {
        let kinds = [
            io::ErrorKind::InvalidInput,
            io::ErrorKind::InvalidData,
            io::ErrorKind::UnexpectedEof,
        ];
        matches!(self, Self::Gzip(_)) && kinds.contains(&error.kind())
    }
}

/// Reads until `min_len` bytes have arrived or the input ends. Interrupted reads are retried.
fn fill(input: &mut impl Read, into: &mut [u8], min_len: usize) -> io::Result<usize> {
    let mut filled = 0;
    while filled < min_len {
        match input.read(&mut into[filled..]) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
