//! What nodes take while nobody asks anything, beside heartbeats alone: a thread that wakes, writes to two sockets and reads the answers.

use super::HttpBench;
use super::nodes::{NODES, Nodes};
use crate::{BenchError, cpu};
use sqlrep_env::{Turn, Worker};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

/// How long nodes are left alone: first to end what their start began, such as the next segment of the log, then to be measured.
const SETTLING_SLICES: u32 = 10;
const IDLE_SLICES: u32 = 30;

/// CPU time; none where the machine doesn't tell.
type Used = Option<Duration>;

/// Percent of a processor.
pub(super) struct Idle {
    /// The busiest node of each cluster.
    pub(super) nodes: Vec<Option<f64>>,
    pub(super) heartbeats: Option<f64>,
}

pub(super) async fn idle(bench: &HttpBench, clusters: &[Nodes]) -> Result<Idle, BenchError> {
    tokio::time::sleep(bench.slice * SETTLING_SLICES).await;
    let before = Vec::from_iter(clusters.iter().map(Nodes::cpu));
    let began = bench.env.clock.now();
    let heartbeats = beat(bench).await.map_err(BenchError::Runtime)?;
    let took = bench.env.clock.now().since(began);
    let percent = |used: Duration| 100.0 * used.div_duration_f64(took);
    let busiest = |(nodes, before): (&Nodes, Vec<Used>)| {
        let each = nodes.cpu().into_iter().zip(before);
        each.filter_map(spent).max().map(percent)
    };
    Ok(Idle {
        nodes: clusters.iter().zip(before).map(busiest).collect(),
        heartbeats: heartbeats.map(percent),
    })
}

fn spent((after, before): (Used, Used)) -> Used {
    Some(after?.saturating_sub(before?))
}

/// Sends heartbeats for [`IDLE_SLICES`] at least; what their thread took.
async fn beat(bench: &HttpBench) -> io::Result<Used> {
    let period = Duration::from_millis(sqlrep_core::Settings::default().heartbeat_ms);
    let mut followers = Vec::new();
    for _ in 1..NODES {
        followers.push(echo().await?);
    }
    let (done, used) = oneshot::channel();
    let lasts = bench.slice * IDLE_SLICES;
    let leader = Leader {
        followers,
        period,
        beats_left: lasts.as_nanos().div_ceil(period.as_nanos()),
        before: None,
        done: Some(done),
    };
    let thread = bench.env.executor.start("heartbeats", Box::new(leader));
    thread.wake();
    used.await.map_err(io::Error::other)?
}

/// A connection to a task that sends back what it gets, and ends with it.
async fn echo() -> io::Result<TcpStream> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let (mut reading, mut writing) = listener.accept().await?.0.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut reading, &mut writing).await });
    Ok(near)
}

struct Leader {
    followers: Vec<TcpStream>,
    period: Duration,
    beats_left: u128,
    /// Behind the first heartbeat, which also pays for the thread's start.
    before: Used,
    done: Option<oneshot::Sender<io::Result<Used>>>,
}

impl Leader {
    fn beat(&mut self) -> io::Result<()> {
        for follower in &mut self.followers {
            follower.write_all(&[0])?;
        }
        let mut answering = self.followers.iter_mut();
        answering.try_for_each(|follower| follower.read_exact(&mut [0]))
    }
}

impl Worker for Leader {
    fn turn(&mut self) -> Turn {
        let beaten = self.beat();
        self.before = self.before.or_else(cpu::used_by_thread);
        if beaten.is_ok() && self.beats_left > 0 {
            self.beats_left -= 1;
            return Turn::After(self.period);
        }
        if let Some(done) = self.done.take() {
            let used = beaten.map(|()| spent((cpu::used_by_thread(), self.before)));
            // A bench that has ended doesn't want to know.
            done.send(used).ok();
        }
        Turn::Stop
    }
}
