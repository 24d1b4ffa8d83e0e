//! A singleton's supervisor as a container's first process: signals, forwarding and health checks.
#![cfg(target_os = "linux")]

use super::mounted::Mounted;
use super::singletons::{Supervisor, send, singleton, wait_for_end};
use super::{directory, named};
use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, binary, program, run, sqlrep};
use crate::harness::waiting::{LIMIT, until};
use sqlrep_launcher::{Process, Signal, clean_command, free_addresses};
use std::fs;
use std::io::{self, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Reports the signal that stops it, and then waits for SIGUSR1.
const WORKER: &str = "import os, sys
from signal import *
stops = [SIGTERM, SIGWINCH, SIGHUP]
pthread_sigmask(SIG_BLOCK, stops + [SIGUSR1])
print('process IDs:', os.getpid(), sys.argv[1], flush=True)
print('stopping at', sigwait(stops).name, flush=True)
sigwait([SIGUSR1])
print('finished', flush=True)";

/// Leaves an orphan, and starts the worker without `exec`.
const SCRIPT: &str = r#"python3 -c "$0" "$(sleep 90 >/dev/null & echo $!)"; exit 7"#;

/// Listens after SIGUSR1, and responds with its address and with the status that the path names.
const SERVER: &str = r"import os, resource, signal, socket, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print('process IDs:', os.getpid(), resource.getrlimit(resource.RLIMIT_NOFILE)[0], flush=True)
signal.sigwait([signal.SIGUSR1])
host, port = sys.argv[1].split(':')
listener = socket.create_server((host, int(port)))
while True:
    with listener.accept()[0] as client:
        if request := client.recv(4096).decode():
            status = 204 if 'host: probe' in request else request[5:8]
            client.sendall(f'HTTP/1.0 {status} -\r\n\r\n{sys.argv[1]}'.encode())";

/// A node with a mounted directory.
struct Machine {
    cluster: Cluster,
    mount: PathBuf,
}

impl Machine {
    fn start() -> Self {
        let cluster = directory::start(1);
        let mount = directory::directory(&cluster, 0);
        Self { cluster, mount }
    }

    fn socket(&self, name: &str) -> String {
        format!("--health-socket={}.{name}", self.mount.display())
    }

    /// Starts a supervisor that has few descriptors.
    fn supervise(&self, name: &str, words: &[&str]) -> Supervisor {
        let mut command = clean_command("env");
        command.args([
            // A shell's background job, which this test may be, ignores some signals.
            "--default-signal",
            "sh",
            "-c",
            r#"ulimit -Sn 64; ulimit -Hn 96; exec "$0" "$@""#,
            binary(),
        ]);
        command.args(singleton(&self.mount).get_args());
        command.arg(self.socket(name)).args(words);
        Supervisor::spawn(command, self.mount.with_extension(format!("{name}-log")))
    }

    fn health(&self, name: &str, words: &[&str]) -> Run {
        let socket = self.socket(name);
        sqlrep(&[&["health", "--timeout=1m", &socket], words].concat(), "")
    }
}

/// Returns the exit code, or the negated number of the signal that has ended the supervisor.
fn exit_code(supervisor: &mut Supervisor) -> Option<i32> {
    let status = until("it exits", || supervisor.process.try_wait().unwrap());
    assert!(!status.core_dumped());
    status.code().or(status.signal().map(|signal| -signal))
}

#[test]
fn a_stop_signal_ends_a_standby_and_reaches_a_program_behind_a_script() {
    let machine = Machine::start();
    for (signal, name, code) in [
        (Signal::TERM, "SIGTERM", -15),
        (Signal::HUP, "SIGHUP", -1),
        (Signal::WINCH, "SIGWINCH", 7),
    ] {
        let words = ["--stop-signal", name, "sh", "-c", SCRIPT, WORKER];
        let mut active = machine.supervise("a", &words);
        let [worker, orphan] = active.processes();
        let status = || fs::read_to_string(format!("/proc/{orphan}/status"));
        let parent = format!("PPid:\t{}\n", active.process.id());
        assert!(status().unwrap().contains(&parent));
        send(orphan, Signal::KILL);
        until("the orphan is reaped", || status().err());

        active.process.signal(signal).unwrap();
        assert_eq!(active.wait_for("stopping at "), name);
        for signal in [signal, Signal::QUIT] {
            let mut standby = machine.supervise("b", &words);
            standby.wait_for("standing by");
            standby.process.signal(signal).unwrap();
            assert_eq!(exit_code(&mut standby), Some(0));
        }
        // After a crash, the group would have only half of this time.
        let second = std::time::Duration::from_secs(1);
        assert_eq!(active.process.wait_timeout(second).unwrap(), None);
        send(worker, Signal::USR1);
        active.wait_for("finished");
        assert_eq!(exit_code(&mut active), Some(code));
    }
}

#[test]
fn a_stop_signal_reaches_a_program_behind_a_script_without_a_singleton() {
    let cluster = Mounted::start(&[]);
    let marker = cluster.marker(0);
    let application = tempfile::tempdir().unwrap();
    let path = application.path().join(marker.file_name().unwrap());
    // The tests may have a terminal.
    let mut command = clean_command("setsid");
    command.args(["env", "--default-signal", binary()]);
    command.args(["run", "--stop-signal=HUP", "--marker-dir"]);
    command.arg(marker.parent().unwrap());
    command.args(["sh", "-c", SCRIPT, WORKER]);
    command.env("SQLREP_MARKERS", &path);
    let mut supervisor = Supervisor::spawn(command, path.with_extension("log"));
    let [worker, _] = supervisor.processes();

    supervisor.process.signal(Signal::HUP).unwrap();
    assert_eq!(supervisor.wait_for("stopping at "), "SIGHUP");
    send(worker, Signal::USR1);
    supervisor.wait_for("finished");
    assert_eq!(exit_code(&mut supervisor), Some(-1));
}

#[test]
fn a_supervisor_ends_by_the_signal_that_has_ended_its_program() {
    let machine = Machine::start();
    for (script, code) in [
        ("kill -KILL $$", -9),
        ("ulimit -c 0; kill -SEGV $$", -11),
        ("kill -PIPE $$", -13),
        ("exit 137", 137),
    ] {
        let mut supervisor = machine.supervise("a", &["sh", "-c", script]);
        assert_eq!(exit_code(&mut supervisor), Some(code), "{script}");
    }
}

#[test]
fn a_program_ignores_sigpipe_only_if_sqlrep_was_started_that_way() {
    let machine = Machine::start();
    let supervised = singleton(&machine.mount);
    for words in [Vec::from_iter(supervised.get_args()), vec!["run".as_ref()]] {
        for (action, out) in [("ignore", "survived\n"), ("default", "")] {
            let mut command = clean_command("env");
            command.args([&format!("--{action}-signal=PIPE"), binary()]);
            command.args(&words);
            command.args(["sh", "-c", "kill -PIPE $$; echo survived"]);
            assert_eq!(run(command, "").out, out, "{words:?}");
        }
    }
}

#[test]
fn a_signal_that_was_ignored_stays_ignored_in_the_supervisor_and_its_program() {
    let machine = Machine::start();
    let mut command = clean_command("env");
    command.args(["--ignore-signal=HUP,INT", binary()]);
    command.args(singleton(&machine.mount).get_args());
    let script = "kill -HUP $PPID $$; kill -INT $PPID $$; echo survived both";
    command.args(["sh", "-c", script]);
    let ignored = run(command, "");
    assert_eq!((ignored.code, &*ignored.out), (Some(0), "survived both\n"));
}

#[test]
fn the_resize_of_a_terminal_stops_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mount = directory.path().join("mount");
    let mut command = singleton(&mount);
    command.arg("true");
    let limit = Some(LIMIT.as_secs() * 1000);
    let mut terminal = rexpect::session::spawn_command(command, limit).unwrap();
    terminal.exp_string("no node has mounted").unwrap();
    terminal
        .process_mut()
        .signal(rexpect::process::Signal::SIGWINCH)
        .unwrap();
    fs::write(mount, "text").unwrap();
    terminal.exp_string("failed to use the mount").unwrap();
}

fn request(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    stream.write_all(b"GET /200 HTTP/1.0\r\n\r\n").unwrap();
    stream
}

fn responder(stream: TcpStream) -> String {
    let response = io::read_to_string(stream).unwrap();
    response.lines().last().unwrap().to_owned()
}

#[test]
fn clients_and_health_checks_follow_the_active_instance() {
    let mut machine = Machine::start();
    let [front_a, back_a, front_b, back_b] = &free_addresses(4).unwrap()[..] else {
        panic!("expected four addresses");
    };
    let start = |name, front: &str, back: &str| {
        let forward = format!("--forward={front}:{}", back.split_once(':').unwrap().1);
        machine.supervise(name, &[&forward, "python3", "-c", SERVER, back])
    };
    let passes = |name, words: &[&str]| machine.health(name, words).code == Some(0);
    let mut first = start("a", front_a, back_a);
    let [server, descriptors] = first.processes();
    assert_eq!(descriptors, 64);
    let second = start("b", front_b, back_b);
    until("the standby is ready", || {
        passes("b", &["--", "false"]).then_some(())
    });
    assert!(!passes("a", &[]) && passes("a", &["--live", "--start-period=1h"]));

    // These would need more descriptors than the supervisor has.
    let flood = Vec::from_iter((0..100).map(|_| request(front_a)));
    first.wait_for("24 connections are open");
    assert!(passes("a", &["--", "true"]));
    send(server, Signal::USR1);
    for stream in flood.into_iter().chain([request(front_b)]) {
        assert_eq!(&responder(stream), back_a);
    }
    let [found, failed] = [302, 500].map(|status| format!("--http=http://{back_a}/{status}"));
    assert!(passes("a", &[]) && passes("a", &[&found]) && !passes("a", &[&failed]));
    assert!(passes("a", &[&failed, "--header=Host: probe"]));
    assert!(!passes("a", &["--tcp", back_b]));

    first.process.signal(Signal::TERM).unwrap();
    wait_for_end(server);
    let held = [request(front_a), request(front_b)];
    send(second.processes()[0], Signal::USR1);
    for stream in held {
        assert_eq!(&responder(stream), back_b);
    }
    assert_eq!(exit_code(&mut first), Some(-15));
    assert!(!passes("a", &["--live"]));

    let third = machine.supervise("a", &["true"]);
    third.wait_for("standing by");
    machine
        .supervise("b", &["true"])
        .wait_for("a --health-socket of its own");
    machine.cluster.nodes[0].kill();
    until("the standby can't take over", || {
        machine
            .health("a", &[])
            .err
            .find("waiting for the database")
    });
    assert_eq!(machine.health("a", &["--live"]).code, Some(0));
}

#[test]
fn a_missing_database_is_created_on_request() {
    let mut cluster = Cluster::with_flags(1, &["--mode=page", "--databases"]);
    named::spawn(&mut cluster, 0);
    cluster.wait_until_ready();
    for name in ["default", "cache", "cache"] {
        let mut command = program();
        command.args(["run", "--create-databases", "true"]);
        command.env("SQLREP_MARKERS", named::marker(&cluster, 0, name));
        let ran = run(command, "");
        assert_eq!(ran.code, Some(0), "{ran:?}");
    }
    let list = named::db(&cluster, 0, &["list"]);
    assert!(list.contains("cache") && !list.contains("queue"), "{list}");
}

#[test]
fn the_binary_replaces_a_copy_that_is_running() {
    let directory = tempfile::tempdir().unwrap();
    let copy = |path: &Path| {
        let mut command = clean_command("sh");
        command
            .args(["-c", r#"umask 077; exec "$0" copy-binary "$1""#, binary()])
            .arg(path);
        let ran = run(command, "");
        assert_eq!(ran.code, Some(0), "{ran:?}");
    };
    let path = directory.path().join("sqlrep");
    copy(directory.path());
    let running = Process::spawn(Command::new(&path).arg("password").stdin(Stdio::piped()));
    copy(&path);
    assert_eq!(running.unwrap().try_wait().unwrap(), None);
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o755);
}
