//! Finds the table or index that a damaged page belongs to.
//!
//! SQLite walks the B-trees through its `dbstat` virtual table. The file is opened read-only and
//! immutable, so SQLite takes no lock and creates no file. Damage can abort a walk, so each tree is
//! walked separately, and the owner of a page that is never reached remains unknown. The result
//! only helps operators assess what was lost; nothing else depends on it.

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use sqlrep_disk::{Disk, OpenMode};
use sqlrep_file_format::header::FREELIST_TRUNK;
use sqlrep_file_format::page::{freelist_leaves, next_page, u32_at};
use sqlrep_store::{Inspection, PageNumber};
use sqlrep_vfs::rusqlite::{Connection, OpenFlags, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// A description of each page's owner, by page number.
type Owners = BTreeMap<u32, String>;

/// Returns the owners of the damaged pages, where they can be determined.
pub(super) fn owners(
    disk: &dyn Disk,
    directory: &Path,
    generation: u64,
    found: &Inspection,
) -> Owners {
    let damaged: BTreeSet<u32> = found.damaged.iter().map(|page| page.get()).collect();
    let mut owners = Owners::new();
    // After an interrupted checkpoint, the file mixes old and new pages and cannot be walked
    // reliably.
    if !found.journal {
        let path = format!("db/{generation}/main.db");
        freelist(disk, &path, found, &damaged, &mut owners);
        // If the walk fails, keep the owners found so far.
        trees(&directory.join(path), &damaged, &mut owners).ok();
    }
    if damaged.contains(&1) {
        owners.insert(1, "the schema".to_owned());
    }
    owners
}

fn trees(path: &Path, damaged: &BTreeSet<u32>, owners: &mut Owners) -> Result<()> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    let sqlite = Connection::open_with_flags(immutable(path), flags)?;
    let schema = "the schema".to_owned();
    walk(&sqlite, "sqlite_schema", &schema, damaged, owners).ok();
    let mut all = sqlite.prepare(
        "SELECT name, rootpage, CASE type WHEN 'index' THEN 'index ' || name || ' of table ' || tbl_name \
         ELSE 'table ' || name END FROM sqlite_schema WHERE rootpage > 0",
    )?;
    let mut rows = all.query([])?;
    while let Some(row) = rows.next()? {
        let (name, root, owner): (String, u32, String) = (row.get(0)?, row.get(1)?, row.get(2)?);
        if damaged.contains(&root) {
            owners.insert(root, owner.clone());
        }
        // Ignore errors, because the next tree may be intact.
        walk(&sqlite, &name, &owner, damaged, owners).ok();
    }
    Ok(())
}

/// Records the damaged pages of one B-tree, as far as the tree can be followed.
fn walk(
    sqlite: &Connection,
    name: &str,
    owner: &str,
    damaged: &BTreeSet<u32>,
    owners: &mut Owners,
) -> Result<()> {
    let mut pages = sqlite.prepare_cached("SELECT pageno FROM dbstat WHERE name = ?1")?;
    let mut rows = pages.query([name])?;
    while let Some(row) = rows.next()? {
        let page = row.get(0)?;
        if damaged.contains(&page) {
            owners.insert(page, owner.to_owned());
        }
    }
    Ok(())
}

/// Returns a URI that makes SQLite read a file without locking it or looking for a journal.
fn immutable(path: &Path) -> String {
    // Fall back to the relative path if it cannot be made absolute.
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let path = percent_encode(path.as_os_str().as_encoded_bytes(), NON_ALPHANUMERIC);
    format!("file:{path}?mode=ro&immutable=1")
}

/// Records the damaged pages on the freelist. Stops at a damaged trunk page.
fn freelist(
    disk: &dyn Disk,
    path: &str,
    found: &Inspection,
    damaged: &BTreeSet<u32>,
    owners: &mut Owners,
) {
    let (Some(size), Ok(file)) = (found.page_size, disk.open(path, OpenMode::Existing)) else {
        return;
    };
    let read = |page: u32| {
        let mut image = vec![0; size.bytes() as usize];
        let at = (u64::from(page) - 1) * u64::from(size.bytes());
        file.read_exact_at(at, &mut image).ok().map(|()| image)
    };
    let mut seen = BTreeSet::new();
    let header = read(1).filter(|_| !damaged.contains(&1));
    let mut next = header.map(|header| u32_at(&header, FREELIST_TRUNK));
    while let Some(trunk) = next.filter(|page| seen.insert(*page)) {
        let inside = PageNumber::new(trunk).is_some_and(|page| found.pages.contains(page));
        if !inside {
            return;
        }
        if damaged.contains(&trunk) {
            owners.insert(trunk, "the freelist".to_owned());
            return;
        }
        let Some(image) = read(trunk) else { return };
        for page in freelist_leaves(&image).filter(|page| damaged.contains(page)) {
            owners.insert(page, "the freelist".to_owned());
        }
        next = Some(next_page(&image));
    }
}
