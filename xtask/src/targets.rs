//! The table of targets. `cross` and `dist` read it, and `tidy` compares the install page and the
//! workflow that builds a release with it.

use crate::task::TaskResult;
use crate::tree::Tree;
use std::env::consts::ARCH;
use std::fs;

/// What `cargo xtask cross` does for a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Test {
    Run,
    Emulate,
    TypeCheck,
}

/// What a release has for a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// A Debian package and an archive, whose binary can load SQLite extensions.
    Glibc,
    /// An archive and an image.
    Static,
}

#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) triple: &'static str,
    platform: &'static str,
    pub(crate) release: Option<Release>,
    pub(crate) test: Option<Test>,
    /// The manual's statement of what is tested, or of the obstacle.
    status: &'static str,
}

const TYPE_CHECKED: &str = "**Only compiled:** the Rust code of the binary and the tests \
                            type-checks. It has never been linked or run.";

pub(crate) const TARGETS: &[Target] = &[
    Target {
        triple: "x86_64-unknown-linux-gnu",
        platform: "x86-64 Linux, glibc",
        release: Some(Release::Glibc),
        test: None,
        status: "**Run:** all test suites, on Debian 12.",
    },
    Target {
        triple: "x86_64-unknown-linux-musl",
        platform: "x86-64 Linux, static",
        release: Some(Release::Static),
        test: Some(Test::Run),
        status: "**Run:** the README's demonstration, most quick end-to-end tests, the container \
                 suite, and applications on glibc and on musl.",
    },
    Target {
        triple: "aarch64-unknown-linux-musl",
        platform: "64-bit ARM Linux, static",
        release: Some(Release::Static),
        test: Some(Test::Emulate),
        status: "**Emulated:** one node under qemu, in a cluster with two x86-64 nodes, in both \
                 modes. Emulation doesn't test ARM's weaker memory ordering.",
    },
    Target {
        triple: "aarch64-unknown-linux-gnu",
        platform: "64-bit ARM Linux, glibc",
        release: Some(Release::Glibc),
        test: None,
        status: "**Not run**, except for its `libsqlrep` under qemu.",
    },
    Target {
        triple: "aarch64-apple-darwin",
        platform: "macOS",
        release: None,
        test: Some(Test::TypeCheck),
        status: TYPE_CHECKED,
    },
    Target {
        triple: "x86_64-unknown-freebsd",
        platform: "FreeBSD",
        release: None,
        test: Some(Test::TypeCheck),
        status: TYPE_CHECKED,
    },
    Target {
        triple: "x86_64-pc-windows-msvc",
        platform: "Windows",
        release: None,
        test: None,
        status: "**Unsupported:** sqlrep needs Unix sockets and file descriptors. Use WSL 2.",
    },
    Target {
        triple: "x86_64-unknown-openbsd",
        platform: "OpenBSD",
        release: None,
        test: None,
        status: "**Unsupported:** a write to a file needn't be visible in its memory \
                 mappings, which mounts and mirrors rely on.",
    },
];

impl Target {
    /// Finds `triple` among the targets that a task supports.
    pub(crate) fn find(triple: &str, is_supported: fn(&Self) -> bool) -> TaskResult<&'static Self> {
        let supported = || TARGETS.iter().filter(|target| is_supported(target));
        supported()
            .find(|target| target.triple == triple)
            .ok_or_else(|| {
                let names = Vec::from_iter(supported().map(|target| target.triple)).join(", ");
                format!("invalid target {triple:?} for this task: expected one of {names}")
            })
    }

    /// Finds a target that is part of a release.
    pub(crate) fn released(triple: &str) -> TaskResult<&'static Self> {
        Self::find(triple, |target| target.release.is_some())
    }

    pub(crate) fn processor(&self) -> &'static str {
        self.triple.split('-').next().unwrap_or_default()
    }

    /// Returns whether this machine has the target's processor.
    pub(crate) fn is_native(&self) -> bool {
        self.processor() == ARCH
    }

    pub(crate) fn is_static(&self) -> bool {
        self.release == Some(Release::Static)
    }

    fn manual_row(&self) -> String {
        let Self {
            platform,
            triple,
            status,
            ..
        } = self;
        let files = match self.release {
            Some(Release::Glibc) => "Debian package, archive",
            Some(Release::Static) => "archive, image",
            None => "none",
        };
        format!("| {platform} | `{triple}` | {files} | {status} |\n")
    }

    fn matrix_row(&self) -> String {
        let suffix = if self.processor() == "aarch64" {
            "-arm"
        } else {
            ""
        };
        let triple = self.triple;
        format!("          - {{target: {triple}, runner: ubuntu-24.04{suffix}}}\n")
    }
}

/// Returns files and the passages that they must contain. Each passage includes the lines around
/// its rows, so that a further row is a mismatch too.
fn passages() -> [(&'static str, String); 3] {
    let matrix = |is_built: fn(&&Target) -> bool, next: &str| {
        let rows = String::from_iter(TARGETS.iter().filter(is_built).map(Target::matrix_row));
        (
            ".github/workflows/packages.yml",
            format!("        include:\n{rows}    {next}:\n"),
        )
    };
    let rows = String::from_iter(TARGETS.iter().map(Target::manual_row));
    [
        (
            "docs/install.md",
            format!("| --- | --- | --- | --- |\n{rows}\n"),
        ),
        matrix(|target| target.release.is_some(), "container"),
        matrix(|target| target.is_static(), "steps"),
    ]
}

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let compare = |(path, passage): (&str, String)| match fs::read_to_string(tree.root.join(path)) {
        Ok(text) if text.contains(&passage) => None,
        Ok(_) => Some(format!(
            "{path} differs from {}; expected:\n{passage}",
            file!()
        )),
        Err(error) => Some(format!("failed to read {path}: {error}")),
    };
    passages().into_iter().filter_map(compare).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_that_a_task_lacks_is_rejected_with_the_choices() {
        let arm = Target::released("aarch64-unknown-linux-musl").unwrap();
        assert_eq!(arm.processor(), "aarch64");
        let error = Target::released("aarch64-apple-darwin").unwrap_err();
        assert!(error.contains(arm.triple) && !error.contains("freebsd"));
    }
}
