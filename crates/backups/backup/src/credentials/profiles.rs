//! Reads the shared configuration and credentials files of the AWS SDKs, `~/.aws/config` and
//! `~/.aws/credentials`.

use super::read_trimmed;
use crate::environment::{Variables, expand_home};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The settings of a section. A nested setting has a name such as `s3.endpoint_url`.
pub(super) type Section = BTreeMap<String, String>;

/// The paths of the configuration file and the credentials file.
pub(super) type ProfileFiles = [Option<PathBuf>; 2];

#[derive(Default)]
pub(super) struct Profiles {
    pub(super) files: ProfileFiles,
    /// The sections of both files, by kind and name.
    sections: BTreeMap<(String, String), Section>,
}

impl Profiles {
    pub(super) fn read(variables: Variables<'_>) -> Self {
        let path = |variable, name| {
            let home = variables("HOME").or_else(|| variables("USERPROFILE"));
            let path = variables(variable).or(home.map(|home| format!("{home}/.aws/{name}")));
            path.map(|path| expand_home(&path, variables))
        };
        Self::read_files([
            path("AWS_CONFIG_FILE", "config"),
            path("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
        ])
    }

    /// Reads both files. Like the SDKs, this skips a file that can't be read.
    pub(super) fn read_files(files: ProfileFiles) -> Self {
        let mut profiles = Self::default();
        // The credentials file is read last, because its settings take precedence.
        for (path, is_config) in files.iter().zip([true, false]) {
            match path
                .as_deref()
                .filter(|path| path.exists())
                .map(read_trimmed)
            {
                Some(Ok(text)) => profiles.add(&text, is_config),
                Some(Err(error)) => tracing::warn!(%error, "skipping a file of AWS profiles"),
                None => {}
            }
        }
        Self { files, ..profiles }
    }

    pub(super) fn section(&self, kind: &str, name: &str) -> Option<&Section> {
        self.sections.get(&(kind.to_owned(), name.to_owned()))
    }

    fn add(&mut self, text: &str, is_config: bool) {
        let mut section = None;
        // The name and indentation of a setting without a value, which may have nested settings.
        let mut parent: Option<(String, usize)> = None;
        for line in text.lines() {
            let indentation = line.len() - line.trim_start().len();
            let line = without_comment(line).trim();
            if let Some(header) = line.strip_prefix('[') {
                let header = header.split(']').next().unwrap_or_default().trim();
                let (kind, name) = match header.split_once([' ', '\t']) {
                    Some((kind, name)) if is_config => (kind, name.trim().trim_matches('"')),
                    // In the configuration file, only the default profile may omit its kind.
                    None if is_config && header != "default" => ("", header),
                    _ => ("profile", header),
                };
                section = Some(self.sections.entry((kind.into(), name.into())).or_default());
                parent = None;
            } else if let (Some(section), Some((name, value))) =
                (&mut section, line.split_once('='))
            {
                let (mut name, value) = (name.trim().to_lowercase(), value.trim());
                match &parent {
                    Some((parent, outer)) if indentation > *outer => {
                        name = format!("{parent}.{name}");
                    }
                    _ => parent = value.is_empty().then(|| (name.clone(), indentation)),
                }
                if !value.is_empty() {
                    section.insert(name, without_quotes(value).to_owned());
                }
            }
        }
    }
}

/// Removes a comment, which begins with `#` or `;` at the start of the line or after white space.
fn without_comment(line: &str) -> &str {
    let mut starts = line.match_indices(['#', ';']).map(|(start, _)| start);
    let start = starts.find(|start| *start == 0 || line[..*start].ends_with([' ', '\t']));
    &line[..start.unwrap_or(line.len())]
}

/// Removes quotes that enclose the whole value.
fn without_quotes(value: &str) -> &str {
    let inside = |quote: char| {
        let inside = value.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inside.contains(quote)).then_some(inside)
    };
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}
