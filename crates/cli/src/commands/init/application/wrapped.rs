//! Removes what release 0.1.7 set up for a service, which started under the supervisor.

use crate::commands::init::config::Config;
use crate::commands::init::files::failed;
use crate::commands::init::unit_files;
use crate::services::{Application, Layout};
use crate::systemd;
use std::fs;

const HELPER_UNITS: [&str; 2] = ["sqlrep-fuse.socket", "sqlrep-fuse@.service"];

const OTHER_MOUNTS: [&str; 4] = [
    "mount-database",
    "mount-database-read-only",
    "mount-dir",
    "mount-read-only",
];

/// Removes the service's mounts from the configuration, and keeps those that the operator added.
pub(super) fn unconfigure(application: &Application, layout: &Layout, config: &mut Config) {
    let entry = |file: &std::path::PathBuf| {
        let marker = layout.marker(file);
        Some(format!(
            "{}={}",
            application.database(file)?,
            marker.display()
        ))
    };
    let own = Vec::from_iter(application.files.iter().filter_map(entry));
    let keys = &mut config.0;
    keys.retain(|key, _| key != "mount" && key != "mount-application");
    if let Some(toml::Value::Array(named)) = keys.get_mut("mount-database") {
        named.retain(|value| !own.iter().any(|it| value.as_str() == Some(it)));
        if named.is_empty() {
            keys.remove("mount-database");
        }
    }
    if !OTHER_MOUNTS.iter().any(|key| keys.contains_key(*key)) {
        keys.retain(|key, _| key != "mount-mode" && key != "mount-begin");
    }
}

/// Removes the FUSE helper, and the directories that belong to the service's user.
pub(super) fn uninstall(layout: &Layout) -> Result<(), String> {
    if unit_files::path_of(HELPER_UNITS[0]).exists() {
        systemd::control(&["stop", HELPER_UNITS[0], "sqlrep-fuse@*.service"])?;
    }
    HELPER_UNITS
        .into_iter()
        .try_for_each(unit_files::uninstall)?;
    for directory in [layout.daemon(), layout.library_cache()] {
        if directory.exists() {
            fs::remove_dir_all(&directory).map_err(failed(&directory))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_operators_own_mounts_keep_their_options() {
        let application = Application {
            files: vec!["/a".into(), "/b".into()],
            ..Application::default()
        };
        let left = |named: &str| {
            let text = format!(
                "mount = '/l/markers/a'\nmount-application = 's'\nmount-mode = '0666'\n\
                 mount-database = ['b=/l/markers/b'{named}]"
            );
            let mut config = Config(text.parse().unwrap());
            unconfigure(&application, &Layout("/l".into()), &mut config);
            config.0.to_string()
        };
        assert_eq!(left(""), "");
        let own = "mount-database = [\"c=/l/markers/c\"]\nmount-mode = \"0666\"\n";
        assert_eq!(
            left(", 'c=/l/markers/c'").parse::<toml::Table>(),
            own.parse()
        );
    }
}
