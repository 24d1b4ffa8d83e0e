//! The binary encoding of transactions and items. It is the same in log entries, in the change log
//! and between nodes.
//!
//! Every length is checked against the remaining input before anything is allocated, so decoding
//! takes memory in proportion to its input.
//!
//! ```text
//! number        LEB128
//! signed        zigzag-encoded, then written as a number
//! bytes, text   the length as a number, then the bytes; text is UTF-8
//! list of T     the count as a number, then the elements
//! optional T    0, or 1 and T
//!
//! events        format byte 1, list of item; an item's offset is its event's sequence number
//! item          0 and a transaction as bytes | 1, the database was replaced
//!               | 2 and the reason for a gap as a number (see GAP_REASONS)
//! transaction   format byte 1, list of schema change, list of table
//! schema change optional object before, optional object after, list of column
//! object        four texts: type, name, tbl_name and sql, as in sqlite_schema
//! column        name, then 0 and its previous name | 1 and its value in existing rows
//! table         name, list of column names, list of the primary key's offsets, list of row
//! row           optional signed rowid, optional list of value before, the same after
//! value         0, NULL | 1 and a signed | 2 and 8 bytes of IEEE 754 | 3 and bytes of TEXT
//!               | 4 and bytes of a BLOB | 5 and a partial blob
//! partial blob  the whole length as a number, list of ascending ranges (offset, bytes)
//! ```
//!
//! A schema change has at least one object, and columns only if a table was altered. A row has at
//! least one list, with one value for each column.
//!
//! Partial blobs occur only in the vector storage of a `vec0` table. The omitted bytes are
//! unchanged if the row has both lists, and zero otherwise.

use crate::encoded::EventKind;
use crate::{
    ChangesError, Column, GapReason, Item, RowChange, SchemaChange, SchemaObject, Table,
    TableChanges, Transaction, Value,
};
use bytes::Bytes;

const FORMAT: u8 = 1;

// The tags of the values that can be large.
pub(crate) const TEXT: u8 = 3;
pub(crate) const BLOB: u8 = 4;
pub(crate) const PARTIAL_BLOB: u8 = 5;

/// SQLite's BLOBs are shorter than this in every configuration.
const BLOB_BYTES_END: usize = 1 << 31;

/// The reasons for a gap, in the order of their codes.
const GAP_REASONS: [GapReason; 7] = [
    GapReason::Expired,
    GapReason::Disabled,
    GapReason::TooLarge,
    GapReason::CaptureFailed,
    GapReason::Lost,
    GapReason::OtherHistory,
    GapReason::Undelivered,
];

pub(crate) type Decoded<T> = Result<T, ChangesError>;

impl Transaction {
    /// Returns the transaction's binary form.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let tables = self.tables.iter();
        let tables = tables.map(|changes| (&changes.table, changes.rows.iter()));
        Encoder::transaction(&self.schema, tables, Encoder::row).into()
    }

    /// Returns the binary form of a transaction whose rows are results of [`RowChange::encode`].
    /// Decoded rows can take 32 times as much memory.
    #[must_use]
    pub fn assemble<'a>(
        schema: &[SchemaChange],
        tables: impl ExactSizeIterator<Item = (&'a Table, impl ExactSizeIterator<Item = &'a [u8]>)>,
    ) -> Vec<u8> {
        Encoder::transaction(schema, tables, |out, row| out.0.extend_from_slice(row))
    }

    /// Decodes the result of [`encode`](Self::encode).
    ///
    /// # Errors
    ///
    /// Fails if `bytes` are malformed or have an unknown format.
    pub fn decode(bytes: &[u8]) -> Result<Self, ChangesError> {
        let mut input = Decoder::open(bytes)?;
        let schema = input.list(Decoder::schema_change)?;
        let tables = input.list(Decoder::table_changes)?;
        input.finish(Self { schema, tables })
    }
}

impl RowChange {
    /// Appends the row's binary form to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut encoder = Encoder(std::mem::take(out));
        encoder.row(self);
        *out = encoder.0;
    }

    /// Decodes the result of [`encode`](Self::encode) for a table with `columns` columns.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` are malformed.
    pub fn decode(bytes: &[u8], columns: usize) -> Result<Self, ChangesError> {
        let mut input = Decoder(bytes);
        let row = input.row(columns)?;
        input.finish(row)
    }
}

impl Item {
    /// Appends the binary form of a list of items to `out`.
    pub fn encode_all(items: &[Self], out: &mut Vec<u8>) {
        let mut encoder = Encoder(std::mem::take(out));
        encoder.0.push(FORMAT);
        encoder.list(items, Encoder::item);
        *out = encoder.0;
    }

    /// Decodes the result of [`encode_all`](Self::encode_all). Transactions share `bytes`.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` are malformed or have an unknown format.
    pub fn decode_all(bytes: &Bytes) -> Result<Vec<Self>, ChangesError> {
        let mut input = Decoder::open(bytes)?;
        let items = input.list(|input| input.item(bytes))?;
        input.finish(items)
    }
}

struct Encoder(Vec<u8>);

impl Encoder {
    fn unsigned(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.0.push(number.to_le_bytes()[0]);
    }

    fn signed(&mut self, number: i64) {
        self.unsigned(((number << 1) ^ (number >> 63)).cast_unsigned());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.unsigned(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    fn text(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    fn list<T>(&mut self, elements: &[T], encode: impl Fn(&mut Self, &T)) {
        self.unsigned(elements.len() as u64);
        elements.iter().for_each(|element| encode(self, element));
    }

    fn option<T>(&mut self, value: Option<T>, encode: impl Fn(&mut Self, T)) {
        self.0.push(u8::from(value.is_some()));
        if let Some(value) = value {
            encode(self, value);
        }
    }

    fn value(&mut self, value: &Value) {
        match value {
            Value::Null => self.0.push(0),
            Value::Integer(number) => {
                self.0.push(1);
                self.signed(*number);
            }
            Value::Real(number) => {
                self.0.push(2);
                self.0.extend_from_slice(&number.to_le_bytes());
            }
            Value::Text(text) => {
                self.0.push(TEXT);
                self.bytes(text);
            }
            Value::Blob(blob) => {
                self.0.push(BLOB);
                self.bytes(blob);
            }
            Value::PartialBlob { length, ranges } => {
                self.0.push(PARTIAL_BLOB);
                self.unsigned(*length as u64);
                self.list(ranges, |out, (offset, bytes)| {
                    out.unsigned(*offset as u64);
                    out.bytes(bytes);
                });
            }
        }
    }

    fn transaction<'a, R>(
        schema: &[SchemaChange],
        tables: impl ExactSizeIterator<Item = (&'a Table, impl ExactSizeIterator<Item = R>)>,
        encode_row: impl Fn(&mut Self, R),
    ) -> Vec<u8> {
        let mut out = Self(Vec::with_capacity(128));
        out.0.push(FORMAT);
        out.list(schema, Self::schema_change);
        out.unsigned(tables.len() as u64);
        for (table, rows) in tables {
            out.text(&table.name);
            out.list(&table.columns, |out, name| out.text(name));
            out.list(&table.primary_key, |out, key| out.unsigned(*key as u64));
            out.unsigned(rows.len() as u64);
            rows.for_each(|row| encode_row(&mut out, row));
        }
        out.0
    }

    fn row(&mut self, row: &RowChange) {
        self.option(row.rowid, Self::signed);
        for image in [&row.before, &row.after] {
            self.option(image.as_deref(), |out, image| out.list(image, Self::value));
        }
    }

    fn schema_change(&mut self, change: &SchemaChange) {
        for object in [&change.before, &change.after] {
            self.option(object.as_ref(), |out, object| {
                for text in [&object.kind, &object.name, &object.table, &object.sql] {
                    out.text(text);
                }
            });
        }
        self.list(&change.columns, |out, column| match column {
            Column::Kept { name, from } => {
                out.text(name);
                out.0.push(0);
                out.text(from);
            }
            Column::Added { name, value } => {
                out.text(name);
                out.0.push(1);
                out.value(value);
            }
        });
    }

    fn item(&mut self, item: &Item) {
        match item {
            Item::Transaction(bytes) => {
                self.0.push(0);
                self.bytes(bytes);
            }
            Item::Replaced => self.0.push(1),
            Item::Gap(reason) => {
                let code = GAP_REASONS.iter().position(|known| known == reason);
                self.0.push(2);
                self.unsigned(code.expect("every reason has a code") as u64);
            }
        }
    }
}

pub(crate) struct Decoder<'a>(pub(crate) &'a [u8]);

pub(crate) fn malformed(what: impl Into<String>) -> ChangesError {
    ChangesError::Malformed { what: what.into() }
}

impl<'a> Decoder<'a> {
    fn open(bytes: &'a [u8]) -> Decoded<Self> {
        let mut input = Self(bytes);
        input.format()?;
        Ok(input)
    }

    pub(crate) fn format(&mut self) -> Decoded<()> {
        match self.byte()? {
            FORMAT => Ok(()),
            other => Err(malformed(format!("unknown format {other}"))),
        }
    }

    fn finish<T>(self, value: T) -> Decoded<T> {
        match self.0.len() {
            0 => Ok(value),
            count => Err(malformed(format!("{count} bytes follow the end"))),
        }
    }

    fn array<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        let split = self.0.split_first_chunk();
        let (first, rest) = split.ok_or_else(|| malformed("the input is truncated"))?;
        self.0 = rest;
        Ok(*first)
    }

    pub(crate) fn byte(&mut self) -> Decoded<u8> {
        Ok(self.array::<1>()?[0])
    }

    pub(crate) fn unsigned(&mut self) -> Decoded<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(malformed("a number is longer than 64 bits"))
    }

    pub(crate) fn signed(&mut self) -> Decoded<i64> {
        let number = self.unsigned()?;
        Ok((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
    }

    fn below(&mut self, end: usize, what: &str) -> Decoded<usize> {
        let number = usize::try_from(self.unsigned()?).ok();
        let number = number.filter(|number| *number < end);
        number.ok_or_else(|| malformed(format!("{what} is out of range")))
    }

    /// Reads the length of something whose elements take at least one byte each.
    fn length(&mut self) -> Decoded<usize> {
        self.below(self.0.len(), "a length")
    }

    fn bytes(&mut self) -> Decoded<&'a [u8]> {
        let length = self.length()?;
        let split = self.0.split_at_checked(length);
        let (bytes, rest) = split.ok_or_else(|| malformed("the input is truncated"))?;
        self.0 = rest;
        Ok(bytes)
    }

    fn text(&mut self) -> Decoded<String> {
        let text = str::from_utf8(self.bytes()?).map_err(|_| malformed("a name is not UTF-8"))?;
        Ok(text.to_owned())
    }

    fn list<T>(&mut self, decode: impl Fn(&mut Self) -> Decoded<T>) -> Decoded<Vec<T>> {
        (0..self.length()?).map(|_| decode(self)).collect()
    }

    pub(crate) fn option<T>(
        &mut self,
        decode: impl Fn(&mut Self) -> Decoded<T>,
    ) -> Decoded<Option<T>> {
        match self.below(2, "a flag")? {
            0 => Ok(None),
            _ => decode(self).map(Some),
        }
    }

    /// Reads a value if it is NULL or a number.
    pub(crate) fn scalar(&mut self) -> Decoded<Option<Value>> {
        match self.0.first() {
            Some(TEXT..) => Ok(None),
            _ => self.value().map(Some),
        }
    }

    fn value(&mut self) -> Decoded<Value> {
        Ok(match self.byte()? {
            0 => Value::Null,
            1 => Value::Integer(self.signed()?),
            2 => Value::Real(f64::from_le_bytes(self.array()?)),
            TEXT => Value::Text(self.bytes()?.to_vec()),
            BLOB => Value::Blob(self.bytes()?.to_vec()),
            PARTIAL_BLOB => self.partial_blob()?,
            other => return Err(malformed(format!("unknown storage class {other}"))),
        })
    }

    fn partial_blob(&mut self) -> Decoded<Value> {
        let length = self.below(BLOB_BYTES_END, "the length of a partial blob")?;
        let (mut ranges, mut end) = (Vec::new(), 0);
        for _ in 0..self.length()? {
            let offset = self.below(length, "an offset in a partial blob")?;
            let bytes = self.bytes()?;
            if offset < end {
                return Err(malformed("the ranges of a partial blob are out of order"));
            }
            if bytes.is_empty() || bytes.len() > length - offset {
                return Err(malformed("a range of a partial blob is empty or too long"));
            }
            end = offset + bytes.len();
            ranges.push((offset, bytes.to_vec()));
        }
        Ok(Value::PartialBlob { length, ranges })
    }

    pub(crate) fn row(&mut self, columns: usize) -> Decoded<RowChange> {
        let image = |input: &mut Self| {
            if input.length()? != columns {
                return Err(malformed("a row doesn't have its table's columns"));
            }
            // A vector that grows can take four times the memory that it needs.
            let mut values = Vec::with_capacity(columns);
            for _ in 0..columns {
                values.push(input.value()?);
            }
            Ok(values)
        };
        let rowid = self.option(Self::signed)?;
        match (self.option(image)?, self.option(image)?) {
            (None, None) => Err(malformed("a row change has no image")),
            (before, after) => Ok(RowChange {
                rowid,
                before,
                after,
            }),
        }
    }

    pub(crate) fn table(&mut self) -> Decoded<Table> {
        let (name, columns) = (self.text()?, self.list(Self::text)?);
        let primary_key = self.list(|input| input.below(columns.len(), "a key column"))?;
        Ok(Table {
            name,
            columns,
            primary_key,
        })
    }

    fn table_changes(&mut self) -> Decoded<TableChanges> {
        let table = self.table()?;
        let rows = self.list(|input| input.row(table.columns.len()))?;
        Ok(TableChanges { table, rows })
    }

    fn schema_object(&mut self) -> Decoded<SchemaObject> {
        Ok(SchemaObject {
            kind: self.text()?,
            name: self.text()?,
            table: self.text()?,
            sql: self.text()?,
        })
    }

    fn column(&mut self) -> Decoded<Column> {
        let name = self.text()?;
        Ok(match self.below(2, "the origin of a column")? {
            0 => Column::Kept {
                name,
                from: self.text()?,
            },
            _ => Column::Added {
                name,
                value: self.value()?,
            },
        })
    }

    pub(crate) fn schema_change(&mut self) -> Decoded<SchemaChange> {
        let before = self.option(Self::schema_object)?;
        let after = self.option(Self::schema_object)?;
        if before.is_none() && after.is_none() {
            return Err(malformed("a schema change has no definition"));
        }
        Ok(SchemaChange {
            before,
            after,
            columns: self.list(Self::column)?,
        })
    }

    /// Reads an item. `whole` is the buffer that this decoder reads from.
    fn item(&mut self, whole: &Bytes) -> Decoded<Item> {
        Ok(match self.event_kind()? {
            EventKind::Transaction => Item::Transaction(whole.slice_ref(self.bytes()?)),
            EventKind::Replaced => Item::Replaced,
            EventKind::Gap(reason) => Item::Gap(reason),
        })
    }

    /// Reads an item, except for the length and the bytes of a transaction.
    pub(crate) fn event_kind(&mut self) -> Decoded<EventKind> {
        Ok(match self.byte()? {
            0 => EventKind::Transaction,
            1 => EventKind::Replaced,
            2 => {
                EventKind::Gap(GAP_REASONS[self.below(GAP_REASONS.len(), "the reason for a gap")?])
            }
            other => return Err(malformed(format!("unknown kind of item {other}"))),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transaction() -> Transaction {
        let object = |sql: &str| SchemaObject {
            kind: "table".into(),
            name: "t".into(),
            table: "t".into(),
            sql: sql.into(),
        };
        let row = |rowid, before, after| RowChange {
            rowid,
            before,
            after,
        };
        let kept = Column::Kept {
            name: "a".into(),
            from: "a".into(),
        };
        let added = Column::Added {
            name: "b".into(),
            value: Value::Null,
        };
        let numbers = vec![Value::Integer(i64::MIN), Value::Real(f64::INFINITY)];
        let strings = vec![Value::Text(vec![0xff]), Value::Blob(vec![7; 200])];
        Transaction {
            schema: vec![SchemaChange {
                before: Some(object("CREATE TABLE t(a)")),
                after: Some(object("CREATE TABLE t(a, b)")),
                columns: vec![kept, added],
            }],
            tables: vec![TableChanges {
                table: Table {
                    name: "t".into(),
                    columns: vec!["a".into(), "b".into()],
                    primary_key: vec![1],
                },
                rows: vec![
                    row(Some(i64::MAX), Some(numbers.clone()), None),
                    row(Some(-1), Some(numbers), Some(strings.clone())),
                    row(None, None, Some(strings)),
                ],
            }],
        }
    }

    #[test]
    fn transactions_and_items_round_trip() {
        let encoded = transaction().encode();
        assert_eq!(Transaction::decode(&encoded).unwrap(), transaction());
        let mut items = vec![Item::Transaction(encoded), Item::Replaced];
        items.extend(GAP_REASONS.map(Item::Gap));
        let mut bytes = Vec::new();
        Item::encode_all(&items, &mut bytes);
        assert_eq!(Item::decode_all(&bytes.into()).unwrap(), items);
    }

    #[test]
    fn stored_bytes_keep_their_meaning() {
        let bytes = b"\x01\x00\x01\x01t\x01\x01a\x00\x01\x01\x02\x00\x01\x01\x01\x0d";
        let decoded = Transaction::decode(bytes).unwrap();
        let insert = RowChange {
            rowid: Some(1),
            before: None,
            after: Some(vec![Value::Integer(-7)]),
        };
        assert_eq!(decoded.tables[0].rows, [insert]);
        assert_eq!(decoded.encode(), &bytes[..]);
    }

    fn partial_insert(length: usize, ranges: &[(usize, &str)]) -> (RowChange, Vec<u8>) {
        let ranges = ranges.iter().map(|&(offset, text)| (offset, text.into()));
        let ranges = ranges.collect();
        let row = RowChange {
            rowid: None,
            before: None,
            after: Some(vec![Value::PartialBlob { length, ranges }]),
        };
        let mut bytes = Vec::new();
        row.encode(&mut bytes);
        (row, bytes)
    }

    #[test]
    fn partial_blobs_round_trip() {
        let example = partial_insert(130, &[(0, "a"), (128, "bc")]);
        assert_eq!(
            example.1,
            b"\0\0\x01\x01\x05\x82\x01\x02\0\x01a\x80\x01\x02bc"
        );
        let (empty, longest) = (
            partial_insert(0, &[]),
            partial_insert(BLOB_BYTES_END - 1, &[]),
        );
        for (row, bytes) in [example, empty, longest] {
            assert_eq!(RowChange::decode(&bytes, 1).unwrap(), row);
            assert!((0..bytes.len()).all(|end| RowChange::decode(&bytes[..end], 1).is_err()));
        }
    }

    #[test]
    fn invalid_partial_blobs_are_rejected() {
        for (length, ranges, cause) in [
            (BLOB_BYTES_END, &[][..], "the length of a partial blob"),
            (4, &[(4, "a")], "an offset in a partial blob"),
            (4, &[(usize::MAX, "a")], "an offset in a partial blob"),
            (4, &[(3, "ab")], "empty or too long"),
            (4, &[(0, "")], "empty or too long"),
            (4, &[(2, "a"), (0, "b")], "out of order"),
            (4, &[(0, "ab"), (1, "c")], "out of order"),
        ] {
            let error = RowChange::decode(&partial_insert(length, ranges).1, 1).unwrap_err();
            assert!(error.to_string().contains(cause), "{ranges:?}: {error}");
        }
    }

    #[test]
    fn truncated_or_extended_input_is_rejected() {
        let bytes = transaction().encode();
        for length in 0..bytes.len() {
            assert!(Transaction::decode(&bytes[..length]).is_err(), "{length}");
        }
        assert!(Transaction::decode(&[&bytes[..], &[0]].concat()).is_err());
    }
}
