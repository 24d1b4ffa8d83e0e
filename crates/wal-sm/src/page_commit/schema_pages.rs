//! Finds the pages that hold the schema (<https://sqlite.org/fileformat2.html>, section 1.6).
//!
//! With `PRAGMA writable_schema`, an application can change the schema without changing the schema
//! cookie. Such a change can only be recognized by the pages that it writes.

use super::header::HEADER_BYTES;
use sqlrep_store::{Image, PageCount, PageNumber, StoreError};
use std::collections::BTreeSet;

const INTERIOR: u8 = 5;

enum Kind {
    Tree,
    Overflow,
}

/// Returns the pages of `sqlite_schema`, including its overflow pages. `usable` is the page size
/// without the reserved bytes. References that are out of range are ignored.
pub(super) fn find(
    (count, usable): (PageCount, usize),
    read: impl Fn(PageNumber) -> Result<Option<Image>, StoreError>,
) -> Result<BTreeSet<u32>, StoreError> {
    let (mut found, mut pending) = (BTreeSet::new(), vec![(1, Kind::Tree)]);
    while let Some((number, kind)) = pending.pop() {
        let page = PageNumber::new(number).filter(|page| count.contains(*page));
        let Some(page) = page.filter(|_| found.insert(number)) else {
            continue;
        };
        let Some(image) = read(page)? else { continue };
        match kind {
            Kind::Overflow => pending.extend(pointer(&image, 0).map(|next| (next, kind))),
            Kind::Tree => {
                let header = if number == 1 { HEADER_BYTES } else { 0 };
                pending.extend(children(&image, header, usable));
            }
        }
    }
    Ok(found)
}

/// Returns the pages that a page of a table b-tree refers to.
fn children(image: &[u8], header: usize, usable: usize) -> Vec<(u32, Kind)> {
    let short = |at: usize| Some(u16::from_be_bytes(*image.get(at..)?.first_chunk()?).into());
    let is_interior = image[header] == INTERIOR;
    let array = header + if is_interior { 12 } else { 8 };
    let count: usize = short(header + 3).unwrap_or(0);
    let cells = (0..count).filter_map(|cell| short(array + 2 * cell));
    if is_interior {
        let pages = cells
            .chain([header + 8])
            .filter_map(|at| pointer(image, at));
        return pages.map(|page| (page, Kind::Tree)).collect();
    }
    let pages = cells.filter_map(|at| first_overflow_page(image, at, usable));
    pages.map(|page| (page, Kind::Overflow)).collect()
}

fn first_overflow_page(image: &[u8], cell: usize, usable: usize) -> Option<u32> {
    let (payload, rowid_at) = varint(image, cell)?;
    let (_, payload_at) = varint(image, rowid_at)?;
    let (local_max, local_min) = (usable - 35, (usable - 12) * 32 / 255 - 23);
    let payload = usize::try_from(payload).ok()?;
    if payload <= local_max {
        return None;
    }
    let local = local_min + (payload - local_min) % (usable - 4);
    let local = if local <= local_max { local } else { local_min };
    pointer(image, payload_at + local)
}

fn pointer(image: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*image.get(at..)?.first_chunk()?))
}

/// Returns the variable-length integer at `at`, and the offset after it.
fn varint(image: &[u8], at: usize) -> Option<(u64, usize)> {
    let mut value = 0;
    for offset in at..at + 8 {
        let byte = *image.get(offset)?;
        value = value << 7 | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some((value, offset + 1));
        }
    }
    Some((value << 8 | u64::from(*image.get(at + 8)?), at + 9))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_same_pages_as_dbstat() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let sqlite = rusqlite::Connection::open(file.path()).unwrap();
        sqlite
            .execute_batch("PRAGMA page_size = 512; BEGIN")
            .unwrap();
        for table in 0..300 {
            let default = "x".repeat(table * 7);
            let sql = format!("CREATE TABLE t{table} (a DEFAULT '{default}')");
            sqlite.execute_batch(&sql).unwrap();
        }
        sqlite.execute_batch("COMMIT").unwrap();
        let sql = "SELECT pageno FROM dbstat WHERE name = 'sqlite_schema'";
        let mut statement = sqlite.prepare(sql).unwrap();
        let expected = statement.query_map([], |row| row.get(0)).unwrap();
        let expected: BTreeSet<u32> = expected.map(Result::unwrap).collect();

        let bytes = std::fs::read(file.path()).unwrap();
        let images: Vec<_> = bytes.chunks(512).map(Image::copy_from_slice).collect();
        let count = PageCount(images.len().try_into().unwrap());
        let read = |page: PageNumber| Ok(Some(images[page.get() as usize - 1].clone()));
        assert_eq!(find((count, 512), read).unwrap(), expected);
    }
}
