//! Finds this machine's time zone where the C library does, for a new cluster.
//!
//! The result is a POSIX TZ rule, because the nodes may have different time zone databases.
//! A zone's file ends with the rule that is currently in force (RFC 8536, section 3.3).

use crate::LocalTime;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Maximum number of bytes that are read. A zone's file has a few thousand.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The places that define a machine's time zone.
struct Sources {
    /// The value of `TZ`.
    variable: Option<String>,
    /// The file that applies without `TZ`.
    default_file: PathBuf,
    /// The directory of the files that `TZ` can name.
    database: PathBuf,
}

impl LocalTime {
    /// Returns the time zone that the variable `TZ` selects, or else `/etc/localtime`. Without
    /// either, that is UTC.
    ///
    /// # Errors
    ///
    /// Fails if the selected zone is unknown, or its file has no valid rule.
    pub fn of_this_machine() -> Result<Self, String> {
        let database = std::env::var_os("TZDIR").unwrap_or_else(|| "/usr/share/zoneinfo".into());
        let sources = Sources {
            variable: std::env::var_os("TZ").map(|value| value.to_string_lossy().into_owned()),
            default_file: "/etc/localtime".into(),
            database: database.into(),
        };
        sources.find_zone()
    }
}

impl Sources {
    fn find_zone(&self) -> Result<LocalTime, String> {
        let name = self.variable.as_deref();
        let zone = match name.map(|name| name.trim_start_matches(':')) {
            None if self.default_file.exists() => read_zone(&self.default_file)?,
            None | Some("") => LocalTime::default(),
            // An absolute name replaces the directory.
            Some(name) => match self.database.join(name) {
                file if file.is_file() => read_zone(&file)?,
                file => LocalTime::try_from(name.to_owned()).map_err(|_| {
                    let file = file.display();
                    format!("TZ={name} is no POSIX TZ rule, and {file} doesn't exist")
                })?,
            },
        };
        // Earlier releases can join without a flag only if the setting has its default value.
        Ok(match zone.is_always_utc() {
            true => LocalTime::default(),
            false => zone,
        })
    }
}

fn read_zone(path: &Path) -> Result<LocalTime, String> {
    let failed = |cause: String| format!("failed to read {}: {cause}", path.display());
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| failed(error.to_string()))?;
    let lines = bytes.strip_suffix(b"\n");
    let lines = lines.filter(|lines| lines.starts_with(b"TZif"));
    let rule = lines.and_then(|lines| lines.rsplit(|byte| *byte == b'\n').next());
    let rule = rule.ok_or_else(|| failed("it isn't a time zone file with a rule".to_owned()))?;
    LocalTime::try_from(String::from_utf8_lossy(rule).into_owned()).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_takes_precedence_over_the_default_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let london = "GMT0BST,M3.5.0/1,M10.5.0";
        for (name, rule) in [("Tokyo", "JST-9"), ("London", london), ("Zulu", "UTC0")] {
            std::fs::write(path(name), format!("TZif2\0\n\0\n{rule}\n")).unwrap();
        }
        std::fs::write(path("Text"), "JST-9\n").unwrap();
        let find = |variable: Option<&str>, default_file: &str| {
            let sources = Sources {
                variable: variable.map(str::to_owned),
                default_file: path(default_file),
                database: directory.path().to_owned(),
            };
            sources.find_zone().map(String::from)
        };
        let absolute = format!(":{}", path("London").display());
        for (variable, default_file, expected) in [
            (None, "Tokyo", "JST-9"),
            (None, "Zulu", "UTC"),
            (None, "Missing", "UTC"),
            (Some(""), "Tokyo", "UTC"),
            (Some("GMT0"), "Tokyo", "UTC"),
            (Some("IST-5:30"), "Tokyo", "IST-5:30"),
            (Some("London"), "Tokyo", london),
            (Some(absolute.as_str()), "Tokyo", london),
        ] {
            assert_eq!(find(variable, default_file).unwrap(), expected);
        }
        let unknown = find(Some("Asia/Missing"), "Tokyo").unwrap_err();
        assert!(unknown.contains("TZ=Asia/Missing"), "{unknown}");
        assert!(find(None, "Text").unwrap_err().contains("time zone file"));
    }
}
