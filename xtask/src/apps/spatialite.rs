//! Loads Debian's SpatiaLite into a cluster. Its functions change the schema from within a SELECT.

use super::{Machines, Setup};
use crate::task::{TaskResult, run_command};
use std::process::Command;

pub(super) fn test(setup: &Setup) -> TaskResult<()> {
    let library = format!(
        "/usr/lib/{}-linux-gnu/mod_spatialite.so",
        std::env::consts::ARCH
    );
    let flags = |_| vec![format!("--extensions-path={library}")];
    let machines = Machines::start(setup, "spatialite", &flags)?;
    let mut python = Command::new("python3");
    python.arg(setup.scripts_dir().join("spatialite.py"));
    run_command("spatialite.py", python.args(&machines.nodes.addresses))
}
