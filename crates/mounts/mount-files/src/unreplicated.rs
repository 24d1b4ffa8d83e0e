//! Reports the ordinary SQLite files next to a server's mounts.

use crate::MountOptions;
use sqlrep_node::Node;
use sqlrep_user_file::unreplicated::{INTERVAL, Watch};
use std::convert::Infallible;
use std::path::Path;

/// Watches the directories of `markers`.
pub(super) async fn run(markers: Vec<&Path>, node: &Node, options: &MountOptions) -> Infallible {
    let is_wanted = options.reports_unreplicated && !markers.is_empty();
    let (true, Ok(mounts)) = (is_wanted, node.named_mounts()) else {
        std::future::pending::<Infallible>().await;
    };
    let mut own = vec![options.directory.clone()];
    own.extend(options.mirrors.iter().chain(&options.seed_file).cloned());
    let mut watches = Watch::of(markers.into_iter(), &own);
    loop {
        let step = move || {
            (
                Vec::from_iter(watches.iter_mut().filter_map(Watch::step)),
                watches,
            )
        };
        let reports;
        (reports, watches) = tokio::task::spawn_blocking(step)
            .await
            .expect("a search doesn't panic");
        for (directory, problem) in reports {
            mounts.report_unreplicated(directory, problem);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
