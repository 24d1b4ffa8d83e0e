//! Tests that valid LTX files round-trip and that invalid files are rejected.

use proptest::prelude::*;
use sqlrep_ltx::{
    Decoder, Encoder, Frame, Header, IndexTail, LtxError, PageSize, Txid, is_lock_page, merge,
    page_index, page_of_frame,
};
use std::collections::BTreeMap;

type Pages = BTreeMap<u32, Vec<u8>>;

const BYTES: usize = 512;

fn size() -> PageSize {
    PageSize::new(512).expect("512 is a valid page size")
}

fn encode(header: &Header, pages: &Pages) -> Result<Vec<u8>, LtxError> {
    let mut encoder = Encoder::new(Vec::new(), header)?;
    for (page, bytes) in pages {
        encoder.page(*page, bytes)?;
    }
    encoder.finish()
}

fn read(file: &[u8]) -> Result<(Header, Pages), LtxError> {
    let mut decoder = Decoder::new(file)?;
    let mut page = vec![0; decoder.header().page_size.length()];
    let mut pages = Pages::new();
    while let Some(number) = decoder.page(&mut page)? {
        pages.insert(number, page.clone());
    }
    assert!(
        decoder.page(&mut page)?.is_none(),
        "the decoder must keep reporting the end"
    );
    Ok((*decoder.header(), pages))
}

/// Generates pages from seeds. Half of each page is incompressible.
fn pages(seeds: &[(u32, u8)]) -> Pages {
    let page = |seed: u8| -> Vec<u8> {
        let mut state = u32::from(seed) + 1;
        let noise = (0..BYTES / 2).map(|_| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 24) as u8
        });
        noise.chain([seed; BYTES / 2]).collect()
    };
    seeds
        .iter()
        .map(|(number, seed)| (*number, page(*seed)))
        .collect()
}

/// Two Litestream releases wrote these files from the same statements.
#[test]
fn both_litestream_frame_formats_are_decoded() {
    let blocks = read(include_bytes!("files/litestream-0.5.17.ltx")).unwrap();
    let frames = read(include_bytes!("files/litestream-0.5.15.ltx")).unwrap();
    for (header, pages) in [&blocks, &frames] {
        assert_eq!((header.min, header.max), (Txid(1), Txid(1)));
        assert_eq!(header.page_size, size());
        assert_eq!(pages.len(), header.pages as usize);
        assert!(pages[&1].starts_with(b"SQLite format 3\0"));
        assert!(
            pages[&2].ends_with(b"a row"),
            "{:?}",
            String::from_utf8_lossy(&pages[&2])
        );
        assert!(header.wal.offset > 0 && !header.tracked);
    }
    assert_eq!(blocks.1[&2], frames.1[&2]);
}

#[test]
fn encoding_is_stable() {
    let mut header = Header::new(size(), 3, Txid(2), Txid(5), 1_700_000_000_123);
    header.wal.offset = 32;
    header.reserved = *b"twenty bytes of ours";
    let file = encode(&header, &BTreeMap::from([(3, vec![0; BYTES])])).unwrap();
    let hex: String = file.iter().map(|byte| format!("{byte:02x}")).collect();
    let expected = [
        // Magic, flags, page size, pages, transactions, time.
        "4c54583100000002000002000000000300000000000000020000000000000005",
        "0000018bcfe5687b",
        // No checksum, WAL offset 32, no node id, and the 20 reserved bytes.
        "0000000000000000000000000000002000000000000000000000000000000000",
        "0000000000000000",
        "7477656e7479206279746573206f66206f757273",
        // Page 3 as a block of 13 bytes, then the end-of-pages marker.
        "0000000300010000000d1f000100ffe760000000000000",
        "000000000000",
        // Index entry (page 3, offset 100, 23 bytes), index terminator and index length.
        "03641700",
        "0000000000000004",
        "0000000000000000f41e0471162a4759",
    ];
    assert_eq!(hex, expected.concat());
    assert_eq!(read(&file).unwrap().0, header);
}

#[test]
fn single_page_is_read_through_the_index() {
    let pages = pages(&[(1, 7), (2, 8), (3, 9)]);
    let file = encode(&Header::new(size(), 3, Txid(1), Txid(1), 0), &pages).unwrap();
    assert_eq!(
        page_index(&file[file.len() - 10..]).unwrap(),
        IndexTail::Needs(24)
    );
    let Ok(IndexTail::Needs(needed)) = page_index(&file[file.len() - 24..]) else {
        panic!("the index should need more than the last 24 bytes");
    };
    let tail = &file[file.len() - usize::try_from(needed).unwrap()..];
    let Ok(IndexTail::Frames(frames)) = page_index(tail) else {
        panic!("the index should fit in {needed} bytes");
    };
    assert!(frames.iter().map(|frame| frame.page).eq([1, 2, 3]));
    for Frame {
        page,
        offset,
        bytes,
    } in frames
    {
        let begin = usize::try_from(offset).unwrap();
        let frame = &file[begin..][..usize::try_from(bytes).unwrap()];
        let mut image = vec![0; BYTES];
        assert_eq!(page_of_frame(frame, size(), &mut image).unwrap(), page);
        assert_eq!(image, pages[&page]);
    }
}

#[test]
fn every_bit_flip_and_truncation_is_detected() {
    let pages = pages(&[(1, 1), (2, 2)]);
    let file = encode(&Header::new(size(), 2, Txid(1), Txid(3), 77), &pages).unwrap();
    for bit in 0..file.len() * 8 {
        let mut file = file.clone();
        file[bit / 8] ^= 1 << (bit % 8);
        // The checksum covers uncompressed pages, and two LZ4 blocks can decode to the same page.
        if let Ok(found) = read(&file) {
            assert_eq!(found.1, pages, "bit {bit}");
            assert!(bit / 8 > 100, "bit {bit}");
        }
    }
    for length in 0..file.len() {
        assert!(
            matches!(read(&file[..length]), Err(LtxError::Short { .. })),
            "{length}"
        );
    }
    let longer = [&file[..], &[0]].concat();
    assert!(
        read(&longer)
            .unwrap_err()
            .to_string()
            .contains("after the end of the file")
    );
}

#[test]
fn each_format_violation_has_a_distinct_message() {
    let whole = |pages| Header::new(size(), pages, Txid(1), Txid(1), 0);
    let later = |pages| Header::new(size(), pages, Txid(2), Txid(2), 0);
    for (header, seeds, expected) in [
        (whole(2), &[(1, 0)][..], "page 2 of the database is missing"),
        (whole(2), &[(2, 0)], "page 1 of the database is missing"),
        (
            later(2),
            &[(3, 0)],
            "page 3 is beyond the end of the database, which has 2 pages",
        ),
        (later(0), &[], "has no pages"),
        (
            Header {
                min: Txid(0),
                ..later(2)
            },
            &[],
            "first transaction is 0",
        ),
        (
            Header {
                max: Txid(1),
                ..later(2)
            },
            &[],
            "precedes the first transaction",
        ),
        (
            Header {
                checksum_before: 1,
                ..later(2)
            },
            &[],
            "must not have a checksum",
        ),
        (
            Header {
                tracked: true,
                ..later(2)
            },
            &[],
            "writing files with a database checksum is not supported",
        ),
    ] {
        let error = encode(&header, &pages(seeds)).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
    let lock_page = 0x4000_0000 / 512 + 1;
    assert!(is_lock_page(lock_page, size()));
    let error = encode(&later(u32::MAX), &pages(&[(lock_page, 0)])).unwrap_err();
    assert!(error.to_string().contains("SQLite never writes"));
    assert!(PageSize::new(1000).is_err() && PageSize::new(131_072).is_err());
    assert!(matches!(
        Decoder::new(&[b'x'; 200][..]),
        Err(LtxError::Magic)
    ));
}

#[test]
fn merge_rejects_files_that_are_not_consecutive() {
    let file = |min, max| {
        encode(
            &Header::new(size(), 1, Txid(min), Txid(max), 0),
            &pages(&[(1, 0)]),
        )
        .unwrap()
    };
    let merged = |files: [Vec<u8>; 2]| {
        let files = files
            .each_ref()
            .map(|file| Decoder::new(&file[..]).unwrap());
        merge(Vec::from(files), Vec::new()).map(|(header, _)| (header.min.0, header.max.0))
    };
    assert_eq!(merged([file(1, 3), file(2, 5)]).unwrap(), (1, 5));
    assert!(matches!(
        merged([file(1, 3), file(5, 5)]),
        Err(LtxError::Gap { .. })
    ));
    assert!(matches!(
        merged([file(1, 3), file(2, 3)]),
        Err(LtxError::Gap { .. })
    ));
    let mut damaged = file(4, 4);
    let last = damaged.len() - 1;
    damaged[last] ^= 1;
    assert!(matches!(
        merged([file(1, 3), damaged]),
        Err(LtxError::Input { position: 1, .. })
    ));
}

/// Generates a transaction: the database size after it, and seeds for the changed pages.
fn change() -> impl Strategy<Value = (u32, Vec<(u32, u8)>)> {
    (
        1..20u32,
        prop::collection::vec((1..20u32, any::<u8>()), 0..12),
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The model is a map from page to content.
    #[test]
    fn merging_files_equals_applying_them_in_order(changes in prop::collection::vec(change(), 1..8)) {
        let mut database = Pages::new();
        let mut files = Vec::new();
        for (txid, (length, seeds)) in (1..).zip(changes) {
            let mut changed = pages(&seeds);
            let grown = (1..=length).filter(|page| !database.contains_key(page));
            for page in grown {
                changed.entry(page).or_insert_with(|| vec![0; BYTES]);
            }
            changed.retain(|page, _| *page <= length);
            let header = Header::new(size(), length, Txid(txid), Txid(txid), i64::try_from(txid).unwrap());
            let file = encode(&header, &changed).unwrap();
            prop_assert_eq!(&read(&file).unwrap(), &(header, changed.clone()));
            files.push(file);
            database.extend(changed);
            database.retain(|page, _| *page <= length);
        }
        let inputs = files.iter().map(|file| Decoder::new(&file[..]).unwrap()).collect();
        let (header, file) = merge(inputs, Vec::new()).unwrap();
        let (again, merged) = read(&file).unwrap();
        prop_assert_eq!(header, again);
        prop_assert_eq!(merged, database);
    }

    #[test]
    fn decoding_arbitrary_bytes_never_panics(noise in prop::collection::vec(any::<u8>(), 0..400), at in 0..700usize) {
        let mut file = encode(&Header::new(size(), 2, Txid(1), Txid(3), 77), &pages(&[(1, 1), (2, 2)])).unwrap();
        for (target, byte) in file.iter_mut().skip(at).zip(&noise) {
            *target = *byte;
        }
        read(&file).ok();
        read(&noise).ok();
        page_index(&noise).ok();
        page_of_frame(&noise, size(), &mut [0; BYTES]).ok();
    }
}
