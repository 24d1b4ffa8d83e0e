//! The systems under comparison, and how each is built, started and put under load.

use super::helper::{HelperProcess, Slice};
use crate::cargo::cargo;
use crate::clients::nodes::{Nodes, free_addresses};
use crate::task::{TaskResult, run_command, target_dir};
use crate::tree::Tree;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;

const NODES: usize = 3;

/// The Debian packages of dqlite and its Go library.
const PACKAGES: [&str; 2] = ["libdqlite-dev", "golang-github-canonical-go-dqlite-dev"];
const GO_PATH: &str = "/usr/share/gocode";

const HIQLITE: &str = "xtask/peers/hiqlite/Cargo.toml";

pub(super) struct Programs {
    sqlrep: PathBuf,
    /// The Go helper: dqlite's nodes, and the clients of all networked systems.
    go: PathBuf,
    /// The Rust helper: hiqlite, plain SQLite and the raw disk probe.
    rust: PathBuf,
    /// The versions of dqlite and hiqlite.
    versions: [String; 2],
}

/// One system under comparison, which is one column of the table.
pub(super) struct Subject {
    pub(super) name: String,
    /// The load generators. If there are several, the one on the leader is used.
    loads: Vec<HelperProcess>,
    nodes: Running,
}

/// The nodes that serve a subject's load.
enum Running {
    Sqlrep(Rc<Nodes>),
    Dqlite(Vec<HelperProcess>),
    /// The clients run inside the node processes.
    Hiqlite,
    /// There is no cluster.
    Alone,
}

impl Programs {
    /// Builds the helpers.
    pub(super) fn build(tree: &Tree, sqlrep: &Path, directory: &Path) -> TaskResult<Self> {
        let target = target_dir(&tree.root)?;
        let own = target.join("peers");
        let mut build = cargo(&tree.root);
        build.args(["build", "--quiet", "--release", "--locked"]);
        build.args(["--example=peers", "--manifest-path", HIQLITE]);
        run_command(
            "cargo build of hiqlite",
            build.arg("--target-dir").arg(&own),
        )?;
        install_dqlite()?;
        Ok(Self {
            sqlrep: sqlrep.to_owned(),
            go: build_go(
                &tree.root,
                directory,
                &["dqlite/main.go", "dqlite/dqlite.go"],
            )?,
            rust: own.join("release/examples/peers"),
            versions: [installed(PACKAGES[0])?, hiqlite(tree)?],
        })
    }

    /// Starts the raw disk probe.
    pub(super) fn raw(&self, directory: &Path) -> TaskResult<HelperProcess> {
        let mut raw = Command::new(&self.rust);
        HelperProcess::start("the raw disk probe", raw.arg("raw").arg(directory))?.ready()
    }

    /// Starts all systems and fills their tables.
    pub(super) fn start(&self, directory: &Path) -> TaskResult<Vec<Subject>> {
        let mut subjects = Vec::new();
        for mode in ["page", "statement"] {
            subjects.extend(self.sqlrep(mode, directory)?);
        }
        // Group the sqlrep columns by protocol instead of by mode.
        subjects.swap(1, 2);
        subjects.push(self.dqlite(directory)?);
        subjects.push(self.hiqlite(directory)?);
        subjects.push(self.sqlite(directory)?);
        Ok(subjects)
    }

    /// Starts one cluster that receives load both over HTTP and over dqlite's protocol.
    fn sqlrep(&self, mode: &str, directory: &Path) -> TaskResult<[Subject; 2]> {
        let addresses = free_addresses(NODES)?;
        let flags = |at: usize| vec![format!("--dqlite-addr={}", addresses[at])];
        let nodes = Rc::new(Nodes::start_with(&self.sqlrep, mode, directory, &flags)?);
        let subject = |name: String, protocol, addresses: &[String]| {
            Ok::<_, String>(Subject {
                loads: vec![self.clients(&name, protocol, addresses)?],
                name,
                nodes: Running::Sqlrep(nodes.clone()),
            })
        };
        let mut http = subject(format!("sqlrep, {mode} mode"), "http", &nodes.addresses)?;
        http.loads[0].request("prepare 1 0")?;
        let name = format!("sqlrep, {mode} mode, dqlite's protocol");
        Ok([http, subject(name, "dqlite", &addresses)?])
    }

    fn clients(
        &self,
        name: &str,
        protocol: &str,
        addresses: &[String],
    ) -> TaskResult<HelperProcess> {
        let mut clients = Command::new(&self.go);
        HelperProcess::start(name, clients.arg(protocol).args(addresses))?.ready()
    }

    fn dqlite(&self, directory: &Path) -> TaskResult<Subject> {
        let name = format!("dqlite {}", self.versions[0]);
        let addresses = free_addresses(NODES)?;
        let mut nodes = Vec::new();
        for (at, address) in addresses.iter().enumerate() {
            let own = create_subdirectory(directory, &format!("dqlite-{at}"))?;
            let mut node = Command::new(&self.go);
            node.arg("node").arg(own).arg(address);
            // The first node bootstraps the cluster, and the others join it.
            node.args(&addresses[..at.min(1)]);
            nodes.push(HelperProcess::start(&name, &mut node)?.ready()?);
        }
        let mut clients = self.clients(&name, "dqlite-in-turn", &addresses)?;
        clients.request("prepare 1 0")?;
        Ok(Subject {
            name,
            loads: vec![clients],
            nodes: Running::Dqlite(nodes),
        })
    }

    fn hiqlite(&self, directory: &Path) -> TaskResult<Subject> {
        let name = format!("hiqlite {}", self.versions[1]);
        let addresses = free_addresses(2 * NODES)?;
        let mut starting = Vec::new();
        for id in 1..=NODES {
            let own = create_subdirectory(directory, &format!("hiqlite-{id}"))?;
            let mut node = Command::new(&self.rust);
            node.arg("hiqlite").arg(own).arg(id.to_string());
            starting.push(HelperProcess::start(&name, node.args(&addresses))?);
        }
        let ready = starting.into_iter().map(HelperProcess::ready);
        let mut subject = Subject {
            name,
            loads: ready.collect::<TaskResult<_>>()?,
            nodes: Running::Hiqlite,
        };
        subject.slice("prepare 1 0")?;
        Ok(subject)
    }

    fn sqlite(&self, directory: &Path) -> TaskResult<Subject> {
        let name = "plain SQLite, 1 client".to_owned();
        let mut sqlite = Command::new(&self.rust);
        let mut sqlite =
            HelperProcess::start(&name, sqlite.arg("sqlite").arg(directory))?.ready()?;
        sqlite.request("prepare 1 0")?;
        Ok(Subject {
            name,
            loads: vec![sqlite],
            nodes: Running::Alone,
        })
    }
}

impl Subject {
    /// Returns whether the system supports only one client.
    pub(super) fn is_alone(&self) -> bool {
        matches!(self.nodes, Running::Alone)
    }

    pub(super) fn slice(&mut self, words: &str) -> TaskResult<Slice> {
        if let [only] = &mut self.loads[..] {
            return only.request(words);
        }
        for node in &mut self.loads {
            if node.request("leads 1 0")?.operations == 1 {
                return node.request(words);
            }
        }
        Err(format!("{} has no leader", self.name))
    }

    /// Describes the machines that may lose power without losing an acknowledged write.
    pub(super) fn survives(&self) -> &'static str {
        match self.nodes {
            Running::Alone => "its machine",
            _ => "all nodes",
        }
    }

    /// Returns the range of the nodes' resident memory, in MiB.
    pub(super) fn memory(&self) -> TaskResult<String> {
        let processes: Vec<u32> = match &self.nodes {
            Running::Sqlrep(nodes) => nodes.ids().collect(),
            Running::Dqlite(nodes) => nodes.iter().map(HelperProcess::id).collect(),
            Running::Hiqlite | Running::Alone => self.loads.iter().map(HelperProcess::id).collect(),
        };
        let mut resident: Vec<u64> = Vec::new();
        for process in processes {
            let path = format!("/proc/{process}/status");
            let status = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
            resident.push(mebibytes(&status).ok_or_else(|| format!("{path} has no VmRSS"))?);
        }
        resident.sort_unstable();
        Ok(match resident[..] {
            [least, .., most] if least < most => format!("{least} to {most}"),
            _ => format!("{}", resident[0]),
        })
    }

    pub(super) fn stop(self) -> TaskResult<()> {
        HelperProcess::stop_all(self.loads)?;
        match self.nodes {
            // Two columns share these nodes, and the last one stops them.
            Running::Sqlrep(nodes) => Rc::into_inner(nodes).map_or(Ok(()), Nodes::stop),
            Running::Dqlite(nodes) => HelperProcess::stop_all(nodes),
            Running::Hiqlite | Running::Alone => Ok(()),
        }
    }
}

pub(super) fn create_subdirectory(directory: &Path, name: &str) -> TaskResult<PathBuf> {
    let path = directory.join(name);
    fs::create_dir(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(path)
}

fn mebibytes(status: &str) -> Option<u64> {
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes / 1024)
}

/// Returns the version of an installed Debian package.
fn installed(package: &str) -> TaskResult<String> {
    let mut command = Command::new("dpkg-query");
    let command = command.args(["--show", "--showformat=${Version}", package]);
    let output = command.stderr(Stdio::null()).output();
    let output = output.map_err(|error| {
        format!("failed to run dpkg-query: {error}; dqlite is installed from Debian's packages")
    })?;
    let version = String::from_utf8_lossy(&output.stdout);
    let version = version.split('-').next().unwrap_or_default();
    match output.status.success() && !version.is_empty() {
        true => Ok(version.to_owned()),
        false => Err(format!("{package} is not installed")),
    }
}

/// Installs dqlite and its Go library from Debian if necessary.
fn install_dqlite() -> TaskResult<()> {
    if PACKAGES.iter().any(|package| installed(package).is_err()) {
        run_command(
            "apt-get update",
            Command::new("apt-get").args(["update", "-qq"]),
        )?;
        let mut install = Command::new("apt-get");
        install.args(["install", "-qq", "-y"]).args(PACKAGES);
        run_command("apt-get install", &mut install)?;
    }
    Ok(())
}

/// Builds a Go helper from the shared load generator and these files of `xtask/peers`.
pub(super) fn build_go(root: &Path, directory: &Path, files: &[&str]) -> TaskResult<PathBuf> {
    let own = directory.join("go");
    let source = own.join("src/peers");
    fs::create_dir_all(&source).map_err(|error| format!("{}: {error}", source.display()))?;
    for name in ["load/load.go", "load/http.go"].iter().chain(files) {
        let from = root.join("xtask/peers").join(name);
        fs::copy(&from, source.join(name.replace('/', "-")))
            .map_err(|error| format!("{}: {error}", from.display()))?;
    }
    let program = own.join("peers");
    let mut go = Command::new("go");
    go.args(["build", "-o"]).arg(&program).arg("peers");
    // Debian's Go packages are not modules.
    go.env("GO111MODULE", "off")
        .env("GOPATH", format!("{}:{GO_PATH}", own.display()))
        .env("GOCACHE", target_dir(root)?.join("go"))
        .env("CGO_LDFLAGS_ALLOW", "-Wl,-z,now")
        .current_dir(directory);
    run_command("go build", &mut go)
        .map_err(|problem| format!("{problem}; Go 1.22 and a C compiler are required"))?;
    Ok(program)
}

fn hiqlite(tree: &Tree) -> TaskResult<String> {
    let manifest: Option<toml::Table> = tree.text(HIQLITE).and_then(|text| text.parse().ok());
    let version = manifest
        .as_ref()
        .and_then(|manifest| manifest["dependencies"]["hiqlite"]["version"].as_str());
    let version = version.ok_or_else(|| format!("{HIQLITE} does not specify a hiqlite version"))?;
    Ok(version.trim_start_matches('=').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_parsed_from_proc_status() {
        let status = "VmHWM:\t  999999 kB\nVmRSS:\t   20480 kB\n";
        assert_eq!(mebibytes(status), Some(20));
        assert_eq!(mebibytes(""), None);
    }

    #[test]
    fn hiqlite_version_is_read_from_the_manifest() {
        let version = hiqlite(&Tree::read()).unwrap();
        assert!(
            version.starts_with(|first: char| first.is_ascii_digit()),
            "{version}"
        );
    }
}
