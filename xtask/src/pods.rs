//! `cargo xtask pods`: tests the StatefulSet of `deploy/kubernetes.yaml` without Kubernetes. Three
//! network namespaces act as pods. Each has a root directory with only the static binary, a volume,
//! and the host names that a headless service would provide.
//!
//! ```text
//!   bootstrap ─► restart all pods at new addresses ─► restart without one volume ─► check rows
//! ```
//!
//! Requires root and the tools of `.ci/install pods`. All network changes are confined to the
//! test's own namespaces, which are deleted at the end.

use crate::targets::Target;
use crate::task::{TaskResult, exit_code, given_or_built, run_command};
use crate::toolchain::build_portable;
use crate::tree::Tree;
use sqlrep_launcher::Process;
use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

const PODS: usize = 3;

/// Maximum number of polls for a condition. With [`PAUSE`], the timeout is 90 seconds.
const POLLS_MAX: usize = 300;
const PAUSE: Duration = Duration::from_millis(300);

/// Tests the static binary `program`, or else a new build.
pub(crate) fn run(tree: &Tree, program: Option<&str>) -> ExitCode {
    let result = run_test(&tree.root, program);
    exit_code("pods", result.inspect(|()| println!("pods: ok")))
}

fn run_test(root: &Path, program: Option<&str>) -> TaskResult<()> {
    let target = Target::released(&format!("{ARCH}-unknown-linux-musl"))?;
    let program = given_or_built(program, || build_portable(root, target, "dev"))?;
    let manifest = root.join("deploy/kubernetes.yaml");
    let manifest = fs::read_to_string(manifest).map_err(|error| error.to_string())?;
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let network = Network::new()?;
    let mut pods = Pods {
        network,
        directory: directory.path().to_owned(),
        program,
        arguments: arguments(&manifest),
        running: Vec::new(),
    };
    pods.start([1, 2, 3])?;
    pods.run("CREATE TABLE t (x)")?;
    pods.run("INSERT INTO t VALUES (1)")?;
    pods.delete();
    // Two pods get the previous address of another pod, and one pod gets a new address.
    pods.start([3, 1, 4])?;
    pods.run("INSERT INTO t VALUES (2)")?;
    pods.delete();
    fs::remove_dir_all(pods.volume(1)).map_err(|error| error.to_string())?;
    pods.start([3, 1, 4])?;
    pods.run("INSERT INTO t VALUES (3)")?;
    let rows = pods.get(
        1,
        "/db/query?level=linearizable&q=SELECT%20sum(x)%20FROM%20t",
    )?;
    pods.delete();
    match rows.contains("[[6]]") {
        true => Ok(()),
        false => Err(format!("rows were lost: {rows}")),
    }
}

/// Extracts the container's arguments from the manifest.
fn arguments(manifest: &str) -> Vec<String> {
    let lines = manifest.lines().skip_while(|line| line.trim() != "args:");
    let words = lines
        .skip(1)
        .map_while(|line| line.trim().strip_prefix("- "));
    words
        .take_while(|word| *word == "node" || word.starts_with("--"))
        .map(str::to_owned)
        .collect()
}

fn ip(arguments: &str) -> TaskResult<()> {
    let mut ip = Command::new("ip");
    run_command(&format!("ip {arguments}"), ip.args(arguments.split(' ')))
}

/// A bridge with a veth link to each pod, each in its own network namespace.
struct Network;

impl Network {
    fn new() -> TaskResult<Self> {
        let network = Self;
        ip("netns add sqlrep-switch")?;
        ip("-n sqlrep-switch link add switch type bridge")?;
        ip("-n sqlrep-switch link set switch up")?;
        for pod in 0..PODS {
            ip(&format!("netns add sqlrep-pod-{pod}"))?;
            ip(&format!(
                "-n sqlrep-pod-{pod} link add eth0 type veth peer name pod{pod} netns sqlrep-switch"
            ))?;
            ip(&format!(
                "-n sqlrep-switch link set pod{pod} master switch up"
            ))?;
            ip(&format!("-n sqlrep-pod-{pod} link set lo up"))?;
        }
        Ok(network)
    }

    /// Assigns an IP address to a pod.
    fn plug(&self, pod: usize, address: usize) -> TaskResult<()> {
        ip(&format!("-n sqlrep-pod-{pod} addr flush dev eth0"))?;
        ip(&format!(
            "-n sqlrep-pod-{pod} addr add 10.77.0.{address}/24 dev eth0"
        ))?;
        ip(&format!("-n sqlrep-pod-{pod} link set eth0 up"))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let pods = (0..PODS).map(|pod| format!("sqlrep-pod-{pod}"));
        for name in pods.chain(["sqlrep-switch".to_owned()]) {
            if let Err(problem) = ip(&format!("netns del {name}")) {
                println!("  {problem}");
            }
        }
    }
}

struct Pods {
    network: Network,
    directory: PathBuf,
    program: PathBuf,
    arguments: Vec<String>,
    running: Vec<Process>,
}

impl Pods {
    fn volume(&self, pod: usize) -> PathBuf {
        self.directory.join(format!("volume-{pod}"))
    }

    /// Starts all pods at these addresses and waits until they are ready.
    fn start(&mut self, addresses: [usize; PODS]) -> TaskResult<()> {
        let names = addresses.iter().enumerate().map(|(pod, address)| {
            format!("10.77.0.{address} sqlrep-{pod}.sqlrep-nodes\n10.77.0.{address} sqlrep-nodes\n")
        });
        let hosts: String = names.collect();
        for (pod, address) in addresses.into_iter().enumerate() {
            self.network.plug(pod, address)?;
            let started = self.pod(pod, &hosts);
            self.running
                .push(started.map_err(|error| error.to_string())?);
        }
        for pod in 0..PODS {
            self.wait_for(pod, "/readyz", |response| response.contains("[+]db ok"))?;
        }
        Ok(())
    }

    /// Starts a pod. Its root directory contains only the binary, `/etc/hosts` and the volume.
    fn pod(&self, pod: usize, hosts: &str) -> std::io::Result<Process> {
        let (root, volume) = (self.directory.join(format!("root-{pod}")), self.volume(pod));
        fs::create_dir_all(root.join("etc"))?;
        fs::create_dir_all(&volume)?;
        fs::copy(&self.program, root.join("sqlrep"))?;
        fs::write(root.join("etc/hosts"), hosts)?;
        // A symlink cannot point out of a chroot, so the volume is moved in, and moved out again
        // when the pod is deleted.
        if !root.join("data").exists() {
            fs::rename(&volume, root.join("data"))?;
        }
        let name = format!("sqlrep-{pod}");
        let words = self.arguments.iter();
        let log = fs::File::create(self.directory.join(format!("log-{pod}")))?;
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &format!("sqlrep-pod-{pod}"), "chroot"])
            .arg(&root)
            .arg("/sqlrep")
            .args(words.map(|word| word.replace("$(POD_NAME)", &name)))
            .env("POD_NAME", &name)
            .stdin(Stdio::null())
            .stderr(log);
        Process::spawn(&mut command)
    }

    /// Kills all pods with SIGKILL. Their volumes are kept.
    fn delete(&mut self) {
        for pod in &mut self.running {
            if let Err(error) = pod.kill() {
                println!("  failed to kill a pod: {error}");
            }
        }
        self.running.clear();
        for pod in 0..PODS {
            let root = self.directory.join(format!("root-{pod}"));
            if fs::rename(root.join("data"), self.volume(pod)).is_ok() {
                fs::remove_dir_all(&root).ok();
            }
        }
    }

    fn get(&self, pod: usize, path: &str) -> TaskResult<String> {
        self.curl(pod, path, None)
    }

    fn curl(&self, pod: usize, path: &str, body: Option<&str>) -> TaskResult<String> {
        let mut curl = Command::new("ip");
        curl.args(["netns", "exec", &format!("sqlrep-pod-{pod}"), "curl"])
            .args(["-s", "-m", "5"]);
        if let Some(body) = body {
            curl.args(["-d", body]);
        }
        let response = curl.arg(format!("http://127.0.0.1:4001{path}")).output();
        let response = response.map_err(|error| format!("failed to run curl: {error}"))?;
        Ok(String::from_utf8_lossy(&response.stdout).into_owned())
    }

    fn run(&self, sql: &str) -> TaskResult<()> {
        let body = serde_json::json!([sql]).to_string();
        for _ in 0..POLLS_MAX {
            let response = self.curl(0, "/db/execute", Some(&body))?;
            if response.starts_with("{\"results\":[{") && !response.contains("error") {
                return Ok(());
            }
            std::thread::park_timeout(PAUSE);
        }
        Err(format!("timed out executing {sql}"))
    }

    fn wait_for(&self, pod: usize, path: &str, is_ready: impl Fn(&str) -> bool) -> TaskResult<()> {
        let mut last = String::new();
        for _ in 0..POLLS_MAX {
            last = self.get(pod, path)?;
            if is_ready(&last) {
                return Ok(());
            }
            std::thread::park_timeout(PAUSE);
        }
        let log = fs::read_to_string(self.directory.join(format!("log-{pod}"))).unwrap_or_default();
        Err(format!("pod {pod} did not become ready: {last}\n{log}"))
    }
}

impl Drop for Pods {
    fn drop(&mut self) {
        self.delete();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_arguments_are_extracted_from_the_manifest() {
        let found = arguments(include_str!("../../deploy/kubernetes.yaml"));
        assert_eq!(found.first().map(String::as_str), Some("node"));
        assert!(found.contains(&"--join=sqlrep-nodes:4002".to_owned()));
        assert!(found[1..].iter().all(|word| word.starts_with("--")));
    }
}
