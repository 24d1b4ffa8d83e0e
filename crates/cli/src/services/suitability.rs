//! Finds what would keep a service's units from working under sqlrep.
//!
//! `sqlrep init` stops at these obstacles. The companion looks for them again and again, because a
//! package or an operator can change a unit at any time.

use super::{Application, DROP_IN, Layout};
use crate::systemd::{Directives, Unit};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The directories whose subdirectories, but not themselves, belong to single programs.
const SHARED_PARENTS: [&str; 5] = ["/var/lib", "/var/cache", "/var/spool", "/srv", "/opt"];

/// Returns why `unit` can't be used at all, if there is a reason.
pub(crate) fn absence(unit: &Unit) -> Option<String> {
    let name = &unit.name;
    match (unit.property("LoadState"), unit.property("Id")) {
        ("loaded", id) if id == name => None,
        ("loaded", id) => Some(format!("{name} is an alias; use the name {id}")),
        ("not-found", _) => Some(format!(
            "this machine has no unit {name}; install the application first"
        )),
        (state, _) => Some(format!("{name} is {state}; see systemctl status {name}")),
    }
}

/// Returns the sockets that start `unit`.
pub(crate) fn sockets(unit: &Unit) -> Vec<String> {
    let mut triggers = unit.words("TriggeredBy");
    triggers.retain(|name| name.ends_with(".socket"));
    triggers
}

/// Returns whether the sandbox can make `/var/lib` read-only.
pub(crate) fn has_read_only_state(unit: &Unit) -> bool {
    unit.property("ProtectSystem") == "strict" || !unit.property("ReadOnlyPaths").is_empty()
}

/// Returns the existing directories in which only this service keeps its data.
pub(crate) fn own_directories(application: &Application, units: &[Unit]) -> BTreeSet<PathBuf> {
    let mut directories = BTreeSet::new();
    for unit in units {
        directories.extend(unit.managed_directories().into_iter().map(|(path, _)| path));
        directories.extend(unit.paths("ReadWritePaths"));
        directories.insert(
            unit.property("WorkingDirectory")
                .trim_start_matches('!')
                .into(),
        );
    }
    // Many packages create these two themselves.
    let name = application.service.split('@').next().unwrap_or_default();
    directories.extend(["/var/lib", "/var/cache"].map(|parent| Path::new(parent).join(name)));
    directories.retain(|path| {
        let is_below = |parent: &&str| path.starts_with(parent) && path != Path::new(parent);
        let is_ours = path.starts_with("/var/lib/sqlrep-mounts");
        SHARED_PARENTS.iter().any(is_below) && !is_ours && path.is_dir()
    });
    directories
}

/// Returns the obstacles in the sandbox and the files of a service that exists.
pub(crate) fn obstacles(application: &Application, layout: &Layout, unit: &Unit) -> Vec<String> {
    let mut obstacles = match Directives::read(unit, DROP_IN) {
        Ok(directives) => in_directives(application, unit, &directives),
        Err(why) => vec![why],
    };
    obstacles.extend(in_sandbox(application, layout, unit));
    let is_own = unit.name == application.unit();
    if is_own && unit.property("Type") == "oneshot" && !unit.is_on("RemainAfterExit") {
        let why = "it ends by itself; name it in the --unit of a service that keeps running";
        obstacles.push(reject(unit, "Type", why));
    }
    if let Some(program) = unit.program().filter(|it| !it.is_file()) {
        obstacles.push(format!(
            "{} starts {}, which doesn't exist; install the application",
            unit.name,
            program.display()
        ));
    }
    obstacles
}

fn reject(unit: &Unit, key: &str, why: &str) -> String {
    format!("{} has {key}=, but {why}", unit.name)
}

fn in_directives(application: &Application, unit: &Unit, directives: &Directives) -> Vec<String> {
    let mut obstacles = Vec::new();
    for it in directives.all() {
        // An empty condition resets those of all kinds.
        let is_ours = it.key.starts_with("Environment") || it.key.starts_with("Condition");
        if it.is_later && it.value.is_empty() && is_ours {
            obstacles.push(format!(
                "{} resets {}= after sqlrep's drop-in {DROP_IN}; give it an earlier name",
                it.file, it.key
            ));
        }
    }
    if !application.fuse && !directives.allows_unix_sockets() {
        let why = "the library needs AF_UNIX; add that with systemctl edit, or use --fuse";
        obstacles.push(reject(unit, "RestrictAddressFamilies", why));
    }
    obstacles
}

fn in_sandbox(application: &Application, layout: &Layout, unit: &Unit) -> Vec<String> {
    let mut obstacles = Vec::new();
    let own = layout.0.display();
    let covers = |key: &str| unit.paths(key).iter().any(|it| layout.0.starts_with(it));
    for key in ["RootDirectory", "RootImage"] {
        if !unit.property(key).is_empty() {
            obstacles.push(reject(unit, key, &format!("that hides {own}")));
        }
    }
    if covers("InaccessiblePaths") {
        let why = format!("that hides {own}; override it with systemctl edit");
        obstacles.push(reject(unit, "InaccessiblePaths", &why));
    }
    if covers("TemporaryFileSystem") && !covers("BindPaths") {
        let why = format!("that hides {own}; add BindPaths={own} with systemctl edit");
        obstacles.push(reject(unit, "TemporaryFileSystem", &why));
    }
    if !application.fuse && covers("NoExecPaths") && !covers("ExecPaths") {
        let why = format!("the library must load; add ExecPaths={own} with systemctl edit");
        obstacles.push(reject(unit, "NoExecPaths", &why));
    }
    let is_needed = |name: &String| name == "LD_PRELOAD" || name.starts_with("SQLREP_");
    if unit.words("UnsetEnvironment").iter().any(is_needed) {
        let why = "sqlrep needs LD_PRELOAD and its own variables; override it with systemctl edit";
        obstacles.push(reject(unit, "UnsetEnvironment", why));
    }
    let listens = application.port.is_some() && unit.name == application.unit();
    if listens && unit.is_on("PrivateNetwork") && sockets(unit).is_empty() {
        let why = "--port needs the machine's network";
        obstacles.push(reject(unit, "PrivateNetwork", why));
    }
    obstacles
}

#[cfg(test)]
mod tests {
    use super::*;

    fn application() -> Application {
        Application {
            service: "notes".to_owned(),
            port: Some(8000),
            ..Application::default()
        }
    }

    /// `shown` is the output of `systemctl show`, and `later` a drop-in after sqlrep's.
    fn check(shown: &str, later: &str) -> Vec<String> {
        let directory = tempfile::tempdir().unwrap();
        let drop_in = directory.path().join("zzz-lxc-service.conf");
        std::fs::write(&drop_in, later).unwrap();
        let files = format!("FragmentPath=/dev/null\nDropInPaths={}", drop_in.display());
        let unit = Unit::new("notes.service", &format!("{files}\n{shown}"));
        obstacles(&application(), &Layout("/var/lib/local".into()), &unit)
    }

    #[test]
    fn what_systemd_runs_itself_is_no_obstacle() {
        for shown in [
            "Type=notify\nWatchdogUSec=10s\nDynamicUser=yes",
            "Type=forking\nPIDFile=/run/notes.pid",
            "Type=oneshot\nRemainAfterExit=yes",
            "PrivateNetwork=yes\nTriggeredBy=notes.socket",
            "InaccessiblePaths=-/var/lib/other\nBindPaths=/a:/b:rbind",
            "TemporaryFileSystem=/var:ro\nBindPaths=/var/lib/local:/var/lib/local:rbind",
        ] {
            let lxc = "[Service]\nProtectProc=default\nLoadCredential=\nReadWritePaths=";
            assert_eq!(check(shown, lxc), [""; 0], "{shown}");
        }
    }

    #[test]
    fn all_obstacles_are_named_with_their_directives() {
        let lines = [
            "RootDirectory=/jail",
            "InaccessiblePaths=-/var/lib",
            "TemporaryFileSystem=/var:ro",
            "NoExecPaths=/",
            "UnsetEnvironment=LD_PRELOAD",
            "PrivateNetwork=yes",
            "Type=oneshot",
        ];
        let later = ["EnvironmentFile=", "RestrictAddressFamilies=AF_INET"];
        let obstacles = check(&lines.join("\n"), &later.join("\n"));
        assert_eq!(obstacles.len(), lines.len() + later.len());
        for (obstacle, line) in obstacles.iter().zip(later.iter().chain(&lines)) {
            let key = line.split_inclusive('=').next().unwrap();
            assert!(obstacle.contains(key), "{obstacle}");
        }
    }
}
