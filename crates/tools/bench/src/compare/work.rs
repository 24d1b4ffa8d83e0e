//! The requests of a workload. A request depends only on its job number, so both sides get the same
//! scripts with the same parameters.

use super::error::CompareError;
use super::script::Script;
use crate::modes::Workload;
use crate::modes::workload::mixed;
use sqlrep_env::{Entropy, SimulatedEntropy};
use sqlrep_script::ScriptError;
use std::fs::File;
use std::path::Path;
use std::str::FromStr;

/// The argument `FILE[@WEIGHT]`.
#[derive(Clone, Debug)]
pub struct ScriptFile {
    path: String,
    weight: u32,
}

impl AsRef<Path> for ScriptFile {
    fn as_ref(&self) -> &Path {
        Path::new(&self.path)
    }
}

impl FromStr for ScriptFile {
    type Err = CompareError;

    fn from_str(text: &str) -> Result<Self, CompareError> {
        // Any other `@` is part of the path.
        let is_numeric = |c: char| c.is_ascii_digit() || "-.".contains(c);
        let parts = text
            .rsplit_once('@')
            .filter(|(_, end)| end.chars().all(is_numeric));
        let (path, weight) = parts.unwrap_or((text, "1"));
        let invalid = |_| CompareError::Weight(weight.to_owned());
        Ok(Self {
            path: path.to_owned(),
            weight: weight.parse().map_err(invalid)?,
        })
    }
}

/// One or more scripts, each with a positive weight.
#[derive(Clone)]
pub(super) struct Mix(Vec<(Script, u64)>);

impl Mix {
    pub(super) fn single(script: Script) -> Self {
        Self(vec![(script, 1)])
    }

    /// Reads the user's scripts, if there are any.
    pub(super) fn read(files: &[ScriptFile]) -> Result<Option<Self>, CompareError> {
        let mut scripts = Vec::new();
        for ScriptFile { path, weight } in files.iter().filter(|file| file.weight > 0) {
            let input = File::open(path).map_err(|source| CompareError::Read {
                file: path.clone(),
                source: ScriptError::Read { source },
            })?;
            scripts.push((Script::parse(path, input)?, u64::from(*weight)));
        }
        match (files, &scripts[..]) {
            ([], _) => Ok(None),
            (_, []) => Err(CompareError::NoWeight),
            _ => Ok(Some(Self(scripts))),
        }
    }

    pub(super) fn scripts(&self) -> impl Iterator<Item = &Script> {
        self.0.iter().map(|(script, _)| script)
    }

    pub(super) fn title(&self) -> String {
        let name = |(script, weight): &(Script, u64)| match weight {
            1 => script.file.clone(),
            _ => format!("{}@{weight}", script.file),
        };
        Vec::from_iter(self.0.iter().map(name)).join(" + ")
    }

    /// Returns the script of a job, and the source of its parameters.
    fn choose(&self, job: u64) -> (&Script, SimulatedEntropy) {
        let entropy = SimulatedEntropy::new(mixed(job));
        let ticket = entropy.next() % self.0.iter().map(|(_, weight)| weight).sum::<u64>();
        let mut sum = 0;
        let chosen = self.0.iter().find(|(_, weight)| {
            sum += weight;
            ticket < sum
        });
        (
            &chosen.expect("the ticket is below the total weight").0,
            entropy,
        )
    }
}

#[derive(Clone)]
pub(super) enum Work {
    /// A workload of `bench modes`.
    Standard(Workload),
    Scripts(Mix),
}

impl Work {
    /// Appends the HTTP request of a job to `out`.
    pub(super) fn build(&self, job: u64, out: &mut Vec<u8>) -> Result<(), CompareError> {
        match self {
            Self::Standard(workload) => workload.job(job).http(out),
            Self::Scripts(mix) => {
                let (script, entropy) = mix.choose(job);
                script.build(&entropy, out)?;
            }
        }
        Ok(())
    }

    /// Returns the name of a job's script or standard workload, and the script if there is one.
    pub(super) fn source(&self, job: u64) -> (&str, Option<&Script>) {
        match self {
            Self::Standard(workload) => (workload.name(), None),
            Self::Scripts(mix) => {
                let script = mix.choose(job).0;
                (&script.file, Some(script))
            }
        }
    }

    /// Calls [`Script::exempt`] for each script.
    pub(super) fn exempt(&mut self, redirected: &[String]) {
        if let Self::Scripts(mix) = self {
            for (script, _) in &mut mix.0 {
                script.exempt(redirected);
            }
        }
    }

    /// Returns the origin of a job's statement, for an error message.
    pub(super) fn locate(&self, job: u64, statement: usize) -> String {
        match self {
            Self::Standard(workload) => workload.name().to_owned(),
            Self::Scripts(mix) => mix.choose(job).0.locate(statement),
        }
    }

    pub(super) fn is_read_only(&self) -> bool {
        matches!(self, Self::Scripts(mix) if mix.scripts().all(Script::is_read_only))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_after_the_last_at_sign_is_a_weight() {
        for (text, path, weight) in [("a", "a", 1), ("a@2@9", "a@2", 9), ("a@b/c", "a@b/c", 1)] {
            let file: ScriptFile = text.parse().unwrap();
            assert_eq!((&*file.path, file.weight), (path, weight));
        }
        for text in ["a@", "a@-1", "a@0.5", "a@99999999999"] {
            text.parse::<ScriptFile>().unwrap_err();
        }
        let none = Mix::read(&["a@0".parse().unwrap()]);
        assert!(matches!(none, Err(CompareError::NoWeight)));
    }

    #[test]
    fn scripts_are_chosen_in_proportion_to_their_weights() {
        let script = |file| Script::parse(file, &b"SELECT 1"[..]).unwrap();
        let mix = Mix(vec![(script("a"), 9), (script("b"), 1)]);
        let rare = (0..10_000).filter(|job| mix.choose(*job).0.file == "b");
        assert!((900..1100).contains(&rare.count()));
    }
}
