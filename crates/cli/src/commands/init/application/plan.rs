//! Combines the flags with the set-up that the cluster's machines share.

use crate::commands::init::arguments::{ApplicationArguments, InitArguments};
use crate::commands::init::files::absolute;
use crate::services::{Application, Catalog, FORWARDED_PORT};
use std::path::PathBuf;

/// Returns the services to set up on this machine. One that the flags change has a new revision.
/// `has_own_mount` says whether the operator has mounted the default database for something else.
pub(in crate::commands::init) fn choose_services(
    arguments: &InitArguments,
    catalog: &Catalog,
    has_own_mount: bool,
) -> Result<Vec<Application>, String> {
    let flags = &arguments.application;
    let services = match &flags.service {
        Some(service) => {
            let wanted = change(service, flags, catalog, has_own_mount)?;
            let known = catalog.current().find(|it| it.service == *service);
            if !arguments.is_addition() && known.is_some_and(|known| *known != wanted) {
                return Err(format!(
                    "the cluster has set up the service {service} in another way than these \
                     flags; omit --mount and the service's other flags"
                ));
            }
            catalog.check_distinct(&wanted)?;
            vec![wanted]
        }
        None if flags.mount.len() > 1 => return Err("several --mount flags need --service".into()),
        None if flags.no_service => Vec::new(),
        None if flags.mount.is_empty() => catalog.current().cloned().collect(),
        None => match catalog.current().find(|it| !it.is_further) {
            Some(owner) => {
                return Err(format!(
                    "the cluster has set up its default database in another way, for the service \
                     {0}; omit --mount, or add --service {0} to give that a further database",
                    owner.service
                ));
            }
            None => Vec::new(),
        },
    };
    services.iter().try_for_each(Application::check)?;
    Ok(services)
}

/// Applies the flags to a service's set-up. Files are only ever added.
fn change(
    service: &str,
    flags: &ApplicationArguments,
    catalog: &Catalog,
    has_own_mount: bool,
) -> Result<Application, String> {
    let known = catalog.find(service);
    let mut wanted = match known {
        Some(known) if !known.is_removed => known.clone(),
        _ => {
            // The default database still has the data of an application that has moved out.
            let is_taken = has_own_mount || catalog.entries().iter().any(|it| !it.is_further);
            Application {
                service: service.to_owned(),
                singleton: true,
                is_further: known.map_or(is_taken, |known| known.is_further),
                ..Application::default()
            }
        }
    };
    for file in &flags.mount {
        let file = PathBuf::from(absolute(file)?);
        if !wanted.files.contains(&file) {
            wanted.files.push(file);
        }
    }
    if !flags.unit.is_empty() {
        wanted.units.clone_from(&flags.unit);
        wanted.units.retain(|unit| !unit.is_empty());
    }
    wanted.singleton = flags.singleton.unwrap_or(wanted.singleton);
    wanted.fuse = flags.fuse.unwrap_or(wanted.fuse);
    wanted.user = flags.mount_user.clone().or(wanted.user);
    // These two no longer apply if the command changes one of the choices above.
    let former_begin = wanted.begin.filter(|_| !wanted.fuse);
    wanted.begin = flags.mount_begin.clone().or(former_begin);
    let former_port = wanted.port.filter(|_| wanted.singleton);
    wanted.port = flags.port.or(former_port);
    if former_port.is_none() {
        let free = wanted.port.map(|_| catalog.free_port(service));
        wanted.forwarded = free.filter(|port| *port != FORWARDED_PORT);
    }
    if !known.is_some_and(|known| known.has_same_choices(&wanted)) {
        wanted.revision = known.map_or(0, |known| known.revision).saturating_add(1);
    }
    Ok(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        arguments: InitArguments,
    }

    fn choose(catalog: &mut Catalog, flags: &str) -> Result<Vec<Application>, String> {
        let words = ["init"].into_iter().chain(flags.split_whitespace());
        let services = choose_services(&Command::parse_from(words).arguments, catalog, false)?;
        catalog.merge(&services);
        Ok(services)
    }

    fn one(catalog: &mut Catalog, flags: &str) -> Application {
        choose(catalog, flags).unwrap().remove(0)
    }

    #[test]
    fn omitted_flags_keep_their_values_and_only_a_change_is_a_revision() {
        let catalog = &mut Catalog::default();
        let first = one(catalog, "--service a --mount /a --port 80 --unit t.timer");
        assert_eq!(one(catalog, "--service a --mount /a"), first);
        assert_eq!(one(catalog, ""), first);
        let added = one(catalog, "--service a --mount /b");
        assert_eq!(added.files, ["/a", "/b"].map(PathBuf::from));
        assert_eq!((added.revision, added.port), (2, Some(80)));
        let changed = one(catalog, "--service a --singleton=false --unit=");
        assert_eq!((changed.port, changed.units.len()), (None, 0));
        let joined = choose(catalog, "--join db1 --service a --fuse");
        assert!(joined.unwrap_err().contains("in another way"));
    }

    #[test]
    fn a_further_service_gets_its_own_port_and_never_the_default_database() {
        let catalog = &mut Catalog::default();
        let first = one(catalog, "--service a --mount /a --port 80");
        let second = one(catalog, "--service b --mount /b --port 81");
        assert_eq!(first.forward(), Some((4080, 80)));
        assert_eq!(second.forward(), Some((4081, 81)));
        assert_eq!([first.is_further, second.is_further], [false, true]);
        catalog.merge([&Application {
            is_removed: true,
            ..first
        }]);
        assert_eq!(choose(catalog, "").unwrap(), [second]);
        assert!(one(catalog, "--service c --mount /c").is_further);
        assert!(!one(catalog, "--service a --mount /a").is_further);
        assert!(
            choose(catalog, "--service d")
                .unwrap_err()
                .contains("needs --mount")
        );
    }
}
