//! `cargo xtask tuned`: builds the `dist` profile with profile-guided optimization.
//!
//! ```text
//!   instrumented build ─► benchmarks in both modes ─► optimized build ─► target/tuned/sqlrep
//! ```
//!
//! SQLite and the allocator are instrumented too, so they are compiled with clang. Clang must use
//! the same LLVM version as rustc, or the two cannot share a profile. The resulting binary runs on
//! every processor that a `dist` build runs on. Linux only.

use crate::cargo::cargo;
use crate::features::PRODUCT;
use crate::task::{TaskResult, exit_code, run_command, target_dir, temporary_directory};
use crate::tree::Tree;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

/// The file name pattern for profiles. Benchmarks kill their nodes, so `%c` keeps the counters in a
/// memory-mapped file, which requires [`RELOCATED`].
const COUNTS_FILE: &str = "%p%c.profraw";
const RELOCATED: &str = "-runtime-counter-relocation";

/// Disables value profiling, whose data is written only when a process exits normally.
const NO_VALUES: &str = "-disable-vp";

/// Treats the code that accounts for 99.9% of all counts as hot. With LLVM's default of 99%,
/// per-byte loops displace the code that runs once per log entry.
const HOT: &str = "-profile-summary-cutoff-hot=999000";

pub(crate) fn run(tree: &Tree) -> ExitCode {
    let print = |program: PathBuf| println!("{}", program.display());
    exit_code("tuned", build(&tree.root).map(print))
}

/// Builds the optimized binary and returns its path.
fn build(root: &Path) -> TaskResult<PathBuf> {
    let tools = Tools::find()?;
    let directory = target_dir(root)?.join("tuned");
    let counting = tools.compile(
        root,
        &directory,
        "profile-generate",
        &[RELOCATED, NO_VALUES],
    )?;
    // The profile gets a new path each time, so cargo rebuilds everything that used an older
    // profile.
    let scratch = temporary_directory()?;
    let (counts, merged) = (scratch.path().join("counts"), scratch.path().join("merged"));
    train(&counting, &counts, scratch.path())?;
    let mut merge = Command::new(tools.profdata());
    run_command(
        "merging the profiles",
        merge.args(["merge", "-o"]).args([&merged, &counts]),
    )?;
    let by_counts = format!("profile-use={}", merged.display());
    let built = tools.compile(root, &directory, &by_counts, &[NO_VALUES, HOT])?;
    let program = directory.join("sqlrep");
    std::fs::copy(built, &program).map_err(|error| format!("{}: {error}", program.display()))?;
    Ok(program)
}

/// Runs the training workloads. Code that they never run is optimized for size, so they include
/// TLS, drivers, backups and snapshots.
fn train(program: &Path, counts: &Path, scratch: &Path) -> TaskResult<()> {
    let (rounds, slice) = ("--rounds=2", "--slice-ms=150");
    let parts = "--only=writes,reads,secured,drivers,bulk,backup";
    let workloads = "--work=insert,update,small,bulk,mixed";
    let mut benches = vec![vec!["modes", "--place=http", workloads, rounds, slice]];
    for mode in ["--mode=page", "--mode=statement"] {
        benches.push(vec!["http", mode, parts, rounds, slice]);
        benches.push(vec!["sizes", mode, "--mib=32", "--rounds=1"]);
    }
    for words in benches {
        let what = format!("sqlrep bench {}", words.join(" "));
        eprintln!("profiling: {what}");
        let mut bench = Command::new(program);
        bench.arg("bench").args(words).arg("--dir").arg(scratch);
        bench.env("LLVM_PROFILE_FILE", counts.join(COUNTS_FILE));
        run_command(&what, bench.stdout(Stdio::null()))?;
    }
    Ok(())
}

/// The host target and the LLVM version of rustc.
#[derive(Debug, PartialEq, Eq)]
struct Tools {
    host: String,
    llvm_major: u32,
}

impl Tools {
    fn find() -> TaskResult<Self> {
        let output = Command::new("rustc").arg("-vV").output();
        let output = output.map_err(|error| format!("failed to run rustc -vV: {error}"))?;
        let tools = Self::read(&String::from_utf8_lossy(&output.stdout));
        let tools = tools.ok_or("rustc -vV reported no host or no LLVM version")?;
        tools.check()?;
        Ok(tools)
    }

    fn read(version: &str) -> Option<Self> {
        let field = |name| version.lines().find_map(|line| line.strip_prefix(name));
        Some(Self {
            host: field("host: ")?.to_owned(),
            llvm_major: field("LLVM version: ")?.split('.').next()?.parse().ok()?,
        })
    }

    fn clang(&self) -> String {
        format!("clang-{}", self.llvm_major)
    }

    fn profdata(&self) -> String {
        format!("llvm-profdata-{}", self.llvm_major)
    }

    /// Reports a missing tool before the long build starts.
    fn check(&self) -> TaskResult<()> {
        let major = self.llvm_major;
        let packages = format!("clang-{major} llvm-{major} libclang-rt-{major}-dev");
        [self.clang(), self.profdata()].iter().try_for_each(|tool| {
            run_command(
                tool,
                Command::new(tool).arg("--version").stdout(Stdio::null()),
            )
            .map_err(|problem| format!("{problem}; on Debian: apt-get install {packages}"))
        })
    }

    /// Builds with a profiling option that rustc and clang spell the same way. The explicit target
    /// keeps build scripts and procedural macros from being instrumented.
    fn compile(
        &self,
        root: &Path,
        directory: &Path,
        option: &str,
        llvm: &[&str],
    ) -> TaskResult<PathBuf> {
        let (mut rust, mut c) = (vec![format!("-C{option}")], vec![format!("-f{option}")]);
        rust.extend(llvm.iter().map(|flag| format!("-Cllvm-args={flag}")));
        c.extend(llvm.iter().map(|flag| format!("-mllvm {flag}")));
        let mut build = cargo(root);
        build
            .args(["build", "--locked", "--profile=dist", PRODUCT])
            .args(["--target", &self.host, "--target-dir"])
            .arg(directory)
            .env("CC", self.clang())
            .env("CFLAGS", c.join(" "))
            .env("CARGO_ENCODED_RUSTFLAGS", rust.join("\x1f"));
        run_command("cargo build", &mut build)?;
        Ok(directory.join(&self.host).join("dist/sqlrep"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_names_match_the_llvm_version_of_rustc() {
        let version = "rustc 1.95.0\nhost: x86_64-unknown-linux-gnu\nLLVM version: 22.1.2\n";
        let tools = Tools::read(version).unwrap();
        assert_eq!(tools.host, "x86_64-unknown-linux-gnu");
        assert_eq!(
            [tools.clang(), tools.profdata()],
            ["clang-22", "llvm-profdata-22"]
        );
        assert_eq!(Tools::read("host: x86_64-unknown-linux-gnu\n"), None);
    }

    #[test]
    fn error_for_a_missing_tool_names_its_package() {
        let tools = Tools::read("host: any\nLLVM version: 9999.0\n").unwrap();
        let problem = tools.check().unwrap_err();
        assert!(
            problem.starts_with("failed to run clang-9999: "),
            "{problem}"
        );
        assert!(
            problem.contains("install clang-9999 llvm-9999"),
            "{problem}"
        );
    }
}
