//! The companion of a service: it decides when systemd runs that service on this machine.
//!
//! The service's units have a start condition, which holds only during this machine's *turn*. A
//! singleton's turn is its lease. For any other service, it begins once the cluster has a leader.
//! The companion asks for a turn while the operator wants the service, or while a task of
//! `sqlrep exec` runs, and gives it up only after the units have stopped.
//!
//! One thread renews the lease and feeds systemd's watchdog, so it leaves everything that can block
//! to others. If this process ends or hangs, systemd runs [`fence`].
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `turns` | Takes and gives up turns |
//! | `intent` | Whether the operator wants the service |
//! | `units`, `start_order` | Starts and stops the units |
//! | `progress` | Judges how they run |
//! | `inspection` | Whether the service could start here |
//! | `tasks` | The connections of `sqlrep exec` |

mod blocking;
mod inspection;
mod intent;
mod progress;
mod start_order;
mod tasks;
mod turns;
mod units;

pub(crate) use tasks::ADMITTED;

use super::deadline::Deadline;
use super::forward::{self, Forwarder};
use super::{Lease, Processes, Reporter, stop_requested};
use crate::flags::singleton::Forward;
use crate::services::{Account, Installed, Layout, Runtime, suitability};
use crate::systemd::Unit;
use blocking::blocking;
use inspection::Inspection;
use sqlrep_env::Env;
use sqlrep_fuse::{Mount, MountOptions};
use sqlrep_user_file::unreplicated::Watch;
use std::convert::Infallible;
use std::error::Error;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tasks::Tasks;
use tokio::runtime::{Builder, Handle};
use tokio::time::sleep;
use turns::Turns;
use units::Units;

const WATCHDOG_INTERVAL: Duration = Duration::from_millis(500);

/// Time between SIGTERM and SIGKILL for a service that has lost its companion.
const FENCE_GRACE: Duration = Duration::from_secs(1);

type Outcome = Result<(), Box<dyn Error>>;

/// Runs until a signal arrives, or until the databases can no longer be served.
pub(crate) fn run(service: Installed, layout: Layout) -> Outcome {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    // Clients can't delay a renewal, because they have their own thread.
    let mut network = Builder::new_multi_thread();
    let network = network.worker_threads(1).enable_all().build()?;
    let ended = runtime.block_on(async {
        let stop = stop_requested()?;
        tokio::select! {
            biased;
            fed = feed_watchdog() => match fed? {},
            ended = Box::pin(accompany(service, layout, stop, network.handle())) => ended,
        }
    });
    // A thread may be waiting for storage that hangs.
    runtime.shutdown_background();
    ended
}

/// The companion is ready at once, so that a machine without a quorum finishes booting.
async fn feed_watchdog() -> Result<Infallible, String> {
    let socket = std::env::var_os("NOTIFY_SOCKET");
    let socket = socket.ok_or("only systemd starts a companion; start the service instead")?;
    let notify = |message: &str| {
        let sent = sqlrep_server::notify_systemd(&socket, message);
        sent.map_err(|error| format!("failed to notify systemd: {error}"))
    };
    notify("READY=1")?;
    loop {
        sleep(WATCHDOG_INTERVAL).await;
        notify("WATCHDOG=1")?;
    }
}

async fn accompany(
    service: Installed,
    layout: Layout,
    stop: impl Future<Output = ()>,
    network: &Handle,
) -> Outcome {
    let mut stop = pin!(stop);
    let application = service.application.clone();
    let pair = |file: &PathBuf| [layout.marker(file), file.clone()];
    let pairs = Vec::from_iter(application.files.iter().map(pair));
    let markers = pairs.iter().map(|[marker, _]| marker.clone()).collect();
    let lease = Lease::new(&application.name(), markers)?;
    lease.never_give_up();
    let forward = application.forward().map(|(port, program_port)| Forward {
        host: None,
        port,
        program_host: None,
        program_port,
    });

    let names = service.units.clone();
    let shown = blocking(move || Unit::show_all(&names)).await?;
    let processes = Processes::OfUnits(service.units.clone());
    let reporter = Reporter::start(&pairs, watches(&service, &shown), processes)?;
    reporter.follow(&lease);
    let inspection = Inspection::new(service.clone(), layout.clone());
    let tasks = Tasks::default();
    let turns = Turns::new(&service, &lease, &reporter, &inspection, &tasks);

    let prepare = async {
        lease.wait_for_node(|_| false).await?;
        lease.node_address().await?;
        if let Some(forward) = &forward {
            forward::register(forward, &lease).await?;
        }
        inspection.wait_for_links(&reporter).await;
        Ok::<_, String>(())
    };
    tokio::select! {
        () = &mut stop => return Ok(()),
        never = turns.follow_intent() => match never {},
        prepared = prepare => prepared?,
    }
    // A mount's thread keeps a copy of every open descriptor, so the sockets must come later.
    let mounts = Arc::new(mount(&service, &layout, pairs, &shown[0]).await?);
    if application.fuse
        && let Err(error) = reporter.watch_closes(Processes::OfUnits(service.units.clone()))
    {
        tracing::warn!(%error, "failed to use fanotify; only open databases can be noticed");
    }
    let start = |forward| Forwarder::start(forward, lease.view(), network);
    let forwarder = forward.as_ref().map(start).transpose()?;
    let listener = tasks::bind(&Runtime::of(&application).socket())?;

    let mut failure = None;
    let end = async {
        tokio::select! {
            () = stop => {}
            why = wait_for_failure(mounts.clone()) => failure = Some(why),
        }
        turns.end();
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        biased;
        taken = Box::pin(turns.take(&mounts)) => taken?,
        never = turns.follow_intent() => match never {},
        never = inspection.repeat(&reporter) => match never {},
        never = tasks.serve(&listener, &application.service, lease.view()) => match never {},
        never = end => match never {},
    }
    if let Some(why) = failure {
        return Err(why.into());
    }
    if let Some(forwarder) = forwarder {
        tokio::select! {
            () = forwarder.finish() => {}
            never = lease.follow() => match never {},
        }
    }
    Ok(())
}

/// Returns the searches for databases near the mounts, and in the service's own directories.
fn watches(service: &Installed, units: &[Unit]) -> Vec<Watch> {
    let application = &service.application;
    let near = application.files.iter().filter_map(|it| it.parent());
    let near = Vec::from_iter(near.map(PathBuf::from));
    let mut roots = suitability::own_directories(application, units);
    match application.fuse {
        // The mounts search these themselves.
        true => roots.retain(|root| !near.contains(root)),
        false => roots.extend(near.iter().cloned()),
    }
    Watch::in_directories(roots.iter().map(PathBuf::as_path), &near)
}

/// Starts the FUSE daemons, if the service has any.
async fn mount(
    service: &Installed,
    layout: &Layout,
    pairs: Vec<[PathBuf; 2]>,
    unit: &Unit,
) -> Result<Vec<Mount>, Box<dyn Error>> {
    let application = &service.application;
    if !application.fuse {
        return Ok(Vec::new());
    }
    let options = MountOptions {
        is_singleton: application.singleton,
        local_directory: Some(layout.daemon()),
        helper: None,
        // For a dynamic user, the daemon's directory restricts the access.
        owner: Account::of(application, Some(unit))?.owner(),
    };
    Ok(blocking(move || Mount::start_all(&pairs, &options)).await?)
}

/// Returns why a FUSE mount has failed. The next companion mounts it again.
async fn wait_for_failure(mounts: Arc<Vec<Mount>>) -> String {
    if mounts.is_empty() {
        return std::future::pending().await;
    }
    loop {
        sleep(inspection::LINK_INTERVAL).await;
        let mounts = mounts.clone();
        if let Some(problem) = blocking(move || mounts.iter().find_map(Mount::problem)).await {
            return format!("a database is no longer mounted: {problem}");
        }
    }
}

/// Stops a service whose companion has ended, unless it can run without one.
pub(crate) fn fence(service: &Installed) -> Outcome {
    if !service.application.singleton && !service.application.fuse {
        return Ok(());
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let kill_at = Deadline::now(Env::real().clock).after(FENCE_GRACE);
    runtime.block_on(Units::of(service).fence(&kill_at));
    Ok(())
}
