//! Finds the migrations in a directory, and their order.
//!
//! Anything that might be a migration but doesn't fit the layout is an error, because both running
//! and skipping it could be wrong.

use super::down::UNDOING;
use serde::Deserialize;
use sqlrep_access::decode_text;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const JOURNAL: &str = "meta/_journal.json";

/// The script of a migration that has its own directory.
const NESTED: &str = "migration.sql";

/// The endings of down files, of notes, and of what editors and other tools leave behind.
const SKIPPED: [&str; 9] = [
    ".down.sql",
    ".md",
    "~",
    ".bak",
    ".orig",
    ".rej",
    ".swp",
    ".tmp",
    ":zone.identifier",
];

/// The digits of a date, which is the shortest timestamp.
const DATE_DIGITS: usize = 8;

#[derive(PartialEq)]
enum Layout {
    Plain,
    UpAndDown,
    Nested,
}

pub(super) struct Entry {
    pub(super) name: String,
    pub(super) script: PathBuf,
    layout: Layout,
    /// Whether a journal says that this is a migration.
    is_listed: bool,
}

impl Entry {
    /// Rejects a name such as `2_users.undo.sql` or `2_users_down.sql`. An earlier word, as in
    /// `3_revert_prices.sql`, describes a migration.
    pub(super) fn reject_undo_file(&self) -> Result<(), String> {
        let lower = self.name.to_ascii_lowercase();
        let stem = lower.strip_suffix(".sql").unwrap_or_default();
        let mut words = stem.rsplit(|it: char| !it.is_alphabetic());
        match words.find(|word| !word.is_empty()) {
            Some(last) if UNDOING.contains(&last) && !self.is_listed => Err(format!(
                "this file may undo a migration; if it does, end its name in .down.sql, and if it \
                 should run, end its name in another word than {last:?}"
            )),
            _ => Ok(()),
        }
    }
}

#[derive(Deserialize)]
struct Journal {
    entries: Vec<JournalEntry>,
}

#[derive(Deserialize)]
struct JournalEntry {
    tag: String,
}

/// Returns the number at the start of a name, and the letter that may follow it, as in `13a_`.
pub(super) fn position(name: &str) -> Option<(u128, Option<u8>)> {
    let rest = name.trim_start_matches(|it: char| it.is_ascii_digit());
    let letter = match rest.as_bytes() {
        [letter @ b'a'..=b'z', b'_', ..] => Some(*letter),
        _ => None,
    };
    Some((name[..name.len() - rest.len()].parse().ok()?, letter))
}

/// Returns the migrations in the order in which they run.
pub(super) fn list(directory: &Path) -> Result<Vec<Entry>, String> {
    let mut entries = Vec::new();
    for name in names(directory)? {
        entries.extend(classify(directory, name)?);
    }
    let Some(first) = entries.first() else {
        return Err("found no migrations, such as 0001_name.sql".to_owned());
    };
    if let Some(other) = entries.iter().find(|it| it.layout != first.layout) {
        return Err(format!(
            "{} and {} belong to different layouts; name all migrations in the same way",
            first.name, other.name
        ));
    }
    if let Some(script) = skipped_script(directory)? {
        return Err(format!(
            "{} wouldn't run; if it is a migration, move it next to the others, and otherwise \
             move its directory elsewhere",
            script.display()
        ));
    }
    match super::text::read_file(&directory.join(JOURNAL)) {
        Ok(journal) => order_by_journal(entries, &journal),
        Err(error) if error.kind() == ErrorKind::NotFound => order_by_number(entries),
        Err(error) => Err(format!("failed to read {JOURNAL}: {error}")),
    }
}

/// Rejects timestamps of different lengths whose order by number isn't their order by name, since
/// tools use either. The order among the first `settled` names doesn't matter.
pub(super) fn check_timestamps(names: &[String], settled: usize) -> Result<(), String> {
    let digits = |name: &str| name.bytes().take_while(u8::is_ascii_digit).count();
    let mut greatest: Option<&String> = None;
    for (at, name) in names.iter().enumerate() {
        if digits(name) < DATE_DIGITS {
            continue;
        }
        if let Some(earlier) = greatest
            && at >= settled
            && earlier > name
            && digits(earlier) != digits(name)
        {
            return Err(format!(
                "{earlier} comes before {name} by number, but after it by name; give their \
                 timestamps the same length"
            ));
        }
        greatest = greatest.max(Some(name));
    }
    Ok(())
}

fn is_script(name: &str) -> bool {
    name.to_ascii_lowercase().ends_with(".sql")
}

/// Returns a script in a subdirectory that isn't a migration.
fn skipped_script(directory: &Path) -> Result<Option<PathBuf>, String> {
    let mut others = Vec::new();
    for name in names(directory)? {
        let path = directory.join(name);
        if path.join(NESTED).exists() {
            others.extend(names(&path)?.iter().map(|name| path.join(name)));
        } else {
            others.push(path);
        }
    }
    let found = others.iter().find_map(|it| first_script(it).transpose());
    found.transpose()
}

/// Searches a directory. Links in it aren't followed, because they can form a cycle.
fn first_script(directory: &Path) -> Result<Option<PathBuf>, String> {
    if !directory.is_dir() {
        return Ok(None);
    }
    for name in names(directory)? {
        let path = directory.join(&name);
        if is_script(&name) {
            return Ok(Some(path));
        }
        if !path.is_symlink()
            && let Some(script) = first_script(&path)?
        {
            return Ok(Some(script));
        }
    }
    Ok(None)
}

/// Returns the names in a directory, except those that are never migrations.
fn names(directory: &Path) -> Result<BTreeSet<String>, String> {
    let failed = |error: std::io::Error| format!("failed to list {}: {error}", directory.display());
    let mut names = BTreeSet::new();
    for entry in directory.read_dir().map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let lower = name.to_string_lossy().to_ascii_lowercase();
        if !lower.starts_with(['.', '#']) && !SKIPPED.iter().any(|end| lower.ends_with(end)) {
            let name = name.into_string();
            names.insert(name.map_err(|name| format!("the name {name:?} isn't valid UTF-8"))?);
        }
    }
    Ok(names)
}

fn classify(directory: &Path, name: String) -> Result<Option<Entry>, String> {
    let (path, lower) = (directory.join(&name), name.to_ascii_lowercase());
    let (layout, script) = if path.join(NESTED).exists() {
        let is_other = |it: &String| is_script(it) && it != NESTED && it != "down.sql";
        if let Some(other) = names(&path)?.into_iter().find(is_other) {
            return Err(format!(
                "{name}/{other} wouldn't run; merge it into {NESTED}"
            ));
        }
        (Layout::Nested, path.join(NESTED))
    } else if lower.ends_with(".up.sql") {
        (Layout::UpAndDown, path)
    } else if is_script(&name) {
        (Layout::Plain, path)
    } else if position(&name).is_some() {
        return Err(format!(
            "{name} has a number, but is neither a .sql file nor a directory with a {NESTED}"
        ));
    } else {
        return Ok(None);
    };
    Ok(Some(Entry {
        name,
        script,
        layout,
        is_listed: false,
    }))
}

fn order_by_number(mut entries: Vec<Entry>) -> Result<Vec<Entry>, String> {
    if let Some(Entry { name, .. }) = entries.iter().find(|it| position(&it.name).is_none()) {
        return Err(format!(
            "{name} doesn't begin with a number; number it, or move it elsewhere"
        ));
    }
    entries.sort_by_key(|it| position(&it.name));
    let mut pairs = entries
        .windows(2)
        .map(|pair| (&pair[0].name, &pair[1].name));
    match pairs.find(|(a, b)| position(a) == position(b)) {
        Some((a, b)) => Err(format!(
            "{a} and {b} have the same number; if both are migrations, renumber the later one, or \
             add a letter as in 0013a_name.sql. The name of a down file must end in .down.sql"
        )),
        None => Ok(entries),
    }
}

fn order_by_journal(entries: Vec<Entry>, file: &[u8]) -> Result<Vec<Entry>, String> {
    let text = decode_text(file).map_err(|_| format!("{JOURNAL} isn't valid UTF-8 or UTF-16"))?;
    let journal: Journal =
        serde_json::from_str(&text).map_err(|error| format!("invalid {JOURNAL}: {error}"))?;
    let mut entries = BTreeMap::from_iter(entries.into_iter().map(|it| (it.name.clone(), it)));
    let mut ordered = Vec::new();
    for JournalEntry { tag } in journal.entries {
        let name = format!("{tag}.sql");
        let Some(entry) = entries.remove(&name) else {
            return Err(format!("{name} is missing, or {JOURNAL} lists it twice"));
        };
        ordered.push(Entry {
            is_listed: true,
            ..entry
        });
    }
    match entries.keys().next() {
        Some(name) => Err(format!(
            "{JOURNAL} doesn't list {name}; add it there, or move it elsewhere"
        )),
        None => Ok(ordered),
    }
}
