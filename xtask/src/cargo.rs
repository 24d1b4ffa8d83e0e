//! Runs cargo from a program that cargo itself started.
//!
//! Cargo passes package information to such a program in environment variables. Some build scripts,
//! such as ring's, declare a dependency on those variables. If they were inherited, every nested
//! cargo call would rebuild all users of ring, and the next call from a shell would rebuild them
//! again.

use std::path::Path;
use std::process::Command;

/// Prefixes of the variables that cargo sets. All other variables belong to the user and are kept.
const TOLD: [&str; 2] = ["CARGO_MANIFEST_", "CARGO_PKG_"];

/// Returns a cargo command that runs in `directory`, with the environment that it would have in a
/// shell.
pub(crate) fn cargo(folder: &Path) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(folder);
    for (name, _) in std::env::vars_os() {
        let name_text = name.to_string_lossy();
        if TOLD.iter().any(|told| name_text.starts_with(told)) {
            cargo.env_remove(&name);
        }
    }
    cargo
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn package_variables_are_removed() {
        // Cargo sets these variables for tests too.
        assert!(std::env::var_os("CARGO_MANIFEST_DIR").is_some());
        let cargo = cargo(Path::new("."));
        let removed: Vec<_> = cargo
            .get_envs()
            .filter(|(_, value)| value.is_none())
            .collect();
        for name in ["CARGO_MANIFEST_DIR", "CARGO_PKG_NAME"] {
            assert!(
                removed.iter().any(|(removed, _)| *removed == name),
                "{name}"
            );
        }
    }
}
