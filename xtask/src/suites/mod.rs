//! The list of all test suites. `cargo xtask full` runs them, and `cargo xtask select` chooses
//! among them for CI.

pub(crate) mod full;
pub(crate) mod select;

/// A part of `cargo xtask full`.
struct Suite {
    name: &'static str,
    /// A shell command, which runs in the project's root directory.
    command: &'static str,
    /// What the suite needs that not every machine can offer, and a command that tests for it.
    requirement: Option<(&'static str, &'static str)>,
    /// Prefixes of the paths whose changes make CI consider the suite.
    paths: &'static [&'static str],
    /// Estimated cost on a new machine with two cores, after the tests are built. It is declared
    /// instead of measured, so that every machine selects the same suites.
    minutes: u32,
}

impl Suite {
    const fn new(name: &'static str, command: &'static str) -> Self {
        Self {
            name,
            command,
            requirement: None,
            paths: &[],
            minutes: 0,
        }
    }

    const fn requires(mut self, what: &'static str, test: &'static str) -> Self {
        self.requirement = Some((what, test));
        self
    }

    const fn in_ci(mut self, minutes: u32, paths: &'static [&'static str]) -> Self {
        (self.minutes, self.paths) = (minutes, paths);
        self
    }
}

/// `.ci/install` and `.github/workflows/ci.yml` use the same names.
const SUITES: &[Suite] = &[
    Suite::new("lint", ".ci/lint"),
    Suite::new("advisories", "cargo deny check advisories")
        .requires("cargo-deny and its database", "cargo deny fetch db"),
    Suite::new("test", "cargo test --locked --no-fail-fast"),
    Suite::new("e2e", "cargo xtask e2e"),
    Suite::new("clients", "cargo xtask clients").in_ci(
        2,
        &[
            "crates/http-api/src/",
            "crates/access/src/",
            "tests/clients/",
            "xtask/src/clients",
        ],
    ),
    Suite::new("console", "cargo xtask console").in_ci(
        2,
        &[
            "crates/http-api/console/",
            "crates/http-api/src/monitoring/",
            "biome.json",
            "tests/console/",
            "xtask/src/console",
        ],
    ),
    Suite::new("litestream", "cargo xtask replicas --local").in_ci(
        2,
        &[
            "crates/backup/src/",
            "crates/ltx/src/",
            "crates/cli/src/replicas/",
            "tests/replicas/",
            "xtask/src/replicas",
        ],
    ),
    Suite::new(
        "sim-short",
        "cargo xtask sim --shared-build --seeds 12 && cargo xtask differential --seeds 200",
    )
    .in_ci(
        2,
        &[
            "crates/core/src/",
            "crates/node/src/",
            "crates/raft-log/src/",
            "crates/replica/src/",
            "crates/sim/src/",
            "crates/sql/src/",
            "crates/statement-sm/src/",
            "crates/store/src/",
            "crates/vfs/src/",
            "crates/wal-sm/src/",
        ],
    ),
    Suite::new("apps", "cargo xtask apps").in_ci(
        4,
        &[
            "crates/extension/src/",
            "crates/pages-wire/src/",
            "crates/server/src/mount/",
            "tests/apps/",
            "xtask/src/apps",
        ],
    ),
    Suite::new("dqlite", "cargo xtask dqlite").in_ci(
        6,
        &["crates/dqlite/src/", "tests/dqlite/", "xtask/src/dqlite"],
    ),
    Suite::new("drivers", "cargo xtask drivers").in_ci(
        6,
        &[
            "crates/hrana/src/",
            "crates/connection/src/",
            "tests/drivers/",
            "xtask/src/drivers",
        ],
    ),
    Suite::new("install", "cargo xtask install").in_ci(
        6,
        &[
            "Cargo.toml",
            "crates/cli/build.rs",
            "crates/extension/build.rs",
            "xtask/src/install",
        ],
    ),
    Suite::new("replicas", "cargo xtask replicas"),
    Suite::new("django", "cargo xtask apps --django-suite"),
    Suite::new("packages", "cargo xtask apps --packages").requires(
        "root, FUSE, micromamba and x86-64",
        r#"[ "$(id -u)" = 0 ] && [ -w /dev/fuse ] && [ "$(uname -m)" = x86_64 ] &&
           command -v micromamba"#,
    ),
    Suite::new("pods", "cargo xtask pods").requires(
        "root and Rust's musl target",
        r#"[ "$(id -u)" = 0 ] &&
           [ -d "$(rustc --print target-libdir --target x86_64-unknown-linux-musl)" ]"#,
    ),
    Suite::new("upgrade", "cargo xtask upgrade"),
    Suite::new("planted", "cargo xtask planted"),
    Suite::new("valgrind", "cargo xtask valgrind"),
    Suite::new("sim", "cargo xtask sim --seeds 500"),
    Suite::new("differential", "cargo xtask differential --seeds 10000"),
    // Last, because it invalidates the build of the project's own crates.
    Suite::new("install-git", "cargo xtask install --git"),
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn watched_paths_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for path in SUITES.iter().flat_map(|suite| suite.paths) {
            let path = root.join(path);
            assert!(
                path.exists() || path.with_extension("rs").exists(),
                "{path:?}"
            );
        }
    }

    #[test]
    fn the_workflow_schedules_each_suite_once() {
        let workflow = include_str!("../../../.github/workflows/ci.yml");
        let matrix = workflow.split_once(" suites:\n").unwrap().1.lines();
        let jobs = matrix.map_while(|line| line.trim().strip_prefix("- "));
        let mut scheduled: Vec<_> = jobs.flat_map(str::split_whitespace).collect();
        let mut all: Vec<_> = SUITES.iter().map(|suite| suite.name).collect();
        scheduled.sort_unstable();
        all.sort_unstable();
        assert_eq!(scheduled, all);
    }
}
