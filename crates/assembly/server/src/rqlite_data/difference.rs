//! Finds the tables and columns in which the databases of rqlite's nodes differ.
//!
//! A notice has room for a few thousand bytes, so each node sends a *sketch*: one short hash for
//! each part of its database. The sketch only explains a difference that the full digest has found.

use std::collections::BTreeSet;

/// Maximum number of hashes in a sketch. The parts of a larger database share hashes.
const HASHES_MAX: usize = 600;

/// Number of hexadecimal digits of a hash.
const DIGITS: usize = 4;

/// Maximum number of parts that are named.
const NAMED_MAX: usize = 20;

/// Something that is compared separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Schema,
    RowCount {
        table: String,
    },
    Column {
        table: String,
        name: String,
        default: Option<String>,
    },
}

/// The parts of a database with their hashes, in an order that follows from the schema.
#[derive(Debug, Default)]
pub(super) struct Parts(pub(super) Vec<(Part, u64)>);

/// Whether each of rqlite's nodes computes its own value for a column with this default.
fn is_local(default: &str) -> bool {
    let default = default.to_ascii_lowercase();
    let words = ["current_", "'now'", "\"now\"", "random", "()"];
    words.iter().any(|word| default.contains(word))
}

impl Parts {
    /// The schema keeps its own hash, because the other parts can't be matched if it differs.
    fn position(index: usize) -> usize {
        (index.checked_sub(1)).map_or(0, |later| 1 + later % (HASHES_MAX - 1))
    }

    pub(super) fn sketch(&self) -> String {
        let mut sums = vec![0_u64; self.0.len().min(HASHES_MAX)];
        for (index, (_, hash)) in self.0.iter().enumerate() {
            let sum = &mut sums[Self::position(index)];
            *sum = sum.wrapping_add(*hash);
        }
        String::from_iter(sums.iter().map(|sum| format!("{:04x}", sum & 0xffff)))
    }

    /// Describes how the databases with these sketches differ from this one, and what to do.
    pub(super) fn explain<'a>(&self, others: impl Iterator<Item = &'a str> + Clone) -> String {
        let own = self.sketch();
        let differs = |index: &usize| {
            let at = Self::position(*index) * DIGITS;
            let mut others = others.clone().filter(|other| !other.is_empty());
            others.any(|other| other.get(at..at + DIGITS) != own.get(at..at + DIGITS))
        };
        let mut found = Vec::from_iter((0..self.0.len()).filter(differs).map(|at| &self.0[at].0));
        if found.first() == Some(&&Part::Schema) {
            found.truncate(1);
        }
        let (mut lines, mut counted, mut are_local) = (Vec::new(), BTreeSet::new(), true);
        for part in found {
            let local_default = match part {
                Part::Column { default, .. } => default.as_deref().filter(|it| is_local(it)),
                _ => None,
            };
            are_local &= local_default.is_some();
            lines.push(match part {
                Part::Schema => "the schema or user_version".to_owned(),
                Part::RowCount { table } => {
                    counted.insert(table);
                    format!("table {table:?}: the number of rows")
                }
                Part::Column { table, .. } if counted.contains(table) => continue,
                Part::Column { table, name, .. } => {
                    let default = local_default.map(|it| format!(" (DEFAULT {it})"));
                    format!(
                        "table {table:?}: column {name:?}{}",
                        default.unwrap_or_default()
                    )
                }
            });
        }
        let remedy = match are_local && !lines.is_empty() {
            true => {
                "Each of rqlite's nodes computes such a default itself, so running rqlited again \
                 can't make them equal. All other columns are equal, so choose the data of one node."
            }
            false => {
                "If a node was lagging, run rqlited on all nodes until they have caught up, stop it \
                 gracefully and try again. If the difference remains, choose the data of one node."
            }
        };
        let heading = match self.0.len() > HASHES_MAX {
            _ if lines.is_empty() => return format!("\n{remedy}"),
            true => "The difference is in at least one of",
            false => "The difference is in",
        };
        if lines.len() > NAMED_MAX {
            lines[NAMED_MAX] = format!("{} more", lines.len() - NAMED_MAX);
            lines.truncate(NAMED_MAX + 1);
        }
        format!("\n{heading}:\n  {}\n{remedy}", lines.join("\n  "))
    }
}
