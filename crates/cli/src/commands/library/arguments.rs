//! The arguments of `sqlrep run`.

use clap::Args;
use std::env;
use std::ffi::OsString;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct RunArguments {
    /// Run the program on only one of the machines that give this name, and start it on another
    /// when that one fails
    #[arg(long, value_name = "NAME", value_parser = crate::commands::mount::parse_singleton)]
    pub(super) singleton: Option<String>,
    /// A mount or mounted directory that the singleton needs. May be repeated [default: the paths
    /// in `SQLREP_MARKERS`]
    #[arg(long, value_name = "PATH", requires = "singleton")]
    mount: Vec<PathBuf>,
    #[command(flatten)]
    pub(super) options: crate::flags::singleton::SingletonOptions,
    /// Make each path in `SQLREP_MARKERS` a link to the node's mount of the same name in this
    /// directory. The paths may then be on storage that all machines share
    #[arg(long, value_name = "DIR", conflicts_with = "mount")]
    pub(super) marker_dir: Option<PathBuf>,
    /// First create the named databases of the mounts, unless they exist
    #[arg(long)]
    pub(super) create_databases: bool,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    pub(super) command: Vec<OsString>,
}

impl RunArguments {
    pub(super) fn mounts(&self) -> Vec<PathBuf> {
        let mut mounts = self.mount.clone();
        if mounts.is_empty() {
            let listed = env::var_os("SQLREP_MARKERS").unwrap_or_default();
            mounts.extend(env::split_paths(&listed).filter(|it| !it.as_os_str().is_empty()));
        }
        mounts
    }
}
