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
    let has_others = OTHER_MOUNTS.iter().any(|key| keys.contains_key(*key));
    if !has_others {
        keys.remove("mount-mode");
    }
    // Services follow this key, so it stays only as the operator's choice, or for their mounts.
    let written = application.begin.as_deref().unwrap_or("immediate");
    let is_chosen = has_others || config.get("mount-begin") != Some(written);
    if !is_chosen || application.fuse && config.get("mount-begin") == Some("deferred") {
        config.0.remove("mount-begin");
    }
}

/// The manual of release 0.1.7 put the operator's mounts among the markers. With FUSE, root reads
/// those, so the service's user loses access to them.
pub(super) fn check_no_other_mount(layout: &Layout, config: &Config) -> Result<(), String> {
    let markers = layout.markers().display().to_string();
    let values = OTHER_MOUNTS.iter().map(|key| (key, config.0.get(*key)));
    let mut values = values.filter_map(|(key, value)| Some((key, value?.to_string())));
    match values.find(|(_, value)| value.contains(&markers)) {
        Some((key, _)) => Err(format!(
            "the configuration's {key} is in {markers}, which only the node will be able to \
             enter; move that mount to a directory that only its user and the node can enter"
        )),
        None => Ok(()),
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

    #[test]
    fn only_an_edited_begin_mode_stays() {
        let left = |fuse: bool, begin: &str| {
            let application = Application {
                fuse,
                ..Application::default()
            };
            let mut config = Config(format!("mount-begin = '{begin}'").parse().unwrap());
            unconfigure(&application, &Layout("/l".into()), &mut config);
            config.get("mount-begin").map(str::to_owned)
        };
        assert_eq!(left(false, "immediate"), None);
        assert_eq!(left(true, "deferred"), None);
        assert_eq!(left(false, "deferred").as_deref(), Some("deferred"));
    }

    #[test]
    fn a_mount_among_the_markers_is_an_obstacle() {
        let check =
            |text: &str| check_no_other_mount(&Layout("/l".into()), &Config(text.parse().unwrap()));
        assert_eq!(check("mount-read-only = '/srv/a'"), Ok(()));
        let why = check("mount-database = ['c=/l/markers/c']").unwrap_err();
        assert!(why.contains("mount-database is in /l/markers"), "{why}");
    }
}
