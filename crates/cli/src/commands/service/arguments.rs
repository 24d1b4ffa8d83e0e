//! The arguments of `sqlrep exec` and `sqlrep companion`.

use crate::services::parse_service;
use clap::{Args, ValueEnum};

#[derive(Debug, Args)]
pub(crate) struct ExecArguments {
    /// The service, as in `sqlrep init --service`
    #[arg(value_parser = parse_service)]
    pub(super) service: String,
    /// Run the command as this user, such as root for a package's scripts. Default: the service's
    #[arg(long, value_name = "USER")]
    pub(super) user: Option<String>,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    pub(super) command: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct CompanionArguments {
    pub(super) step: Step,
    #[arg(value_parser = parse_service)]
    pub(super) service: String,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Step {
    /// Write the service's library and variables, and record that it is wanted
    Want,
    /// Start and stop the service
    Run,
    /// Stop the service after its companion has ended
    Fence,
}
