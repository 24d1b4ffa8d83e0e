//! Compares the parsers and encoders with files that SQLite wrote.

use crate::btree::{BtreePage, PageError, write_empty_schema};
use crate::header;
use crate::page::{self, next_page, set_u32, u32_at};
use crate::record::{Field, split, take_field, take_varint};
use crate::wal::{self, Chain};
use crate::wal_index::{BLOCK_BYTES, Block, IndexHeader, locate};
use std::fs;
use std::iter::{from_fn, successors};

/// Returns the files with these suffixes, as they are after `sql` while the connection is open.
fn files<const N: usize>(page_size: u32, sql: &str, suffixes: [&str; N]) -> [Vec<u8>; N] {
    let directory = tempfile::tempdir().unwrap();
    let sqlite = rusqlite::Connection::open(directory.path().join("db")).unwrap();
    let sql = format!("PRAGMA page_size = {page_size}; PRAGMA synchronous = OFF; {sql}");
    sqlite.execute_batch(&sql).unwrap();
    suffixes.map(|suffix| fs::read(directory.path().join(format!("db{suffix}"))).unwrap())
}

#[test]
fn an_empty_database_matches_sqlite_at_every_page_size() {
    for size in (9..=16).map(|bits| 1 << bits) {
        let [mut file] = files(size, "PRAGMA user_version = 0", [""]);
        assert_eq!(header::page_size(&file), size);
        assert_eq!(header::valid_page_count(&file), Some(1));
        set_u32(&mut file, header::CHANGE_COUNTER, 7);
        assert_eq!(header::valid_page_count(&file), None);
        file[header::CHANGE_COUNTER..header::HEADER_BYTES].fill(0);
        let mut ours = vec![1; file.len()];
        write_empty_schema(&mut ours);
        assert_eq!(ours, file);
    }
}

#[test]
fn every_page_has_exactly_one_use() {
    let sql = "PRAGMA auto_vacuum = INCREMENTAL; CREATE TABLE t (a UNIQUE);
        WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 1300)
        INSERT INTO t SELECT zeroblob(i) FROM n; DELETE FROM t WHERE rowid > 1100";
    let [file] = files(512, sql, [""]);
    let read = |page: u32| &file[(page as usize - 1) * 512..][..512];
    let next = |page: &u32| Some(next_page(read(*page))).filter(|next| *next != 0);
    let all = 1..=header::valid_page_count(&file).unwrap();
    let mut found = Vec::new();
    for trunk in successors(Some(u32_at(&file, header::FREELIST_TRUNK)), next) {
        found.extend(page::freelist_leaves(read(trunk)).chain([trunk]));
    }
    assert_eq!(found.len(), u32_at(&file, header::FREELIST_COUNT) as usize);
    found.extend(all.clone().filter(|n| page::is_pointer_map(*n, 512, 512)));
    let mut pending = vec![1, 3, u32_at(&file, header::LARGEST_ROOT)];
    while let Some(number) = pending.pop() {
        let tree = BtreePage::parse(read(number), number, 512).unwrap();
        pending.extend(tree.children());
        let chains = tree.overflow_pages().map(|first| successors(first, next));
        found.extend(chains.flatten().chain([number]));
    }
    found.sort_unstable();
    assert_eq!(found, Vec::from_iter(all));
    let error = |byte| BtreePage::parse(vec![byte; 512], 2, 512).err();
    assert_eq!(error(0), Some(PageError::Kind));
    assert_eq!(error(13), Some(PageError::CellCount));
}

#[test]
fn every_serial_type_is_decoded() {
    let integers = [0, 1, -1, 300, -70_000, 1 << 30, -1 << 40, i64::MAX];
    let list = integers.map(|number| number.to_string()).join(", ");
    let sql = format!("CREATE TABLE t AS SELECT NULL, 1.5, 'a', x'62', {list}");
    let [file] = files(512, &format!("{sql}; UPDATE t SET rowid = -2"), [""]);
    let leaf = BtreePage::parse(&file[512..], 2, 512).unwrap();
    let cell = leaf.cell(0).unwrap();
    assert_eq!(cell.rowid, -2);
    let (mut types, mut body) = split(cell.local).unwrap();
    let fields: Vec<_> = from_fn(|| take_field(take_varint(&mut types)?, &mut body)).collect();
    assert_eq!(fields[..2], [Field::Null, Field::Real(1.5)]);
    assert_eq!(fields[2..4], [Field::Text(b"a"), Field::Blob(b"b")]);
    assert_eq!(fields[4..], integers.map(Field::Integer));
    assert_eq!(
        [1, 10].map(|kind| take_field(kind, &mut body)),
        [None, None]
    );
}

#[test]
fn a_wal_and_its_index_are_reproduced_byte_for_byte() {
    let sql = "PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0;
        CREATE TABLE t (a); INSERT INTO t VALUES (randomblob(2200000))";
    for (size, block_count) in [(512, 2), (65_536, 1)] {
        let [log, index] = files(size, sql, ["-wal", "-shm"]);
        let (start, frames) = log.split_first_chunk().unwrap();
        let mut reader = Chain::parse(start).unwrap();
        let (mut writer, mut ours) = Chain::start(size, *start[16..].first_chunk().unwrap());
        assert_eq!(ours, *start);
        ours[12] ^= 1;
        assert_eq!(Chain::parse(&ours), None);
        let mut blocks: Vec<_> = (0..block_count).map(Block::empty).collect();
        let frames = frames.chunks(wal::FRAME_HEADER_BYTES + size as usize);
        for (bytes, (block, position)) in frames.zip((1..).map(locate)) {
            for damaged in [0, 8, 16, 100] {
                let mut bytes = bytes.to_vec();
                bytes[damaged] ^= 1;
                assert!(reader.read(&bytes).is_none());
            }
            let frame = reader.read(bytes).unwrap();
            assert!(bytes.starts_with(&writer.append(frame.page, frame.commit_size, frame.image)));
            blocks[block].put(position, frame.page);
        }
        let header = IndexHeader::parse(index.first_chunk().unwrap());
        assert_eq!(header.chain, reader);
        assert_eq!(wal::size(size as usize, header.frames), log.len() as u64);
        assert!(index.starts_with(&header.encode()));
        for (ours, theirs) in blocks.iter().zip(index.chunks(BLOCK_BYTES)) {
            assert!(theirs.ends_with(&ours.bytes[ours.first() * 4..]));
        }
    }
}
