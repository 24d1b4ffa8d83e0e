//! Proposes the timers and further services that may use a service's databases.

use super::units::Units;
use crate::services::{Application, Records, suitability};
use crate::systemd::{self, Unit, output_of};
use std::collections::BTreeSet;
use std::path::Path;

/// Returns the files of the package that has `file`, or nothing if no package has it.
fn files_of_package(file: &str) -> String {
    // dpkg knows a unit under the path in its package, which may be either of these.
    let paths = [file, file.strip_prefix("/usr").unwrap_or(file)];
    let owner = paths
        .iter()
        .find_map(|it| output_of("dpkg-query", &["-S", it]).ok());
    let listed = match owner.as_ref().and_then(|it| it.split_once(": ")) {
        Some((package, _)) => output_of("dpkg-query", &["-L", package]),
        None => output_of("rpm", &["--query", "--list", "--file", file]),
    };
    listed.unwrap_or_default()
}

/// Returns the units of the service's package, and the timers that run as its `user`.
fn candidates(units: &Units, user: &str) -> Result<BTreeSet<String>, String> {
    let listed = files_of_package(units.own().property("FragmentPath"));
    let paths = listed.lines().map(Path::new);
    let in_system = paths.filter(|it| it.parent().is_some_and(|it| it.ends_with("systemd/system")));
    let names = in_system.filter_map(|it| it.file_name()?.to_str());
    let mut packaged = Vec::from_iter(names.map(str::to_owned));
    packaged.retain(|name| name.ends_with(".service") || name.ends_with(".timer"));

    let timers = systemd::control(&["list-unit-files", "--type=timer", "--no-legend"])?;
    let timers = timers.lines().filter_map(|line| line.split(' ').next());
    let mut timers = Vec::from_iter(timers.map(str::to_owned));
    for names in [&mut packaged, &mut timers] {
        names.retain(|name| !name.contains("@."));
    }

    let own = units.names();
    let mut found = BTreeSet::from_iter(packaged.iter().cloned());
    for timer in Unit::show_all(&timers)? {
        let started = timer.property("Triggers").to_owned();
        // The timer stands for its service.
        found.remove(&started);
        if own.contains(&started) {
            found.remove(&timer.name);
        } else if user != "root" && !started.is_empty() && Unit::show(&started)?.user() == user {
            found.insert(timer.name);
        }
    }
    found.retain(|name| !own.contains(name));
    let shown = Unit::show_all(&Vec::from_iter(found))?.into_iter();
    let usable = shown.filter(|unit| suitability::absence(unit).is_none());
    Ok(usable.map(|unit| unit.name).collect())
}

/// Returns a note with the command that adds the candidates, if there are any.
pub(super) fn propose(
    application: &Application,
    units: &Units,
    records: &Records,
) -> Result<Option<String>, String> {
    let user = application.user.as_deref().unwrap_or(units.own().user());
    let mut candidates = candidates(units, user)?;
    candidates.retain(|name| !records.all().any(|other| other.units.contains(name)));
    if candidates.is_empty() {
        return Ok(None);
    }
    let all = application.units.iter().chain(&candidates);
    let flags = Vec::from_iter(all.map(|unit| format!("--unit {unit}")));
    Ok(Some(format!(
        "These units are of the same package or user, but can't open the databases: {}.\n\
         If they need them, repeat this before you start the service:\n  sqlrep init --service {} {}",
        Vec::from_iter(candidates.iter().map(String::as_str)).join(", "),
        application.service,
        flags.join(" ")
    )))
}
