//! Merges consecutive LTX files into one.

use crate::decode::Decoder;
use crate::encode::Encoder;
use crate::error::{LtxError, invalid};
use crate::header::{Header, Wal};
use std::io::{Read, Write};

/// An input file and its next page.
struct Input<R> {
    file: Decoder<R>,
    position: usize,
    /// Number of the page in `page`, or `None` at the end of the file.
    next: Option<u32>,
    page: Vec<u8>,
}

impl<R: Read> Input<R> {
    fn advance(&mut self) -> Result<(), LtxError> {
        let position = self.position;
        let next = self.file.page(&mut self.page);
        self.next = next.map_err(|source| LtxError::Input {
            position,
            source: Box::new(source),
        })?;
        Ok(())
    }
}

/// Merges `files`, ordered from oldest to newest, into one file that contains the newest image of
/// each page. Returns the new header and the underlying writer.
///
/// Every input is read to its end and verified. Only one page of each input is held in memory.
///
/// # Errors
///
/// Fails if the files are not consecutive, a file is damaged, or reading or writing fails.
pub fn merge<R: Read, W: Write>(files: Vec<Decoder<R>>, to: W) -> Result<(Header, W), LtxError> {
    merge_with_reserved(files, [0; 20], to)
}

/// Like [`merge`], with these reserved bytes in the new header.
pub fn merge_with_reserved<R: Read, W: Write>(
    files: Vec<Decoder<R>>,
    reserved: [u8; 20],
    to: W,
) -> Result<(Header, W), LtxError> {
    let header = merged_header(&files, reserved)?;
    let page = vec![0; header.page_size.length()];
    let mut inputs = Vec::with_capacity(files.len());
    for (position, file) in files.into_iter().enumerate() {
        let mut input = Input {
            file,
            position,
            next: None,
            page: page.clone(),
        };
        input.advance()?;
        inputs.push(input);
    }
    let mut encoder = Encoder::new(to, &header)?;
    while let Some(page) = inputs.iter().filter_map(|input| input.next).min() {
        let matching = inputs.iter_mut().filter(|input| input.next == Some(page));
        let mut newest = true;
        for input in matching.rev() {
            // Drop pages that a later transaction truncated away.
            if newest && page <= header.pages {
                encoder.page(page, &input.page)?;
            }
            newest = false;
            input.advance()?;
        }
    }
    Ok((header, encoder.finish()?))
}

/// Verifies that `files` are consecutive, and returns the header of the merged file.
fn merged_header<R: Read>(files: &[Decoder<R>], reserved: [u8; 20]) -> Result<Header, LtxError> {
    let headers = files.iter().map(Decoder::header);
    let pairs = headers.clone().zip(headers.skip(1));
    for (before, next) in pairs {
        if next.min > before.max.next() || next.max <= before.max {
            return Err(LtxError::Gap {
                before: before.max,
                min: next.min,
                max: next.max,
            });
        }
        if next.page_size != before.page_size {
            let (old, new) = (before.page_size.bytes(), next.page_size.bytes());
            return Err(invalid(format!(
                "failed to merge files with different page sizes: {old} and {new} bytes"
            )));
        }
    }
    let (Some(first), Some(last)) = (files.first(), files.last()) else {
        return Err(invalid("there are no files to merge"));
    };
    Ok(Header {
        min: first.header().min,
        wal: Wal::default(),
        node: 0,
        reserved,
        checksum_before: 0,
        tracked: false,
        ..*last.header()
    })
}
