//! Finds the updates that take a UNIQUE key from another update.
//!
//! No expression is evaluated. Computed keys are read from both versions of the index, so they may
//! use an application's functions.

use crate::cursor::{Cursor, prune, skip_identical};
use crate::encoded::Rows;
use crate::error::Result;
use crate::layout::Layout;
use crate::record::decode;
use crate::unique::{Collation, Digest, UniqueIndex, digest};
use crate::versions::Versions;
use sqlrep_changes::Value;

/// The update that takes a key and the update that gives it up, as indexes into
/// [`Updates::pairs`].
pub(crate) type Handover = (usize, usize);

/// Digests with the updates that they belong to.
type Keys = Vec<(Digest, usize)>;

const BEFORE: usize = 0;
const AFTER: usize = 1;

/// The updates of one table.
#[derive(Clone, Copy)]
pub(crate) struct Updates<'a> {
    pub(crate) layout: &'a Layout,
    pub(crate) rows: &'a Rows,
    /// For each update, the rows that have its two images. They differ if the rowid changed.
    pub(crate) pairs: &'a [(usize, usize)],
}

impl Updates<'_> {
    /// Returns the handovers in an index whose key consists of `columns`.
    pub(crate) fn by_values(self, index: &UniqueIndex, columns: &[usize]) -> Vec<Handover> {
        let key = |_, values: &[Value]| index.key(columns.iter().map(|column| &values[*column]));
        join([BEFORE, AFTER].map(|side| self.digests(side, key)))
    }

    /// Returns the handovers between the two versions of an index's b-tree.
    pub(crate) fn by_entries(
        self,
        versions: Versions<'_>,
        indexes: [&UniqueIndex; 2],
        roots: [u32; 2],
    ) -> Result<Vec<Handover>> {
        let primary_key = &self.layout.table.primary_key;
        let identities = [BEFORE, AFTER].map(|side| {
            let mut all = self.digests(side, |rowid, values| match rowid {
                Some(rowid) => identity(&[Value::Integer(rowid)], &[0]),
                None => identity(values, primary_key),
            });
            all.sort_unstable();
            all
        });
        let dirty = versions.dirty.filter(|_| roots[BEFORE] == roots[AFTER]);
        let tops = match dirty {
            Some(dirty) => dirty.tops(roots[AFTER]).map(|top| [top; 2]).collect(),
            None => vec![roots],
        };
        let (files, mut keys) = ([versions.before, versions.after], [Vec::new(), Vec::new()]);
        for top in tops {
            let mut before = Cursor::open(files[BEFORE], Some(top[BEFORE]), false)?;
            let mut after = Cursor::open(files[AFTER], Some(top[AFTER]), false)?;
            if let Some(dirty) = dirty {
                prune(&mut before, &mut after, dirty)?;
                skip_identical(&mut before, &mut after, Some(dirty))?;
            }
            for (side, mut cursor) in [(BEFORE, before), (AFTER, after)] {
                let (file, index) = (files[side], indexes[side]);
                while let Some(cell) = cursor.take()? {
                    let fields = decode(&file.payload(&cell)?, index.width, file.encoding)?;
                    if let Some(row) = identity(&fields, &index.identity)
                        && let Some(update) = find(&identities[side], row)
                    {
                        keys[side].extend(index.key(fields.iter()).map(|key| (key, update)));
                    }
                }
            }
        }
        let mut handovers = join(keys);
        // If a row takes the rowid together with the key, the entry is unchanged. Whether it was
        // read then depends on the list of written pages, which must not affect the result.
        if dirty.is_some() && self.layout.has_rowids() {
            handovers.retain(|(taker, giver)| {
                self.rows.rowid(self.pairs[*taker].1) != self.rows.rowid(self.pairs[*giver].0)
            });
        }
        Ok(handovers)
    }

    fn digests(self, side: usize, of: impl Fn(Option<i64>, &[Value]) -> Option<Digest>) -> Keys {
        let digest = |(update, &(old, new)): (usize, &(usize, usize))| {
            let row = self.rows.decode([old, new][side], self.layout);
            let values = [&row.before, &row.after][side].as_ref()?;
            Some((of(row.rowid, values)?, update))
        };
        let mut keys = Vec::with_capacity(self.pairs.len());
        keys.extend(self.pairs.iter().enumerate().filter_map(digest));
        keys
    }
}

fn identity(values: &[Value], fields: &[usize]) -> Option<Digest> {
    let values = fields.iter().filter_map(|field| values.get(*field));
    digest(values.map(|value| (value, Collation::Binary)))
}

fn find(sorted: &Keys, key: Digest) -> Option<usize> {
    let at = sorted.binary_search_by_key(&key, |other| other.0).ok()?;
    Some(sorted[at].1)
}

fn join([mut before, after]: [Keys; 2]) -> Vec<Handover> {
    before.sort_unstable();
    // A new constraint that the earlier rows violate can't be in force while the rows are applied.
    if before.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        return Vec::new();
    }
    let found = (after.into_iter()).filter_map(|(key, taker)| Some((taker, find(&before, key)?)));
    found.filter(|(taker, giver)| taker != giver).collect()
}
