//! Runs `tests/apps/packages`, which tests published bindings and applications on a cluster.

use super::Setup;
use crate::task::{TaskResult, run_command, target_dir};
use sqlrep_launcher::clean_command;

/// Runs the named parts, or all parts if none is named.
pub(super) fn test(setup: &Setup, parts: &[&str]) -> TaskResult<()> {
    let mut python = clean_command("python3");
    python.arg(setup.scripts_dir().join("packages/main.py"));
    python.arg(&setup.program);
    python.arg(target_dir(&setup.root)?.join("packages"));
    python.envs([("PYTHONDONTWRITEBYTECODE", "1"), ("PYTHONUNBUFFERED", "1")]);
    // The tests check their results with `assert`.
    python.env_remove("PYTHONOPTIMIZE");
    run_command("tests/apps/packages", python.args(parts))
}
