//! `cargo xtask dist`: builds the packages of one target and their checksums in `target/packages`.
//!
//! Every target has an archive, and a target with glibc also has a Debian package. Both contain the
//! same tree, which the archive unpacks below `/usr/local` and the Debian package below `/usr`. The
//! task needs the tools of `.ci/install dist`.
//!
//! The tree has the binary, `libsqlrep.so` for glibc, the systemd units, completions, man pages and
//! the manual. A binary that `--program` supplies must be built with `SQLREP_PORTABLE_LIBRARY=1`,
//! which needs the processor's Rust targets for glibc and musl, and `target/zig/bin` on the `PATH`.

mod linkage;

use crate::targets::Target;
use crate::task::{
    TaskResult, exit_code, given_or_built, output_of, run_command, take_option, target_dir,
    temporary_directory,
};
use crate::toolchain::{build_portable, emulator, require_tool};
use crate::tree::Tree;
use linkage::Linkage;
use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The files that are copied from the repository, and their directories in the tree.
const COPIES: [(&str, &str); 9] = [
    ("deploy/sqlrep.service", "lib/systemd/system"),
    ("deploy/sqlrep-replicate.service", "lib/systemd/system"),
    ("deploy/alerts.yaml", "share/doc/sqlrep/deploy"),
    ("deploy/grafana.json", "share/doc/sqlrep/deploy"),
    ("README.md", "share/doc/sqlrep"),
    ("CHANGELOG.md", "share/doc/sqlrep"),
    ("LICENSE-APACHE", "share/doc/sqlrep"),
    ("LICENSE-MIT", "share/doc/sqlrep"),
    ("crates/protocols/http-api/licenses.txt", "share/doc/sqlrep"),
];

/// Packages the binary of `--program`, or else a new production build.
pub(crate) fn run(tree: &Tree, words: &[&str]) -> ExitCode {
    let package = |mut words| {
        let program = take_option(&mut words, "--program")?;
        let host = format!("{ARCH}-unknown-linux-gnu");
        let triple = take_option(&mut words, "--target")?.unwrap_or(&host);
        match words.first() {
            Some(word) => Err(format!("unexpected argument {word:?}; see cargo xtask")),
            None => build(&tree.root, Target::released(triple)?, program),
        }
    };
    exit_code("dist", package(words.to_vec()))
}

fn failed(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Runs a program in `directory`, and returns its output.
fn run_in(directory: &Path, words: &[&str]) -> TaskResult<String> {
    let mut command = Command::new(words[0]);
    output_of(words[0], command.args(&words[1..]).current_dir(directory))
}

fn copy(file: &Path, directory: &Path, mode: &str) -> TaskResult<()> {
    let mut install = Command::new("install");
    install.args(["-D", "-m", mode, "-t"]).arg(directory);
    run_command("install", install.arg(file))
}

/// Fails before a long build if this machine can't package its result.
fn require_tools(target: &Target) -> TaskResult<()> {
    require_tool("readelf", "binutils")?;
    if target.is_static() {
        emulator(target).map(drop)
    } else if target.is_native() {
        require_tool("dpkg-shlibdeps", "dpkg-dev")
    } else {
        Err(format!(
            "only static targets can be cross-compiled; package {} on a machine of that kind",
            target.triple
        ))
    }
}

fn build(root: &Path, target: &Target, program: Option<&str>) -> TaskResult<()> {
    require_tools(target)?;
    let program = given_or_built(program, || build_portable(root, target, "dist"))?;
    match target.is_static() {
        true => Linkage::StaticBinary.check(&program)?,
        false => Linkage::GlibcBinary.check(&program)?,
    }
    let (stage, output) = (temporary_directory()?, target_dir(root)?.join("packages"));
    let stage = stage.path();
    let tree = stage.join("package/usr");
    fill_tree(root, emulator(target)?.as_deref(), &program, &tree)?;
    check_libraries(emulator(target)?.as_deref(), &tree)?;
    let mut names = vec![archive(target, stage)?];
    if !target.is_static() {
        names.push(debian_package(root, stage, &[])?);
    }
    for name in names {
        copy(&stage.join(&name), &output, "644")?;
        println!("{}", output.join(name).display());
    }
    // The directory may also have the packages of other targets.
    run_in(&output, &["sh", "-c", "sha256sum sqlrep* > SHA256SUMS"])?;
    println!("{}", output.join("SHA256SUMS").display());
    Ok(())
}

/// Packages any binary that runs on this machine, without the checks and the compression of a
/// release. Returns the path of the Debian package in `stage`.
pub(crate) fn package_for_tests(root: &Path, program: &Path, stage: &Path) -> TaskResult<PathBuf> {
    fill_tree(root, None, program, &stage.join("package/usr"))?;
    Ok(stage.join(debian_package(root, stage, &["-Znone"])?))
}

/// Runs the binary in `tree`.
fn run_sqlrep(emulator: Option<&str>, tree: &Path, words: &[&str]) -> TaskResult<()> {
    let binary = tree.join("bin/sqlrep").display().to_string();
    let start = Vec::from_iter(emulator.into_iter().chain([&*binary]));
    run_in(tree, &[&start, words].concat()).map(drop)
}

/// The tree has only the library for glibc, but the binary provides both.
fn check_libraries(emulator: Option<&str>, tree: &Path) -> TaskResult<()> {
    Linkage::GlibcLibrary.check(&tree.join("lib/libsqlrep.so"))?;
    let scratch = temporary_directory()?;
    let library = scratch.path().join("libsqlrep.so");
    let words = ["library", "--libc", "musl", &library.to_string_lossy()];
    run_sqlrep(emulator, tree, &words)?;
    Linkage::MuslLibrary.check(&library)
}

fn fill_tree(root: &Path, emulator: Option<&str>, program: &Path, tree: &Path) -> TaskResult<()> {
    let binary = tree.join("bin/sqlrep");
    let mut install = Command::new("install");
    run_command("install", install.arg("-D").arg(program).arg(&binary))?;
    for (file, directory) in COPIES {
        copy(&root.join(file), &tree.join(directory), "644")?;
    }
    let mut manual = Command::new("cp");
    manual.arg("-r").arg(root.join("docs"));
    run_command("cp", manual.arg(tree.join("share/doc/sqlrep")))?;
    run_sqlrep(
        emulator,
        tree,
        &["library", "--libc", "glibc", "lib/libsqlrep.so"],
    )?;
    run_sqlrep(emulator, tree, &["package-files", "share"])?;
    run_in(tree, &["gzip", "-9nr", "share/man"])?;
    // The modes must not depend on the umask.
    run_in(tree, &["chmod", "-R", "u=rwX,go=rX", ".."]).map(drop)
}

fn archive(target: &Target, stage: &Path) -> TaskResult<String> {
    let suffix = if target.is_static() { "-static" } else { "" };
    let name = format!("sqlrep-{VERSION}-linux-{}{suffix}", target.processor());
    let (file, rename) = (format!("{name}.tar.gz"), format!("s,^usr,{name},"));
    let options = [
        "--owner=0",
        "--group=0",
        "--sort=name",
        "--transform",
        &rename,
    ];
    let files = ["-czf", &file, "-C", "package", "usr"];
    run_in(stage, &[&["tar"], &options[..], &files].concat())?;
    Ok(file)
}

/// Returns the packages of the shared libraries that the binary and the library need.
fn dependencies(stage: &Path) -> TaskResult<String> {
    // The tool expects the directory of a source package.
    let source = stage.join("debian");
    let created = fs::create_dir(&source).and_then(|()| fs::write(source.join("control"), ""));
    created.map_err(failed(&source))?;
    let files = ["package/usr/bin/sqlrep", "package/usr/lib/libsqlrep.so"];
    // A compiler that Debian hasn't packaged puts its own libgcc first in the loader's search.
    let triplet = run_in(stage, &["dpkg-architecture", "-qDEB_HOST_MULTIARCH"])?;
    let debians = format!("-l/lib/{}", triplet.trim());
    let output = run_in(
        stage,
        &["dpkg-shlibdeps", "-O", &debians, files[0], files[1]],
    )?;
    let found = output.trim().strip_prefix("shlibs:Depends=");
    (found.map(str::to_owned)).ok_or(format!("dpkg-shlibdeps found no dependencies: {output}"))
}

fn debian_package(root: &Path, stage: &Path, flags: &[&str]) -> TaskResult<String> {
    let architecture = run_in(stage, &["dpkg", "--print-architecture"])?;
    let size = run_in(stage, &["du", "-sk", "package"])?;
    let (architecture, size) = (architecture.trim(), size.split('\t').next().unwrap_or("0"));
    let control = format!(
        "Package: sqlrep\n\
         Version: {VERSION}\n\
         Architecture: {architecture}\n\
         Maintainer: The sqlrep developers\n\
         Installed-Size: {size}\n\
         Depends: {}, ca-certificates, passwd\n\
         Recommends: fuse3\n\
         Section: database\n\
         Priority: optional\n\
         Description: SQLite that survives losing machines\n \
         Replicates a SQLite database to three or five machines with Raft. Applications\n \
         use it over HTTP, or open it as a file.\n",
        dependencies(stage)?
    );
    let metadata = stage.join("package/DEBIAN");
    for script in ["postinst", "prerm"] {
        copy(&root.join("deploy/debian").join(script), &metadata, "755")?;
    }
    fs::write(metadata.join("control"), control).map_err(failed(&metadata))?;
    let file = format!("sqlrep_{VERSION}_{architecture}.deb");
    let build = ["--root-owner-group", "--build", "package", &file];
    run_in(stage, &[&["dpkg-deb"], flags, &build].concat())?;
    Ok(file)
}
