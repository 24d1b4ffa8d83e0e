//! `cargo xtask dist`: builds an archive, a Debian package and checksums in `target/packages`.
//!
//! Both packages contain the same tree, which the archive unpacks below `/usr/local` and the Debian
//! package below `/usr`. The task needs `tar`, `gzip`, `dpkg-deb` and `dpkg-shlibdeps`.

use crate::cargo::cargo;
use crate::features::PRODUCT;
use crate::task::{TaskResult, exit_code, output_of, run_command, target_dir, temporary_directory};
use crate::tree::Tree;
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
    ("crates/http-api/licenses.txt", "share/doc/sqlrep"),
];

/// Packages `program`, or else a new production build.
pub(crate) fn run(tree: &Tree, program: Option<&str>) -> ExitCode {
    exit_code("dist", build(&tree.root, program))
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

fn build(root: &Path, program: Option<&str>) -> TaskResult<()> {
    let target = target_dir(root)?;
    let program = match program {
        Some(program) => PathBuf::from(program),
        None => {
            let arguments = ["build", "--locked", "--profile=dist", PRODUCT];
            run_command("cargo build", cargo(root).args(arguments))?;
            target.join("dist/sqlrep")
        }
    };
    let (stage, output) = (temporary_directory()?, target.join("packages"));
    let stage = stage.path();
    fill_tree(root, &program, &stage.join("package/usr"))?;
    let names = [archive(stage)?, debian_package(root, stage)?];
    let sums = run_in(stage, &["sha256sum", &names[0], &names[1]])?;
    fs::write(stage.join("SHA256SUMS"), sums).map_err(failed(stage))?;
    for name in [&names[0], &names[1], "SHA256SUMS"] {
        copy(&stage.join(name), &output, "644")?;
        println!("{}", output.join(name).display());
    }
    Ok(())
}

fn fill_tree(root: &Path, program: &Path, tree: &Path) -> TaskResult<()> {
    let binary = tree.join("bin/sqlrep");
    let mut install = Command::new("install");
    run_command("install", install.arg("-D").arg(program).arg(&binary))?;
    for (file, directory) in COPIES {
        copy(&root.join(file), &tree.join(directory), "644")?;
    }
    let mut manual = Command::new("cp");
    manual.arg("-r").arg(root.join("docs"));
    run_command("cp", manual.arg(tree.join("share/doc/sqlrep")))?;
    let binary = binary.to_string_lossy();
    run_in(tree, &[&binary, "library", "lib/"])?;
    run_in(tree, &[&binary, "package-files", "share"])?;
    run_in(tree, &["gzip", "-9nr", "share/man"])?;
    // The modes must not depend on the umask.
    run_in(tree, &["chmod", "-R", "u=rwX,go=rX", ".."]).map(drop)
}

fn archive(stage: &Path) -> TaskResult<String> {
    let name = format!("sqlrep-{VERSION}-linux-{}", std::env::consts::ARCH);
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
    let output = run_in(stage, &["dpkg-shlibdeps", "-O", files[0], files[1]])?;
    let found = output.trim().strip_prefix("shlibs:Depends=");
    (found.map(str::to_owned)).ok_or(format!("dpkg-shlibdeps found no dependencies: {output}"))
}

fn debian_package(root: &Path, stage: &Path) -> TaskResult<String> {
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
    run_in(
        stage,
        &[
            "dpkg-deb",
            "--root-owner-group",
            "--build",
            "package",
            &file,
        ],
    )?;
    Ok(file)
}
