//! The arguments of `sqlrep shell`.

use super::format::Format;
use super::level::Level;
use crate::client::each::Each;
use crate::client::remote::DatabaseAddress;
use clap::Args;
use sqlrep_script::Encoding;

/// Flags of `sqlrep shell`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ShellArguments {
    #[command(flatten)]
    pub(crate) node: DatabaseAddress,

    /// Run these statements and dot commands, then exit. A dot command extends to the end of its
    /// line. The first error exits with code 1. May be repeated. Default: read standard input
    #[arg(short = 'c', long = "command", value_name = "SQL")]
    pub(crate) commands: Vec<String>,

    /// Encoding of standard input, .read and .import, such as windows-1252. Default: UTF-8
    #[arg(long, value_name = "NAME")]
    pub(super) encoding: Option<Encoding>,

    /// Output format, which .mode can change later. Default: table
    #[arg(long, default_value = "table", hide_default_value = true)]
    pub(super) format: Format,

    /// The same as --format json
    #[arg(long, conflicts_with = "format")]
    pub(super) json: bool,

    /// Read consistency level, which .consistency can change later. Default: weak
    #[arg(
        long,
        visible_alias = "consistency",
        default_value = "weak",
        hide_default_value = true
    )]
    pub(super) level: Level,

    #[command(flatten)]
    pub(super) each: Each,
}

impl ShellArguments {
    pub(super) const fn format(&self) -> Format {
        if self.json { Format::Json } else { self.format }
    }
}
