//! Converts the earlier rows of a table to its later columns.

use crate::error::Result;
use crate::layout::{Field, Layout};
use crate::record::decode;
use crate::tuple::compare;
use sqlrep_changes::{Column, Value};
use std::sync::Arc;

/// The rowid and record of a table's first row in both versions. They show whether the table was
/// rewritten, which distinguishes renamed columns from dropped and added columns.
pub(crate) struct Sample {
    pub(crate) before: (i64, Vec<u8>),
    pub(crate) after: (i64, Vec<u8>),
}

impl Sample {
    pub(crate) fn is_unchanged(&self) -> bool {
        self.before == self.after
    }
}

/// For each later column, the index of the earlier column that it continues.
type Sources = Vec<Option<usize>>;

pub(crate) struct Conversion {
    pub(crate) old: Arc<Layout>,
    pub(crate) new: Arc<Layout>,
    /// `None` if the definition is the same.
    sources: Option<Sources>,
    /// Whether a record stands for the same row in both versions.
    pub(crate) preserves_records: bool,
}

impl Conversion {
    /// Returns the conversion of a table whose definition is unchanged.
    pub(crate) fn identity(old: Arc<Layout>, new: Arc<Layout>) -> Self {
        Self {
            preserves_records: old.encoding == new.encoding,
            old,
            new,
            sources: None,
        }
    }

    /// Matches the columns of two definitions.
    pub(crate) fn infer(
        old: Arc<Layout>,
        new: Arc<Layout>,
        sample: Option<&Sample>,
    ) -> Result<Self> {
        let count = old.fields.len();
        let in_order = (0..new.fields.len()).map(|index| (index < count).then_some(index));
        let mut sources: Sources = in_order.collect();
        let is_in_place = sample.is_some_and(Sample::is_unchanged)
            && count <= new.fields.len()
            && preserves_records(&old, &new, &sources);
        if !is_in_place {
            sources = match_names(&old, &new);
            match_renamed(&old, &new, sample, &mut sources)?;
        }
        Ok(Self {
            preserves_records: preserves_records(&old, &new, &sources),
            old,
            new,
            sources: Some(sources),
        })
    }

    /// Returns the columns that continue a column of another name. A column that stays in the
    /// primary key isn't among them, because consumers need its earlier values to find their rows.
    pub(crate) fn renamed_columns(&self) -> Vec<usize> {
        let (old, new) = (&self.old.table, &self.new.table);
        let renamed = |(column, source): (usize, &Option<usize>)| {
            let source = (*source)?;
            let is_key = old.primary_key.contains(&source) && new.primary_key.contains(&column);
            let has_same_name = old.columns[source].eq_ignore_ascii_case(&new.columns[column]);
            (!is_key && !has_same_name).then_some(column)
        };
        let sources = self.sources.iter().flatten();
        sources.enumerate().filter_map(renamed).collect()
    }

    /// Matches `columns` by their names after all.
    pub(crate) fn reject_renames(&mut self, columns: &[usize]) {
        let Some(sources) = self.sources.as_mut().filter(|_| !columns.is_empty()) else {
            return;
        };
        columns.iter().for_each(|column| sources[*column] = None);
        for (column, namesake) in match_names(&self.old, &self.new).into_iter().enumerate() {
            if sources[column].is_none() && !sources.contains(&namesake) {
                sources[column] = namesake;
            }
        }
        self.preserves_records = preserves_records(&self.old, &self.new, sources);
    }

    /// Returns whether rows have the same identity and order in both versions.
    pub(crate) fn preserves_keys(&self) -> bool {
        let (old, new) = (&self.old, &self.new);
        let source = |column: usize| {
            self.sources
                .as_ref()
                .map_or(Some(column), |all| all[column])
        };
        let old_key = old.key.iter().map(|part| (Some(part.column), &part.order));
        let new_key = new
            .key
            .iter()
            .map(|part| (source(part.column), &part.order));
        old_key.eq(new_key) && (new.has_rowids() || old.encoding == new.encoding)
    }

    /// Returns whether two images of a row differ in a primary key column that isn't new.
    pub(crate) fn changes_key(&self, before: &[Value], after: &[Value]) -> bool {
        self.new.table.primary_key.iter().any(|&column| {
            (self.sources.as_ref()).is_none_or(|sources| sources[column].is_some())
                && compare(&before[column], &after[column]).is_ne()
        })
    }

    /// Returns the value of [`SchemaChange::columns`](sqlrep_changes::SchemaChange::columns).
    pub(crate) fn columns(&self) -> Vec<Column> {
        let describe = |(index, source): (usize, &Option<usize>)| {
            let name = self.new.table.columns[index].clone();
            if let Some(source) = source {
                let from = self.old.table.columns[*source].clone();
                Column::Kept { name, from }
            } else {
                let value = self.new.fields[index].default.clone();
                Column::Added { name, value }
            }
        };
        let sources = self.sources.iter().flatten();
        sources.enumerate().map(describe).collect()
    }

    /// Decodes a record of the earlier version into the later columns.
    pub(crate) fn decode_old(&self, rowid: i64, record: &[u8]) -> Result<Vec<Value>> {
        Ok(self.convert(self.old.decode(rowid, record)?))
    }

    /// Gives a row of the earlier table the columns of the later one.
    pub(crate) fn convert(&self, mut row: Vec<Value>) -> Vec<Value> {
        let Some(sources) = &self.sources else {
            return row;
        };
        let value = |(source, field): (&Option<usize>, &Field)| match source {
            Some(source) => std::mem::replace(&mut row[*source], Value::Null),
            None => field.default.clone(),
        };
        sources.iter().zip(&self.new.fields).map(value).collect()
    }
}

fn preserves_records(old: &Layout, new: &Layout, sources: &Sources) -> bool {
    let is_preserved = |(source, field): (&Option<usize>, &Field)| match source {
        Some(source) => {
            let earlier = &old.fields[*source];
            (earlier.position, earlier.is_real) == (field.position, field.is_real)
                && compare(&earlier.default, &field.default).is_eq()
        }
        None => field.position >= Some(old.width),
    };
    old.encoding == new.encoding && sources.iter().zip(&new.fields).all(is_preserved)
}

pub(crate) fn match_names(old: &Layout, new: &Layout) -> Sources {
    let source = |name: &String| {
        let mut names = old.table.columns.iter();
        names.position(|earlier| earlier.eq_ignore_ascii_case(name))
    };
    new.table.columns.iter().map(source).collect()
}

/// Matches each new name with a vanished name of the same type between the same neighbors.
fn match_renamed(
    old: &Layout,
    new: &Layout,
    sample: Option<&Sample>,
    sources: &mut Sources,
) -> Result<()> {
    let stored = |layout: &Layout, record: Option<&Vec<u8>>| {
        record.map_or(Ok(Vec::new()), |record| {
            decode(record, layout.width, layout.encoding)
        })
    };
    let old_values = stored(old, sample.map(|sample| &sample.before.1))?;
    let new_values = stored(new, sample.map(|sample| &sample.after.1))?;
    let mut is_taken = vec![false; old.fields.len()];
    sources
        .iter()
        .flatten()
        .for_each(|source| is_taken[*source] = true);
    let mut next = 0;
    for (source, field) in sources.iter_mut().zip(&new.fields) {
        if source.is_none() {
            let value = field.position.and_then(|position| new_values.get(position));
            let earlier = |index: usize| old_values.get(old.fields[index].position?);
            *source = (next..old.fields.len())
                .take_while(|index| !is_taken[*index])
                .filter(|index| old.fields[*index].declared_type == field.declared_type)
                // Only `DROP COLUMN` removes a field from a record.
                .filter(|index| value.is_some() || earlier(*index).is_none())
                .min_by_key(|index| earlier(*index) != value);
        }
        if let Some(source) = *source {
            is_taken[source] = true;
            next = source + 1;
        }
    }
    Ok(())
}
