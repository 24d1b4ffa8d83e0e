//! The settings for uploads, compaction and retention. They can be given for the whole file, for a
//! database or for its replica, and the most specific one applies.

use super::section::Section;
use crate::destination::yaml::Node;
use crate::error::{BackupError, settings};
use crate::levels::Levels;
use std::time::Duration;

/// Maximum number of compaction levels between level 0 and the snapshots.
const LEVELS_MAX: usize = 8;

/// A duration that Litestream 0.3 and 0.5 configure with different keys.
#[derive(Clone, Default)]
struct Renamed {
    current: Option<Duration>,
    /// The value of the key of version 0.3, and that key's full name.
    former: Option<(Duration, String)>,
}

impl Renamed {
    fn update(&mut self, current: Option<Duration>, former: Option<Duration>, name: String) {
        self.current = current.or(self.current);
        if let Some(former) = former {
            self.former = Some((former, name));
        }
    }

    /// Returns the value to use. The key `current_name` takes precedence, because Litestream 0.5
    /// reads only that key, and a forgotten older key must not shorten the retention.
    fn resolve(&self, current_name: &str, warnings: &mut Vec<String>) -> Option<Duration> {
        let Some((former, name)) = &self.former else {
            return self.current;
        };
        let effect = match self.current {
            Some(_) => "is overridden by",
            None => "is applied as",
        };
        warnings.push(format!(
            "{name} is a setting of Litestream 0.3, and {effect} {current_name}"
        ));
        self.current.or(Some(*former))
    }
}

/// The settings that have been read so far.
#[derive(Clone, Default)]
pub(super) struct Schedule {
    pub(super) sync_interval: Option<Duration>,
    levels: Levels,
    snapshot: Renamed,
    keep: Renamed,
    expiry: Renamed,
    validation_interval: Option<Duration>,
}

impl Schedule {
    /// Overrides the settings that `section` contains.
    pub(super) fn read(&mut self, section: &mut Section) -> Result<(), BackupError> {
        self.sync_interval = section.duration("sync-interval")?.or(self.sync_interval);
        if let Some(levels) = section.list("levels")? {
            self.levels.merge = read_levels(&section.name("levels"), levels)?;
        }
        if let Some(keep) = section.duration("l0-retention")? {
            self.levels.keep_changes = forever_if_zero(keep);
        }
        let mut snapshot = section.section("snapshot")?;
        self.snapshot.update(
            snapshot.interval("interval")?,
            section.interval("snapshot-interval")?,
            section.name("snapshot-interval"),
        );
        let former_keep = match section.peek("retention") {
            Some(Node::Text(_)) => section.duration("retention")?,
            _ => None,
        };
        let keep = snapshot.duration("retention")?;
        self.keep
            .update(keep, former_keep, section.name("retention"));
        snapshot.end()?;
        let mut retention = section.section("retention")?;
        self.levels.delete = retention.flag("enabled")?.unwrap_or(self.levels.delete);
        retention.end()?;
        self.expiry.update(
            section.interval("l0-retention-check-interval")?,
            section.interval("retention-check-interval")?,
            section.name("retention-check-interval"),
        );
        let mut validation = section.section("validation")?;
        let interval = validation.duration("interval")?;
        let interval = section.duration("validation-interval")?.or(interval);
        self.validation_interval = interval.or(self.validation_interval);
        validation.end()
    }

    pub(super) fn levels(&self, warnings: &mut Vec<String>) -> Levels {
        let snapshot = self.snapshot.resolve("snapshot.interval", warnings);
        let keep = self.keep.resolve("snapshot.retention", warnings);
        Levels {
            snapshot: snapshot.unwrap_or(self.levels.snapshot),
            keep: keep.map_or(self.levels.keep, forever_if_zero),
            ..self.levels.clone()
        }
    }

    pub(super) fn expiry_interval(&self, warnings: &mut Vec<String>) -> Option<Duration> {
        self.expiry.resolve("l0-retention-check-interval", warnings)
    }

    /// Returns the interval between validations. Zero disables them.
    pub(super) fn validation_interval(&self) -> Option<Duration> {
        self.validation_interval.filter(|every| !every.is_zero())
    }
}

fn read_levels(name: &str, levels: Vec<Node>) -> Result<Vec<Duration>, BackupError> {
    if levels.len() > LEVELS_MAX {
        let what = format!("{name}: at most {LEVELS_MAX} levels are supported");
        return Err(settings(what));
    }
    let read = |level| {
        let mut level = Section::new(name, Some(level))?;
        let interval = level.interval("interval")?;
        level.end()?;
        interval.ok_or_else(|| settings(format!("{name}: each level needs an interval")))
    };
    levels.into_iter().map(read).collect()
}

/// Maps a retention of zero, which disables deletion, to an unlimited duration.
fn forever_if_zero(keep: Duration) -> Duration {
    if keep.is_zero() { Duration::MAX } else { keep }
}
