//! Finds and checks the units that belong to a service.

use super::drop_in::Target;
use crate::commands::library::check_loads_library;
use crate::output::terminal;
use crate::services::{Application, DROP_IN, Layout, Runtime, suitability};
use crate::systemd::{self, Directives, Unit};
use std::path::Path;

/// The units that get a drop-in, starting with the service's own.
pub(super) struct Units(pub(super) Vec<Unit>);

impl Units {
    /// A timer stands for the service that it starts, and each service brings its sockets. Fails
    /// without the service's own unit. Any other that can't be used adds to the `obstacles`.
    pub(super) fn find(
        application: &Application,
        obstacles: &mut Vec<String>,
    ) -> Result<Self, String> {
        let mut pending = vec![application.unit()];
        pending.extend(application.units.iter().cloned());
        let mut units = Vec::<Unit>::new();
        while !pending.is_empty() {
            let names = std::mem::take(&mut pending);
            for unit in Unit::show_all(&names)? {
                let is_stale = unit.property("NeedDaemonReload") == "yes";
                let stale = || format!("{} has changed; run systemctl daemon-reload", unit.name);
                if let Some(why) = suitability::absence(&unit).or_else(|| is_stale.then(stale)) {
                    if units.is_empty() {
                        return Err(why);
                    }
                    obstacles.push(why);
                } else if !unit.is_socket() && !unit.name.ends_with(".service") {
                    pending.extend(unit.words("Triggers"));
                } else if !units.iter().any(|it| it.name == unit.name) {
                    pending.extend(suitability::sockets(&unit));
                    pending.extend(socket_with_name_of(&unit)?);
                    units.push(unit);
                }
            }
        }
        Ok(Self(units))
    }

    pub(super) fn own(&self) -> &Unit {
        &self.0[0]
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.0.iter().map(|unit| unit.name.clone()).collect()
    }

    pub(super) fn services(&self) -> impl Iterator<Item = &Unit> {
        self.0.iter().filter(|unit| !unit.is_socket())
    }

    /// Returns what each drop-in depends on.
    pub(super) fn targets(&self) -> Result<Vec<Target>, String> {
        let restarts = Directives::read(self.own(), DROP_IN)?.restarts();
        let target = |unit: &Unit| Target {
            name: unit.name.clone(),
            is_read_only: suitability::has_read_only_state(unit),
            needs_restart: unit.name == self.own().name && !restarts,
        };
        Ok(self.0.iter().map(target).collect())
    }

    /// `is_wrapped` says whether the drop-in of release 0.1.7 still hides the service's program.
    pub(super) fn obstacles(
        &self,
        application: &Application,
        layout: &Layout,
        is_wrapped: bool,
    ) -> Vec<String> {
        let mut obstacles = Vec::new();
        for unit in self.services() {
            obstacles.extend(suitability::obstacles(application, layout, unit));
            let is_hidden = is_wrapped && unit.name == self.own().name;
            if let Some(program) = unit.program().filter(|it| it.is_file() && !is_hidden) {
                obstacles.extend(check_program(application, unit, &program).err());
            }
        }
        if application.fuse && !Path::new("/dev/fuse").exists() {
            obstacles.push("--fuse needs /dev/fuse; load the kernel's module fuse".to_owned());
        }
        obstacles
    }
}

/// systemd lists only the sockets that it has loaded, which a stopped and disabled one isn't.
fn socket_with_name_of(unit: &Unit) -> Result<Option<String>, String> {
    let Some(stem) = unit.name.strip_suffix(".service") else {
        return Ok(None);
    };
    let socket = Unit::show(&format!("{stem}.socket"))?;
    Ok((socket.property("Triggers") == unit.name).then_some(socket.name))
}

fn check_program(application: &Application, unit: &Unit, program: &Path) -> Result<(), String> {
    if program.ends_with("sqlrep") {
        return Err(format!(
            "{} already runs sqlrep; restore the application's own ExecStart=",
            unit.name
        ));
    }
    if application.fuse {
        return Ok(());
    }
    if let Some(doubt) = check_loads_library(program).map_err(|why| format!("{why}; add --fuse"))? {
        terminal::note(&format!(
            "warning: {doubt}; if the application reports \"file is not a database\", repeat this \
             command with --fuse\n"
        ));
    }
    Ok(())
}

/// Fails if one of a service's `units` or tasks runs, or if the service stands by.
pub(super) fn check_stopped(application: &Application, units: &[String]) -> Result<(), String> {
    let tasks = Runtime::of(application).task_unit("*");
    let tasks = systemd::control(&["list-units", "--plain", "--no-legend", &tasks])?;
    if let Some(task) = tasks.split_whitespace().next() {
        return Err(format!(
            "a command of sqlrep exec is running as {task}; wait until it has ended"
        ));
    }
    let mut running = Unit::show_all(units)?;
    running.retain(|unit| !unit.is_down());
    let mut names = Vec::from_iter(running.into_iter().map(|unit| unit.name));
    let state = match names.first() {
        Some(first) => format!("{first} is running"),
        None if Unit::show(&Runtime::of(application).intent_unit())?.is_down() => return Ok(()),
        None => format!("{} is standing by", application.unit()),
    };
    if !names.contains(&application.unit()) {
        names.insert(0, application.unit());
    }
    let names = names.join(" ");
    Err(format!(
        "{state}; stop it first with systemctl stop {names}"
    ))
}
