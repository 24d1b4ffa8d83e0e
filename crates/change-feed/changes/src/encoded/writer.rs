//! Writes encoded events as JSON, with the same bytes as [`json::events`].

use super::extent::Input;
use super::reader::{Row, skip_value};
use super::{EventReader, Output};
use crate::codec::{BLOB, Decoded, TEXT};
use crate::{ChangesError, SchemaChange, Table, json};

/// Maximum number of a value's bytes that are converted at a time. It is a multiple of 3, so that
/// base64 has no padding in between.
const SLICE_BYTES: usize = 3 << 10;

/// Size up to which an image is read at once, because its columns aren't written in stored order.
const IMAGE_BYTES_MAX: usize = 64 << 10;

/// The parts of a row event that are the same for all rows of a table.
pub struct RowFormat {
    table: String,
    /// The index and the JSON key of each column in output order, unless values are omitted.
    keys: Option<Vec<(usize, Vec<u8>)>>,
}

impl RowFormat {
    /// Returns the format for `table`. With `values`, events have `before` and `after`.
    #[must_use]
    pub fn new(table: &Table, values: bool) -> Self {
        let key = |(at, column): (usize, usize)| {
            let mut key = Vec::from_iter((at > 0).then_some(b','));
            json::string(&mut key, &table.columns[column]);
            key.push(b':');
            (column, key)
        };
        let columns = json::column_order(table).into_iter().enumerate();
        Self {
            table: table.name.clone(),
            keys: values.then(|| columns.map(key).collect()),
        }
    }
}

/// Writes a list of events, separated by commas.
pub struct EventWriter<'a> {
    out: &'a mut Output,
    /// The text that precedes the first event, until that event is written.
    opening: Option<Vec<u8>>,
    exact: bool,
    /// The offset of each value of the current image.
    offsets: Vec<usize>,
}

impl<'a> EventWriter<'a> {
    /// Creates a writer that writes `opening` only if an event follows. `exact` is
    /// [`json::Selection::exact`].
    pub const fn new(out: &'a mut Output, opening: Vec<u8>, exact: bool) -> Self {
        Self {
            out,
            opening: Some(opening),
            exact,
            offsets: Vec::new(),
        }
    }

    /// Returns whether an event has been written.
    #[must_use]
    pub const fn has_events(&self) -> bool {
        self.opening.is_none()
    }

    /// Begins an event, and returns the buffer to which the caller appends it.
    pub async fn begin_event(&mut self) -> &mut Vec<u8> {
        self.out.yield_if_full().await;
        match self.opening.take() {
            Some(opening) => self.out.text.extend(opening),
            None => self.out.text.push(b','),
        }
        &mut self.out.text
    }

    /// Writes a schema event, if its object belongs to an included table before or after it.
    pub(super) async fn schema_change(
        &mut self,
        change: &SchemaChange,
        includes: impl Fn(&str) -> bool,
    ) {
        let exact = self.exact;
        if json::is_selected(change, includes) {
            json::schema_event(self.begin_event().await, change, exact);
        }
    }

    /// Writes the remaining rows of the reader's current table.
    ///
    /// # Errors
    ///
    /// Fails if the rows can't be read.
    pub async fn rows(
        &mut self,
        reader: &mut EventReader,
        format: &RowFormat,
    ) -> Result<(), ChangesError> {
        while let Some(row) = reader.next_row()? {
            self.row(reader, format, row, row).await?;
        }
        Ok(())
    }

    /// Writes one event with the earlier image of `old` and the later image of `new`, which are
    /// rows of the reader's current table.
    pub(super) async fn row(
        &mut self,
        reader: &mut EventReader,
        format: &RowFormat,
        old: Row,
        new: Row,
    ) -> Result<(), ChangesError> {
        let side = |row: Row, side: usize| Some((row.rowid, row.images[side]?));
        let ((old, before), (new, after)) = (side(old, 0).unzip(), side(new, 1).unzip());
        let exact = self.exact;
        json::begin_row_event(self.begin_event().await, &format.table, old, new, exact);
        for (name, image) in [("before", before), ("after", after)] {
            if let (Some(image), Some(keys)) = (image, &format.keys) {
                json::key(&mut self.out.text, name);
                reader.input.at = image;
                self.image(&mut reader.input, keys).await?;
            }
        }
        self.push(b"}");
        Ok(())
    }

    fn push(&mut self, text: &[u8]) {
        self.out.text.extend_from_slice(text);
    }

    async fn image(&mut self, input: &mut Input, keys: &[(usize, Vec<u8>)]) -> Decoded<()> {
        let start = input.at;
        self.offsets.clear();
        for _ in keys {
            self.offsets.push(input.at);
            skip_value(input)?;
        }
        let size = std::mem::replace(&mut input.at, start) - start;
        input.peek(size.min(IMAGE_BYTES_MAX))?;
        self.push(b"{");
        for (column, key) in keys {
            self.push(key);
            input.at = self.offsets[*column];
            match input.parse(|input| input.scalar())? {
                Some(value) => json::value(&mut self.out.text, &value, self.exact),
                None => self.string_value(input).await?,
            }
            self.out.yield_if_full().await;
        }
        self.push(b"}");
        Ok(())
    }

    /// Writes a TEXT, a BLOB or a partial BLOB.
    async fn string_value(&mut self, input: &mut Input) -> Decoded<()> {
        let opening = match input.byte()? {
            TEXT if !self.exact || is_utf8(input)? => return self.quoted(input, text).await,
            BLOB if !self.exact => return self.quoted(input, base64).await,
            TEXT => br#"{"text":"#,
            BLOB => br#"{"blob":"#,
            _ => return self.partial_blob(input).await,
        };
        self.push(opening);
        self.quoted(input, base64).await?;
        self.push(b"}");
        Ok(())
    }

    async fn partial_blob(&mut self, input: &mut Input) -> Decoded<()> {
        self.push(br#"{"length":"#);
        json::integer(&mut self.out.text, input.unsigned()?);
        self.push(br#","ranges":["#);
        for index in 0..input.length()? {
            self.out.text.extend((index > 0).then_some(b','));
            self.push(br#"{"offset":"#);
            json::integer(&mut self.out.text, input.unsigned()?);
            self.push(br#","blob":"#);
            self.quoted(input, base64).await?;
            self.push(b"}");
        }
        self.push(b"]}");
        Ok(())
    }

    /// Writes the next string as a JSON string, one slice at a time.
    async fn quoted(&mut self, input: &mut Input, convert: Convert) -> Decoded<()> {
        let end = input.string_end()?;
        self.push(b"\"");
        while input.at < end {
            input.at += convert(&mut self.out.text, input, end)?;
            self.out.yield_if_full().await;
        }
        self.push(b"\"");
        Ok(())
    }
}

/// Appends the next slice of a string that ends at an offset, and returns the slice's length.
type Convert = fn(&mut Vec<u8>, &mut Input, usize) -> Decoded<usize>;

fn text(out: &mut Vec<u8>, input: &mut Input, end: usize) -> Decoded<usize> {
    let slice = peek_characters(input, end)?;
    json::unquoted_text(out, slice);
    Ok(slice.len())
}

fn base64(out: &mut Vec<u8>, input: &mut Input, end: usize) -> Decoded<usize> {
    let count = SLICE_BYTES.min(end - input.at);
    json::unquoted_base64(out, &input.peek(count)?[..count]);
    Ok(count)
}

/// Returns the next slice of a text that ends at `end`. The slice doesn't end within a character.
fn peek_characters(input: &mut Input, end: usize) -> Decoded<&[u8]> {
    let left = end - input.at;
    if left <= SLICE_BYTES {
        return Ok(&input.peek(left)?[..left]);
    }
    let bytes = input.peek(SLICE_BYTES + 1)?;
    // A character has at most three continuation bytes, so a fourth one is invalid anyway.
    let start = (SLICE_BYTES - 3..=SLICE_BYTES).rfind(|at| bytes[*at] & 0xc0 != 0x80);
    Ok(&bytes[..start.unwrap_or(SLICE_BYTES)])
}

/// Returns whether the next string is valid UTF-8, without moving past it.
fn is_utf8(input: &mut Input) -> Decoded<bool> {
    let (start, end, mut is_valid) = (input.at, input.string_end()?, true);
    while is_valid && input.at < end {
        let slice = peek_characters(input, end)?;
        is_valid = str::from_utf8(slice).is_ok();
        input.at += slice.len();
    }
    input.at = start;
    Ok(is_valid)
}
