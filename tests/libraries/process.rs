//! A process with a node and an application, which follows the commands on its standard input.

use crate::stores::{Result, Store};
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use std::{env, thread};

/// Makes a test run as such a process. It has a line for its directory, the backup, its own
/// address and each address of the cluster.
const VARIABLE: &str = "SQLREP_TEST_NODE";

/// Sets a process's responses apart from the output of the test harness.
const MARK: &str = "response: ";

const WRITERS: usize = 3;

/// Runs the process if this is one, and returns whether it was.
pub fn serve_if_child<S: Store>() -> bool {
    let Ok(lines) = env::var(VARIABLE) else {
        return false;
    };
    serve::<S>(&Vec::from_iter(lines.lines())).unwrap();
    true
}

fn serve<S: Store>(lines: &[&str]) -> Result<()> {
    let [directory, backup, own, all @ ..] = lines else {
        return Err("too few lines".into());
    };
    let path = Path::new(directory).join("app.db");
    let builder = sqlrep::Node::builder(Path::new(directory).join("node"));
    let builder = builder.raft_address(*own).join(all).bootstrap_expect(3);
    let builder = builder.mount(&path).backup(*backup).restore_from(*backup);
    let runtime = tokio::runtime::Runtime::new()?;
    let node = runtime.block_on(builder.start())?;
    runtime.block_on(node.ready())?;
    println!("{MARK}ready");

    // The first line lets all processes migrate at the same moment.
    let mut commands = io::stdin().lines();
    commands.next().transpose()?;
    let store = S::open(&path)?;
    println!("{MARK}migrated");
    while let Some(command) = commands.next().transpose()? {
        match &*command {
            "role" => println!("{MARK}{}", node.is_leader()),
            "entries" => println!("{MARK}{:?}", store.entries()?),
            // Any further line stops the writers.
            "write" => write_until(&store, || commands.next().transpose())?,
            other => return Err(format!("unknown command {other}").into()),
        }
    }
    Ok(runtime.block_on(node.shutdown())?)
}

fn write_until<S: Store>(
    store: &S,
    wait: impl FnOnce() -> io::Result<Option<String>>,
) -> Result<()> {
    let is_stopped = AtomicBool::new(false);
    let write = |writer: usize| {
        for number in (0..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
            let name = format!("{}-{writer}-{number}", std::process::id());
            match store.append(&name) {
                Ok(()) => println!("{MARK}written {name}"),
                Err(error) => println!("{MARK}failed {name}: {error}"),
            }
        }
    };
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            scope.spawn(move || write(writer));
        }
        let waited = wait();
        is_stopped.store(true, Ordering::Relaxed);
        waited
    })?;
    println!("{MARK}stopped");
    Ok(())
}

/// The parent's handle of a process. Dropping it kills the process.
pub struct Process {
    child: Child,
    responses: Receiver<String>,
}

impl Process {
    pub fn start(directory: &Path, backup: &Path, own: &str, all: &[String]) -> Self {
        let (directory, backup) = (directory.display(), backup.display());
        let mut child = Command::new(env::current_exe().unwrap())
            .args(["--exact", "--nocapture", thread::current().name().unwrap()])
            .env(
                VARIABLE,
                format!("{directory}\n{backup}\n{own}\n{}", all.join("\n")),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, responses) = mpsc::channel();
        thread::spawn(move || {
            let lines = output.lines().map(|line| line.unwrap());
            let mut found = lines.filter_map(|it| Some(it.split_once(MARK)?.1.to_owned()));
            found.try_for_each(|response| sender.send(response))
        });
        Self { child, responses }
    }

    pub fn send(&self, command: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "{command}").unwrap();
    }

    pub fn receive(&self) -> String {
        self.responses
            .recv_timeout(Duration::from_secs(120))
            .unwrap()
    }

    pub fn call(&self, command: &str) -> String {
        self.send(command);
        self.receive()
    }

    /// Returns the responses that have arrived so far.
    pub fn received(&self) -> Vec<String> {
        self.responses.try_iter().collect()
    }

    /// Kills the process, and returns its remaining responses.
    pub fn kill(mut self) -> Vec<String> {
        self.child.kill().unwrap();
        self.responses.iter().collect()
    }

    pub fn shut_down(mut self) {
        drop(self.child.stdin.take());
        assert!(self.child.wait().unwrap().success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}
