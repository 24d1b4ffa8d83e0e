//! Finds the pages that hold the schema (<https://sqlite.org/fileformat2.html>, section 1.6).
//!
//! With `PRAGMA writable_schema`, an application can change the schema without changing the schema
//! cookie. Such a change can only be recognized by the pages that it writes.

use sqlrep_file_format::btree::BtreePage;
use sqlrep_file_format::page::next_page;
use sqlrep_store::{Image, PageCount, PageNumber, StoreError};
use std::collections::BTreeSet;

/// The pages of `sqlite_schema` while the schema cookie has a given value.
pub(crate) struct SchemaPages {
    pub(super) cookie: u32,
    pub(super) pages: BTreeSet<u32>,
}

enum Kind {
    Tree,
    Overflow,
}

/// Returns the pages of `sqlite_schema`, including its overflow pages. `usable` is the page size
/// without the reserved bytes. References that are malformed or out of range are ignored.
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
        if let Kind::Overflow = kind {
            pending.push((next_page(&image), kind));
        } else if let Ok(tree) = BtreePage::parse(&image[..], number, usable) {
            pending.extend(tree.children().map(|child| (child, Kind::Tree)));
            let chains = tree.overflow_pages().flatten();
            pending.extend(chains.map(|first| (first, Kind::Overflow)));
        }
    }
    Ok(found)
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
