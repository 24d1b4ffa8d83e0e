//! Rejects the mounts whose safeguards an operating system lacks.

use crate::options::Mount;

/// Returns why `mount` isn't safe on `system`, which is a value of [`std::env::consts::OS`].
pub(super) fn check(mount: &Mount, system: &str) -> Result<(), &'static str> {
    if mount.is_directory() && system != "linux" {
        return Err(
            "a mounted directory requires Linux, where the node notices the files that programs \
             put there; mount each database with --mount-database",
        );
    }
    if mount.leases && !["linux", "macos"].contains(&system) {
        return Err(
            "read leases require Linux or macOS, whose clocks advance while the machine is \
             suspended; use --mount-reads=linearizable",
        );
    }
    if mount.has_board() && system == "openbsd" {
        return Err(
            "local reads require that writes to a file appear in its mappings, which OpenBSD \
             doesn't guarantee; use --mount-reads=linearizable",
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_pages_wire::Level;

    #[test]
    fn a_mount_is_accepted_only_where_it_has_its_safeguards() {
        let [plain, mut local, mut leased] = ["a.db"; 3].map(Mount::new);
        (local.reads, leased.leases) = (Level::Local, true);
        let mounts = [plain, local, leased, Mount::of_directory("d".as_ref())];
        for (system, expected) in [
            ("linux", [true, true, true, true]),
            ("macos", [true, true, true, false]),
            ("freebsd", [true, true, false, false]),
            ("openbsd", [true, false, false, false]),
        ] {
            let accepted = mounts.each_ref().map(|it| check(it, system).is_ok());
            assert_eq!(accepted, expected, "{system}");
        }
    }
}
