//! Reports the ordinary SQLite files next to a daemon's links, in its log and to its node.

use std::io;
use std::path::Path;
use std::sync::Weak;

use sqlrep_extension::direct::notify;
use sqlrep_pages_wire::opening::Opening;
use sqlrep_user_file::unreplicated::{INTERVAL, Watch};

use crate::view::Shared;

/// Watches the directories of `links` for as long as `mount` exists. All moves must have ended,
/// because the search would drop their locks.
pub(crate) fn watch<'a>(
    links: impl Iterator<Item = &'a Path>,
    mount: Weak<Shared>,
) -> io::Result<()> {
    let mut watches = Watch::of(links, &[]);
    let thread = std::thread::Builder::new().name("neighbors".into());
    let started = thread.spawn(move || {
        while let Some(marker) = mount.upgrade().map(|it| it.marker.clone()) {
            for (directory, problem) in watches.iter_mut().filter_map(Watch::step) {
                let report = Opening::Unreplicated { directory, problem };
                if let Err(error) = notify(marker.clone(), &report) {
                    tracing::debug!(%error, "failed to report unreplicated files to the node");
                }
            }
            std::thread::sleep(INTERVAL);
        }
    });
    started.map(drop)
}
