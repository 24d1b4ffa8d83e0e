//! Waits for the mounts of a node that is starting, and creates their databases for installations
//! in which nobody runs `sqlrep db create`.

use sqlrep_extension::Error;
use sqlrep_extension::direct::{create_database, read_marker};
use sqlrep_pages_wire::Marker;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Builder;

const PAUSE: Duration = Duration::from_millis(100);

/// Number of pauses in which a node that is starting must write its marker.
const PAUSES_MAX: u32 = 150;

async fn wait_for_marker(path: &Path) -> Result<Marker, Error> {
    for _ in 0..PAUSES_MAX {
        if path.exists() && !read_marker(path)?.cluster.is_empty() {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    read_marker(path)
}

/// Waits for as long as an application would until the node serves the mounts.
#[cfg(target_os = "linux")]
pub(crate) fn wait_until_served(mounts: &[PathBuf]) -> Result<(), String> {
    let runtime = Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(|error| format!("failed to start a runtime: {error}"))?;
    for path in mounts {
        let marker = runtime.block_on(wait_for_marker(path));
        let greeted = marker.and_then(|mut it| sqlrep_extension::direct::greet(&mut it));
        greeted.map_err(|error| {
            format!(
                "failed to use the marker {}: {error}; it must be a mount of a running node",
                path.display()
            )
        })?;
    }
    Ok(())
}

/// Creates the named databases of `mounts` that don't exist.
pub(crate) fn create_databases(mounts: &[PathBuf]) -> Result<(), String> {
    if mounts.is_empty() {
        return Err("--create-databases needs the paths of the mounts in SQLREP_MARKERS".into());
    }
    let runtime = Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(|error| format!("failed to start a runtime: {error}"))?;
    // In a mounted directory, the program creates its databases itself.
    for path in mounts.iter().filter(|path| !path.is_dir()) {
        let marker = runtime.block_on(wait_for_marker(path));
        let created = marker.and_then(|marker| match marker.database.is_empty() {
            true => Ok(()),
            false => create_database(&marker),
        });
        let path = path.display();
        created.map_err(|error| format!("failed to create the database of {path}: {error}"))?;
    }
    Ok(())
}
