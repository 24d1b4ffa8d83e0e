//! The set-up of all services of a cluster.
//!
//! The cluster's setting `services`, each secret and each machine have a copy, and any of them can
//! be outdated. For each service, the entry with the highest revision counts.

use super::{Application, FORWARDED_PORT};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Catalog(Vec<Application>);

impl Catalog {
    /// Parses the value of the cluster's setting.
    pub(crate) fn decode(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(text).map_err(|error| format!("invalid setting services: {error}"))
    }

    pub(crate) fn encode(&self) -> String {
        serde_json::to_string(self).expect("the paths of a set-up are valid UTF-8")
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds entries, each of which wins over an equal revision.
    pub(crate) fn merge<'a>(&mut self, others: impl IntoIterator<Item = &'a Application>) {
        for other in others {
            match self.0.iter_mut().find(|it| it.service == other.service) {
                Some(own) if own.revision > other.revision => {}
                Some(own) => own.clone_from(other),
                None => self.0.push(other.clone()),
            }
        }
    }

    /// Returns all entries, including those of the services that have moved out.
    pub(crate) fn entries(&self) -> &[Application] {
        &self.0
    }

    pub(crate) fn current(&self) -> impl Iterator<Item = &Application> {
        self.0.iter().filter(|it| !it.is_removed)
    }

    pub(crate) fn find(&self, service: &str) -> Option<&Application> {
        self.0.iter().find(|it| it.service == service)
    }

    /// Returns the first port for forwarding that no other service than `service` uses.
    pub(crate) fn free_port(&self, service: &str) -> u16 {
        let others = self.current().filter(|it| it.service != service);
        let pairs = others.filter_map(Application::forward);
        let used = Vec::from_iter(pairs.flat_map(<[u16; 2]>::from));
        let free = (FORWARDED_PORT..u16::MAX).find(|port| !used.contains(port));
        free.expect("a cluster has fewer services than ports")
    }

    /// Fails if `application` would share a name, a file or a port with another service.
    pub(crate) fn check_distinct(&self, application: &Application) -> Result<(), String> {
        for other in self.current() {
            if other.service == application.service {
                continue;
            }
            let file = application.files.iter().find(|it| other.files.contains(it));
            let port = application.port.filter(|port| {
                (other.forward()).is_some_and(|pair| <[u16; 2]>::from(pair).contains(port))
            });
            let shared = (file.map(|it| it.display().to_string()))
                .or(port.map(|port| format!("port {port}")))
                .or((other.name() == application.name()).then(|| other.name()));
            if let Some(shared) = shared {
                return Err(format!(
                    "{shared} belongs to the service {}; to let a further unit use that service's \
                     databases, add --unit to its set-up",
                    other.service
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(service: &str, revision: u64, port: u16) -> Application {
        Application {
            service: service.to_owned(),
            files: vec![format!("/{service}.db").into()],
            port: Some(port),
            revision,
            ..Application::default()
        }
    }

    #[test]
    fn the_newest_entry_of_each_service_counts() {
        let mut catalog = Catalog::default();
        catalog.merge(&[entry("a", 2, 1), entry("b", 1, 2)]);
        let removed = Application {
            is_removed: true,
            ..entry("b", 2, 2)
        };
        catalog.merge(&[
            entry("a", 1, 3),
            removed,
            entry("c", 0, 4),
            entry("b", 1, 2),
        ]);
        let ports = Vec::from_iter(catalog.current().filter_map(|it| it.port));
        assert_eq!(ports, [1, 4]);
        assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog));
    }

    #[test]
    fn services_share_no_port_and_no_file() {
        let mut catalog = Catalog::default();
        catalog.merge(&[entry("a", 1, 4081)]);
        assert_eq!(catalog.free_port("a"), 4080);
        assert_eq!(catalog.free_port("b"), 4082);
        assert_eq!(catalog.check_distinct(&entry("b", 1, 80)), Ok(()));
        assert!(catalog.check_distinct(&entry("b", 1, 4080)).is_err());
        let same_file = Application {
            service: "b".to_owned(),
            ..entry("a", 1, 80)
        };
        assert!(catalog.check_distinct(&same_file).is_err());
    }
}
