//! The thread that starts a node, watches it and shuts it down.
//!
//! Nothing runs on the application's runtime, so an application that blocks can't delay Raft's
//! heartbeats, and can wait for a shutdown on any thread.

use crate::backend::{Backend, Stage};
use crate::error::{Error, Result};
use sqlrep_node::{Failure, Node, NodeOptions};
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{oneshot, watch};

/// Maximum time that a shutdown waits for calls and transactions in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Duration of one attempt to catch up with the leader.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The ID and the addresses of a running node.
#[derive(Debug, Default)]
#[cfg_attr(not(feature = "server"), expect(dead_code, reason = "no client ports"))]
pub(crate) struct Endpoints {
    pub(crate) id: String,
    pub(crate) raft: String,
    pub(crate) http: Option<SocketAddr>,
    pub(crate) dqlite: Option<SocketAddr>,
    /// For each mount, the reason why it doesn't serve the application.
    pub(crate) mounts: Vec<watch::Receiver<Option<String>>>,
}

/// The thread's ends of the channels to the application.
pub(crate) struct NodeThread {
    pub(crate) lifecycle: watch::Sender<Result<Arc<Backend>>>,
    pub(crate) started: Option<oneshot::Sender<Endpoints>>,
    /// Closed to request a shutdown.
    pub(crate) stop: oneshot::Sender<()>,
    /// Closed once the application no longer waits for the start.
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "no initial data"))]
    pub(crate) starting: watch::Receiver<()>,
}

fn describe(failure: &Failure) -> String {
    match failure {
        Failure::Disk(cause) => format!("the disk failed: {cause}"),
        Failure::Corrupt(cause)
        | Failure::Raft(cause)
        | Failure::Settings(cause)
        | Failure::Superseded(cause) => cause.clone(),
        other => format!("{other:?}"),
    }
}

impl NodeThread {
    /// Runs a node without client protocols, and blocks until it has stopped.
    pub(crate) fn run_node(&mut self, options: NodeOptions) -> Result<()> {
        let runtime = |name: &str, threads| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(threads).thread_name(name);
            builder.enable_all().build().map_err(Error::node)
        };
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let raft = runtime("sqlrep-raft", 1)?;
        let calls = runtime("sqlrep-calls", processors + 1)?;
        let result = raft.block_on(Box::pin(self.supervise(options, calls.handle())));
        // A long query or a name lookup may still occupy a thread.
        calls.shutdown_background();
        raft.shutdown_background();
        result
    }

    async fn supervise(&mut self, options: NodeOptions, calls: &Handle) -> Result<()> {
        let directory = options.directory.clone();
        let node = tokio::select! {
            node = Box::pin(Node::start(options)) => node.map_err(Error::node)?,
            () = self.stop.closed() => return Ok(()),
        };
        let error = tokio::select! {
            () = self.serve(&node, calls, Endpoints::default()) => None,
            Err(error) = node.entered() => Some(Error::node(error)),
            failure = node.failed() => {
                // The data can't be trusted, so the node is dropped without a checkpoint.
                let error = Error::Node(describe(&failure));
                self.close(error.clone()).await;
                return Err(error);
            }
        };
        if let Some(error) = &error {
            self.close(error.clone()).await;
        }
        let has_wrong_mode = node.required_mode().is_some();
        Box::pin(node.stop()).await;
        if has_wrong_mode {
            // The directory has no data yet, but would reject a start in the right mode.
            sqlrep_node::directory::discard(&directory).map_err(Error::node)?;
        }
        error.map_or(Ok(()), Err)
    }

    /// Accepts the application's calls until it requests a shutdown.
    pub(crate) async fn serve(&mut self, node: &Node, calls: &Handle, mut endpoints: Endpoints) {
        let backend = Arc::new(Backend::new(node.database(), node.admin(), calls.clone()));
        self.lifecycle.send_modify(|now| *now = Ok(backend.clone()));
        endpoints.id = node.id().to_string();
        endpoints.raft = node.raft_address().to_owned();
        if let Some(started) = self.started.take() {
            // If the application has canceled the start, `stop` is closed too.
            started.send(endpoints).ok();
        }
        let report_progress = async {
            let initial_data = node.initial_data();
            // The caller handles a failure to join.
            while node.entered().await.is_ok() {
                backend.stage.send_modify(|now| *now = Ok(Stage::Joined));
                let has_caught_up = tokio::select! {
                    ready = node.ready(READY_TIMEOUT) => ready.is_ok(),
                    // Statements then fail with the reason.
                    () = initial_data.guarded() => true,
                };
                if has_caught_up {
                    backend.stage.send_modify(|now| *now = Ok(Stage::CaughtUp));
                    break;
                }
            }
            pending().await
        };
        tokio::select! {
            () = report_progress => {}
            () = self.stop.closed() => {}
        }
        self.close(Error::Stopped).await;
    }

    /// Makes new calls fail with `reason`. Returns the backend if it was still accepting calls.
    pub(crate) fn reject_calls(&self, reason: Error) -> Option<Arc<Backend>> {
        let backend = self.lifecycle.send_replace(Err(reason.clone())).ok()?;
        backend.stage.send_modify(|now| *now = Err(reason));
        Some(backend)
    }

    /// Rejects new calls, and waits for those in flight.
    async fn close(&self, reason: Error) {
        if let Some(backend) = self.reject_calls(reason)
            && tokio::time::timeout(DRAIN_TIMEOUT, backend.calls.write())
                .await
                .is_err()
        {
            tracing::warn!("shutting down with calls or transactions in flight");
        }
    }
}
