//! Merges the flags and environment variables of `sqlrep node` with its configuration file.

use super::arguments::NodeArguments;
use super::file;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use std::path::PathBuf;

/// The parsed flags and environment variables of `sqlrep node`.
///
/// They are kept as clap's matches, so that clap can apply them on top of the configuration file.
#[derive(Clone, Debug)]
pub(crate) struct NodeCommand(ArgMatches);

impl NodeCommand {
    /// Reads the configuration file, if there is one, and applies the flags and environment
    /// variables on top of it.
    pub(crate) fn merge(&self) -> Result<NodeArguments, String> {
        let mut arguments = match self.0.get_one::<PathBuf>("config") {
            Some(path) => file::read(path)?,
            None => NodeArguments::default(),
        };
        let updated = arguments.update_from_arg_matches(&self.0);
        updated.map_err(|error| error.to_string())?;
        Ok(arguments)
    }
}

impl FromArgMatches for NodeCommand {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.clone_from(matches);
        Ok(())
    }
}

impl Args for NodeCommand {
    fn augment_args(command: Command) -> Command {
        NodeArguments::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        NodeArguments::augment_args_for_update(command)
    }
}
