//! A unit as `systemctl show` describes it, with its specifiers expanded and its drop-ins applied.

use super::{control_units, environment_file};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Where systemd looks for a program that has no path.
const SEARCH_PATH: [&str; 6] = [
    "/usr/local/sbin",
    "/usr/local/bin",
    "/usr/sbin",
    "/usr/bin",
    "/sbin",
    "/bin",
];

/// The directives for which systemd creates lasting directories, and the parent of those.
const MANAGED_DIRECTORIES: [(&str, &str); 2] = [
    ("StateDirectory", "/var/lib"),
    ("CacheDirectory", "/var/cache"),
];

#[derive(Debug)]
pub(crate) struct Unit {
    /// The name that was asked for, which may be an alias.
    pub(crate) name: String,
    /// A property with several values, such as `ExecStart`, has several entries.
    properties: Vec<(String, String)>,
}

/// Splits a list in which `systemctl show` has quoted the words with special characters.
fn split_words(text: &str) -> Vec<String> {
    let mut words = vec![Vec::new()];
    let mut is_quoted = false;
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        let word = words.last_mut().expect("the list never becomes empty");
        match byte {
            b'"' => is_quoted = !is_quoted,
            b' ' if !is_quoted => words.push(Vec::new()),
            b'\\' if is_quoted => word.extend(unescape(&mut bytes)),
            _ => word.push(byte),
        }
    }
    words.retain(|word| !word.is_empty());
    let text_of = |word: &Vec<u8>| String::from_utf8_lossy(word).into_owned();
    words.iter().map(text_of).collect()
}

/// Takes what follows a backslash.
fn unescape(rest: &mut impl Iterator<Item = u8>) -> Option<u8> {
    let first = rest.next()?;
    if let b'0'..=b'3' = first {
        let digits = [first, rest.next()?, rest.next()?];
        return u8::from_str_radix(str::from_utf8(&digits).ok()?, 8).ok();
    }
    // These stand for the consecutive characters from the bell on.
    let control = (7..).zip(*b"abtnvfr").find(|(_, letter)| *letter == first);
    Some(control.map_or(first, |(code, _)| code))
}

impl Unit {
    pub(crate) fn new(name: &str, shown: &str) -> Self {
        let pairs = shown.lines().filter_map(|line| line.split_once('='));
        let properties = pairs.map(|(key, value)| (key.to_owned(), value.to_owned()));
        Self {
            name: name.to_owned(),
            properties: properties.collect(),
        }
    }

    /// Describes a unit, which needn't exist.
    pub(crate) fn show(name: &str) -> Result<Self, String> {
        Ok(Self::show_all(&[name.to_owned()])?.remove(0))
    }

    /// Returns one unit for each name.
    pub(crate) fn show_all(names: &[String]) -> Result<Vec<Self>, String> {
        let shown = control_units(&["show"], names)?;
        let blocks = Vec::from_iter(shown.split("\n\n").filter(|it| !it.is_empty()));
        if blocks.len() != names.len() {
            return Err(format!("systemctl doesn't describe {}", names.join(", ")));
        }
        let units = names.iter().zip(blocks);
        Ok(units.map(|(name, block)| Self::new(name, block)).collect())
    }

    fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        let entries = self.properties.iter().filter(move |(name, _)| name == key);
        entries.map(|(_, value)| value.as_str())
    }

    /// Returns the empty text for a property that isn't set.
    pub(crate) fn property(&self, key: &str) -> &str {
        self.values(key).next().unwrap_or_default()
    }

    pub(crate) fn is_on(&self, key: &str) -> bool {
        self.property(key) == "yes"
    }

    /// Returns the elements of a property that is a list.
    pub(crate) fn words(&self, key: &str) -> Vec<String> {
        self.values(key).flat_map(split_words).collect()
    }

    /// Returns the paths of a sandbox's property, without their prefixes and options.
    pub(crate) fn paths(&self, key: &str) -> Vec<PathBuf> {
        let path_of = |word: &String| {
            let path = word.trim_start_matches(['-', '+']);
            PathBuf::from(path.split_once(':').map_or(path, |(path, _)| path))
        };
        self.words(key).iter().map(path_of).collect()
    }

    pub(crate) fn is_socket(&self) -> bool {
        self.name.ends_with(".socket")
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.property("UnitFileState").starts_with("enabled")
    }

    pub(crate) fn is_active(&self) -> bool {
        // From version 257 on, a service is "refreshing" while it gets a further mount.
        ["active", "reloading", "refreshing"].contains(&self.property("ActiveState"))
    }

    /// Returns whether the unit has stopped, and no job is about to start it.
    pub(crate) fn is_down(&self) -> bool {
        ["inactive", "failed"].contains(&self.property("ActiveState"))
            && self.property("Job").is_empty()
    }

    pub(crate) fn user(&self) -> &str {
        match self.property("User") {
            "" => "root",
            name => name,
        }
    }

    /// Returns the program of the first `ExecStart=`, which may be missing.
    pub(crate) fn program(&self) -> Option<PathBuf> {
        let command = self.property("ExecStart").strip_prefix("{ path=")?;
        let (name, _) = command.split_once(" ; argv[]=")?;
        let mut directories = self.words("ExecSearchPath");
        if directories.is_empty() {
            directories.extend(SEARCH_PATH.map(str::to_owned));
        }
        // An absolute name replaces the directory.
        let mut candidates = directories.iter().map(|it| Path::new(it).join(name));
        Some(candidates.find(|it| it.is_file()).unwrap_or(name.into()))
    }

    /// Returns the directories that systemd creates for the service, each with its mode.
    pub(crate) fn managed_directories(&self) -> Vec<(PathBuf, u32)> {
        let mut directories = Vec::new();
        for (key, parent) in MANAGED_DIRECTORIES {
            let mode = u32::from_str_radix(self.property(&format!("{key}Mode")), 8);
            let mode = mode.unwrap_or(0o755);
            let paths = self.paths(key).into_iter();
            directories.extend(paths.map(|name| (Path::new(parent).join(name), mode)));
        }
        directories
    }

    /// Returns the values of `EnvironmentFile=`, with a dash before an optional file.
    pub(crate) fn environment_files(&self) -> Vec<String> {
        let value_of = |shown: &str| match shown.rsplit_once(" (ignore_errors=")? {
            (path, "yes)") => Some(format!("-{path}")),
            (path, _) => Some(path.to_owned()),
        };
        let shown = self.values("EnvironmentFiles");
        shown.filter_map(value_of).collect()
    }

    /// Returns the variables that the unit sets, apart from those in the files below `except`.
    pub(crate) fn environment(&self, except: &Path) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        for word in self.words("Environment") {
            let assignment = word.split_once('=');
            variables.extend(assignment.map(|(name, value)| (name.into(), value.into())));
        }
        for value in self.environment_files() {
            let paths = glob::glob(value.trim_start_matches('-')).into_iter();
            // If a required file can't be read, systemd reports that, and starts nothing.
            let paths = paths.flatten().flatten();
            let files = paths
                .filter(|it| !it.starts_with(except))
                .flat_map(fs::read);
            for bytes in files {
                let assignments = environment_file::assignments(&String::from_utf8_lossy(&bytes));
                variables.extend(assignments.into_iter().flatten());
            }
        }
        variables
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_words_are_split_and_unescaped() {
        let shown = r#"A=1 "B=a \"b\" \$c\\" "C=é\n\033" x\x2dy.mount"#;
        let words = ["A=1", r#"B=a "b" $c\"#, "C=é\n\x1b", r"x\x2dy.mount"];
        assert_eq!(split_words(shown), words);
        assert!(split_words("").is_empty());
    }

    #[test]
    fn a_program_is_found_as_systemd_finds_it() {
        let program = |name: &str| {
            let shown = format!("ExecStart={{ path={name} ; argv[]=a ; b ; ignore_errors=no }}");
            Unit::new("a.service", &shown).program().unwrap()
        };
        assert_eq!(program("/opt/my notes"), Path::new("/opt/my notes"));
        assert!(program("sh").is_absolute());
        assert!(!program("not-installed").is_file());
    }

    #[test]
    fn files_override_the_variables_of_the_unit() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().display();
        fs::write(format!("{root}/a.env"), "export C=3\nB=file").unwrap();
        fs::write(format!("{root}/own"), "A=own").unwrap();
        let shown = format!(
            "Environment=A=1 B=2\nEnvironmentFiles={root}/*.env (ignore_errors=no)\n\
             EnvironmentFiles={root}/missing (ignore_errors=yes)\n\
             EnvironmentFiles={root}/own (ignore_errors=yes)"
        );
        let unit = Unit::new("a.service", &shown);
        let variables = unit.environment(&directory.path().join("own"));
        assert_eq!(format!("{variables:?}"), r#"{"A": "1", "B": "file"}"#);
    }
}
