//! The list of all test suites. `cargo xtask full` runs them, and `cargo xtask select` chooses
//! among them for CI.

pub(crate) mod affected;
pub(crate) mod full;
pub(crate) mod select;

use std::path::Path;
use std::process::Command;

/// A part of `cargo xtask full`.
struct Suite {
    name: &'static str,
    /// A shell command, which runs in the project's root directory.
    command: &'static str,
    /// What the suite needs that not every machine can offer, and a command that tests for it.
    requirement: Option<(&'static str, &'static str)>,
    /// Prefixes of the paths whose changes affect the suite, in groups.
    paths: &'static [Paths],
    /// Estimated cost on a new machine with two cores, after the tests are built. It is declared
    /// instead of measured, so that every machine selects the same suites. CI never runs a suite
    /// that has none.
    minutes: Option<u32>,
}

impl Suite {
    const fn new(name: &'static str, command: &'static str) -> Self {
        Self {
            name,
            command,
            requirement: None,
            paths: &[],
            minutes: None,
        }
    }

    const fn requires(mut self, what: &'static str, test: &'static str) -> Self {
        self.requirement = Some((what, test));
        self
    }

    const fn watches(mut self, paths: &'static [Paths]) -> Self {
        self.paths = paths;
        self
    }

    const fn in_ci(mut self, minutes: u32) -> Self {
        self.minutes = Some(minutes);
        self
    }

    fn prefixes(&self) -> impl Iterator<Item = &'static str> {
        self.paths.iter().copied().flatten().copied()
    }

    fn is_affected_by(&self, path: &str) -> bool {
        self.prefixes().any(|prefix| path.starts_with(prefix))
    }
}

/// Returns a Git command for the repository in `root`.
fn git(root: &Path) -> Command {
    let mut git = Command::new("git");
    // Without --git-dir, an unpacked archive could get the history of an enclosing repository.
    git.current_dir(root)
        .args(["--git-dir=.git", "-c", "core.quotePath=false"]);
    git
}

type Paths = &'static [&'static str];

const EVERYTHING: Paths = &[""];
const MANIFESTS: Paths = &["Cargo.toml", "Cargo.lock"];
const REPLICATION: Paths = &[
    "crates/change-feed/changes/src/",
    "crates/core/src/",
    "crates/platform/disk/src/",
    "crates/assembly/engine/src/",
    "crates/platform/env/src/",
    "crates/change-feed/feed/src/",
    "crates/host/src/duties/",
    "crates/assembly/node/src/",
    "crates/mounts/page-server/src/",
    "crates/backups/uploader/src/",
    "crates/storage/raft-log/src/",
    "crates/storage/state-machine/src/",
    "crates/change-feed/row-diff/src/",
    "crates/statement-sm/src/",
    "crates/storage/store/src/",
    "crates/transport-tcp/src/",
    "crates/wal-sm/src/",
];
const SQL: Paths = &[
    "crates/sqlite/alter/src/",
    "crates/sqlite/lexer/src/",
    "crates/sqlite/script/src/",
    "crates/sqlite/sql/src/",
    "crates/sqlite/vfs/src/",
];
const SIMULATION: &[Paths] = &[
    REPLICATION,
    SQL,
    BACKUP,
    &[
        "crates/tools/page-client/src/",
        "crates/tools/sim/src/",
        "xtask/src/sim",
    ],
];
const BACKUP: Paths = &[
    "crates/backups/backup/src/",
    "crates/backups/ltx/src/",
    "crates/backups/uploader/src/",
];
const LITESTREAM: &[Paths] = &[
    BACKUP,
    &[
        "crates/cli/src/commands/backups/",
        "tests/backups/",
        "xtask/src/backups",
    ],
];
const HTTP: Paths = &[
    "crates/platform/access/src/",
    "crates/protocols/http-api/src/",
];
/// What every client protocol relies on, and the code that installs and runs the clients.
const SERVICE: Paths = &[
    "crates/assembly/engine/src/requests/",
    "crates/assembly/node/src/service/",
    "crates/assembly/engine/src/session/",
    "crates/protocols/service/src/",
    "xtask/src/clients",
];
const MOUNTS: Paths = &[
    "crates/mounts/extension/src/",
    "crates/sqlite/file-format/src/",
    "crates/mounts/page-server/src/",
    "crates/mounts/pages-wire/src/",
    "crates/mounts/mount-files/src/",
    "crates/mounts/user-file/src/",
    "crates/assembly/server/src/mounts.rs",
    "tests/apps/",
    "xtask/src/apps",
];
/// What every end-to-end test runs.
const END_TO_END: Paths = &[
    "crates/cli/src/",
    "crates/mounts/mount-files/src/",
    "crates/assembly/server/src/",
    "tests/tests/",
];
const INSTALLATION: &[Paths] = &[
    MANIFESTS,
    &[
        "crates/cli/build.rs",
        "crates/mounts/extension/build.rs",
        "crates/sqlrep/",
        "xtask/src/install",
    ],
];
const PLATFORMS: &[Paths] = &[
    MANIFESTS,
    &[
        ".cargo/",
        "crates/",
        "tests/platforms/",
        "tests/tests/",
        "xtask/src/cross",
        "xtask/src/targets",
        "xtask/src/toolchain",
    ],
];

/// `.ci/install` and `.github/workflows/ci.yml` use the same names.
const SUITES: &[Suite] = &[
    Suite::new("lint", ".ci/lint").watches(&[EVERYTHING]),
    Suite::new("advisories", "cargo deny check advisories")
        .requires("cargo-deny and its database", "cargo deny fetch db")
        .watches(&[MANIFESTS, &["deny.toml"]]),
    Suite::new(
        "test",
        "SQLREP_TEST_SET=all cargo test --locked --no-fail-fast",
    )
    .watches(&[EVERYTHING]),
    Suite::new("e2e", "cargo xtask e2e").watches(&[
        MANIFESTS,
        &[".cargo/", "crates/", "tests/tests/", "xtask/src/e2e"],
    ]),
    Suite::new(
        "sweeps",
        "SQLREP_TEST_SWEEP=1 cargo test --locked --test node -- ::crash:: ::races:: ::roles::",
    )
    .watches(&[
        REPLICATION,
        &[
            "crates/assembly/node/tests/node/simulated/",
            "crates/sqlite/vfs/src/",
        ],
    ])
    // `cargo test` has only a sample of these, so they run outside the budget.
    .in_ci(0),
    Suite::new(
        "long-cluster",
        "SQLREP_TEST_SET=long cargo test --locked --test cluster -- \
         compatibility:: limits:: members:: operation:: replication::",
    )
    .watches(&[REPLICATION, END_TO_END, HTTP])
    .in_ci(4),
    Suite::new(
        "long-backups",
        "SQLREP_TEST_SET=long cargo test --locked --test cluster -- \
         backups:: changes:: databases:: manual::",
    )
    .watches(&[
        REPLICATION,
        END_TO_END,
        BACKUP,
        &[
            "crates/change-feed/mirror/src/",
            "crates/change-feed/webhook/src/",
        ],
    ])
    .in_ci(3),
    Suite::new(
        "long-clients",
        "SQLREP_TEST_SET=long cargo test --locked --test cluster -- \
         clients:: commands:: extension::",
    )
    .watches(&[
        REPLICATION,
        END_TO_END,
        HTTP,
        SERVICE,
        SQL,
        MOUNTS,
        &[
            "crates/protocols/connection/src/",
            "crates/protocols/hrana/src/",
        ],
    ])
    .in_ci(3),
    Suite::new(
        "long-crates",
        "SQLREP_TEST_SET=long cargo test --locked --test backup --test embedding --test extension \
         --test host --test node --test seeds --test statement --test vfs",
    )
    .watches(&[&["crates/"]])
    .in_ci(5),
    Suite::new("clients", "cargo xtask clients")
        .watches(&[HTTP, SERVICE, SQL, &["tests/clients/"]])
        .in_ci(2),
    Suite::new("console", "cargo xtask console")
        .watches(&[&[
            "crates/protocols/http-api/console/",
            "crates/protocols/http-api/src/monitoring/",
            "biome.json",
            "tests/console/",
            "tests/migrations/",
            "xtask/src/console",
            "xtask/src/docs/copy.js",
        ]])
        .in_ci(3),
    Suite::new("litestream", "cargo xtask backups --local")
        .watches(LITESTREAM)
        .in_ci(2),
    Suite::new(
        "sim-short",
        "cargo xtask sim --shared-build --seeds 12 && cargo xtask differential --seeds 200",
    )
    .watches(SIMULATION)
    .in_ci(2),
    Suite::new("apps", "cargo xtask apps")
        .watches(&[MOUNTS])
        .in_ci(4),
    Suite::new("dqlite", "cargo xtask dqlite")
        .watches(&[
            SERVICE,
            SQL,
            &[
                "crates/protocols/connection/src/",
                "crates/protocols/dqlite/src/",
                "tests/dqlite/",
                "xtask/src/dqlite",
            ],
        ])
        .in_ci(4),
    Suite::new("drivers", "cargo xtask drivers")
        .watches(&[
            HTTP,
            SERVICE,
            SQL,
            &[
                "crates/protocols/connection/src/",
                "crates/protocols/hrana/src/",
                "tests/drivers/",
                "xtask/src/drivers",
            ],
        ])
        .in_ci(4),
    Suite::new("install", "cargo xtask install")
        .watches(INSTALLATION)
        .in_ci(8),
    Suite::new("embedding", "cargo xtask embedding").watches(&[
        MANIFESTS,
        &[
            "crates/host/",
            "crates/sqlrep/",
            "examples/notes/",
            "sqlite-adapter/",
            "tests/libraries/",
            "xtask/src/install",
        ],
    ]),
    Suite::new("backups", "cargo xtask backups").watches(LITESTREAM),
    Suite::new("django", "cargo xtask apps --django-suite").watches(&[MOUNTS]),
    Suite::new(
        "packages",
        "tests/sqlite/oldest && cargo xtask apps --packages",
    )
    .requires(
        "root, FUSE, micromamba and x86-64",
        r#"[ "$(id -u)" = 0 ] && [ -w /dev/fuse ] && [ "$(uname -m)" = x86_64 ] &&
           command -v micromamba"#,
    )
    .watches(&[MOUNTS, &["crates/mounts/fuse/src/"]]),
    Suite::new("migrations", "cargo xtask migrations")
        .requires("root and FUSE", r#"[ "$(id -u)" = 0 ] && [ -w /dev/fuse ]"#)
        .watches(&[
            MOUNTS,
            SERVICE,
            SQL,
            &[
                "crates/protocols/connection/src/",
                "crates/mounts/fuse/src/",
                "crates/protocols/hrana/src/",
                "tests/migrations/",
                "xtask/src/drivers",
                "xtask/src/migrations",
            ],
        ]),
    Suite::new("sqlite", "cargo xtask sqlite")
        .requires(
            "Debian 12, root and FUSE",
            r#"grep -q '^12\.' /etc/debian_version && [ "$(id -u)" = 0 ] && [ -w /dev/fuse ]"#,
        )
        .watches(&[&[
            "crates/mounts/extension/",
            "crates/mounts/fuse/",
            "tests/endurance/nodes.py",
            "tests/sqlite/",
            "xtask/src/sqlite",
        ]]),
    Suite::new("machines", "cargo xtask machines")
        .requires("root and FUSE", r#"[ "$(id -u)" = 0 ] && [ -w /dev/fuse ]"#)
        .watches(&[&[
            "crates/cli/src/commands/init/",
            "crates/cli/src/commands/library/",
            "crates/cli/src/commands/mount/",
            "crates/cli/src/commands/service/",
            "crates/cli/src/services/",
            "crates/cli/src/supervisor/",
            "crates/cli/src/systemd/",
            "crates/mounts/fuse/src/",
            "deploy/debian/",
            "deploy/sqlrep.service",
            "docs/applications/three-machines.md",
            "tests/machines/",
            "xtask/src/machines.rs",
        ]]),
    Suite::new("containers", "tests/containers/with-kind")
        .requires(
            "Docker with Compose, kind, kubectl and helm",
            "docker compose version && kind version && kubectl version --client && helm version",
        )
        .watches(&[&[
            "crates/cli/src/commands/node/",
            "crates/cli/src/supervisor/",
            "crates/core/src/cluster/",
            "deploy/",
            "tests/containers/",
        ]]),
    Suite::new(
        "cross-static",
        "cargo xtask cross x86_64-unknown-linux-musl",
    )
    .watches(PLATFORMS),
    Suite::new("cross-arm", "cargo xtask cross aarch64-unknown-linux-musl").watches(PLATFORMS),
    Suite::new(
        "cross-check",
        "cargo xtask cross aarch64-apple-darwin x86_64-unknown-freebsd",
    )
    .watches(PLATFORMS),
    Suite::new("upgrade", "cargo xtask upgrade").watches(&[
        MANIFESTS,
        &[
            "crates/",
            "tests/released/",
            "tests/tests/",
            "xtask/src/upgrade",
        ],
    ]),
    Suite::new("released-programs", "cargo xtask upgrade --programs").watches(&[
        MANIFESTS,
        &["crates/", "xtask/src/install", "xtask/src/upgrade"],
    ]),
    Suite::new("planted", "cargo xtask planted").watches(&[&[
        "crates/core/",
        "crates/assembly/engine/",
        "crates/change-feed/feed/",
        "crates/assembly/node/",
        "crates/mounts/page-server/",
        "crates/backups/uploader/",
        "crates/storage/raft-log/",
        "crates/storage/store/",
        "crates/sqlite/vfs/",
        "crates/wal-sm/",
        "xtask/planted/",
        "xtask/src/planted",
    ]]),
    Suite::new("valgrind", "cargo xtask valgrind").watches(&[
        SQL,
        &["crates/storage/state-machine/src/", "xtask/src/valgrind"],
    ]),
    Suite::new("sim", "cargo xtask sim --minutes 90").watches(SIMULATION),
    // A simulated node that is dropped leaves connections open, which slows the later seeds of its
    // process.
    Suite::new(
        "differential",
        "for first in $(seq 1 2000 10000); do
           cargo xtask differential --seeds 2000 --first $first || exit; done",
    )
    .watches(&[
        SQL,
        &[
            "crates/tools/sim/src/differential/",
            "crates/statement-sm/src/",
            "crates/wal-sm/src/",
        ],
    ]),
    // Last, because it invalidates the build of the project's own crates.
    Suite::new("install-git", "cargo xtask install --git").watches(INSTALLATION),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watched_paths_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        assert!(SUITES.iter().all(|suite| suite.prefixes().count() > 0));
        for path in SUITES.iter().flat_map(Suite::prefixes) {
            let path = root.join(path);
            assert!(
                path.exists() || path.with_extension("rs").exists(),
                "{path:?}"
            );
        }
    }

    #[test]
    fn each_long_test_has_a_suite_in_the_commit_gate() {
        let mut heading = "";
        let mut patterns = 0;
        for line in include_str!("../../../tests/sets.txt").lines() {
            if let Some(rest) = line.strip_prefix('[') {
                heading = rest.trim_end_matches(']');
            }
            let Some(pattern) = line.strip_prefix("long ") else {
                continue;
            };
            // A suite names a topic of the end-to-end tests, or else a whole test binary.
            let wanted = match heading {
                "sqlrep-cli cluster" => pattern.trim().split_inclusive("::").next().unwrap(),
                _ => heading.split_once(' ').unwrap().1,
            };
            let runs_it = |suite: &Suite| {
                suite.minutes.is_some()
                    && suite.command.starts_with("SQLREP_TEST_SET=long ")
                    && suite.command.split(' ').any(|word| word == wanted)
                    && wanted != "cluster"
            };
            assert!(SUITES.iter().any(runs_it), "{heading}: {pattern}");
            patterns += 1;
        }
        assert!(patterns > 0);
    }

    #[test]
    fn each_cross_test_has_a_suite_outside_the_commit_gate() {
        let targets = crate::targets::TARGETS.iter();
        for target in targets.filter(|target| target.test.is_some()) {
            let suite = SUITES.iter().find(|it| it.command.contains(target.triple));
            assert_eq!(suite.expect(target.triple).minutes, None);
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
