//! What `sqlrep init` has changed for the applications on this machine.
//!
//! `services.json` has the services, and gives the node their mounts. `application.json` has a
//! mount without a service, or the one service of release 0.1.7, whose mounts are in `sqlrep.toml`.

use super::{Application, Attributes, Owner};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

const BYTES_MAX: u64 = 1 << 20;

#[derive(Default)]
pub(crate) struct Records {
    pub(crate) services: Vec<Installed>,
    /// The service that still starts under the supervisor, as release 0.1.7 set it up.
    pub(crate) wrapped: Option<Installed>,
    pub(crate) plain: Option<PlainMount>,
}

/// A service on this machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Installed {
    pub(crate) application: Application,
    pub(crate) files: Vec<FormerFile>,
    /// The units that have sqlrep's drop-in, starting with the service's own.
    pub(crate) units: Vec<String>,
}

/// The contents of `application.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PlainMount {
    /// Only release 0.1.7 wrote one.
    pub(crate) application: Option<Application>,
    pub(crate) files: Vec<FormerFile>,
    /// The owner and the mode of a directory that was given to the node.
    pub(crate) directory: Option<(Owner, u32)>,
}

/// A file as it was before it became a mount, or as the application would have created it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FormerFile {
    pub(crate) path: PathBuf,
    /// Without one, root gives the file to the owner of its directory.
    pub(crate) owner: Option<Owner>,
    #[serde(flatten)]
    pub(crate) attributes: Attributes,
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<T, String> {
    let text = sqlrep_access::read_text(path, BYTES_MAX).map_err(|error| error.to_string())?;
    serde_json::from_str(&text).map_err(|error| format!("invalid {}: {error}", path.display()))
}

impl Records {
    pub(crate) const SERVICES: &str = "services.json";
    pub(crate) const PLAIN: &str = "application.json";

    pub(crate) fn read_services(file: &Path) -> Result<Vec<Installed>, String> {
        let services: Vec<Installed> = read(file)?;
        let checked = services.iter().try_for_each(|it| it.application.check());
        checked.map_err(|why| format!("invalid {}: {why}", file.display()))?;
        Ok(services)
    }

    pub(crate) fn read(directory: &Path) -> Result<Self, String> {
        let mut records = Self::default();
        let [services, plain] = [Self::SERVICES, Self::PLAIN].map(|name| directory.join(name));
        if services.exists() {
            records.services = Self::read_services(&services)?;
        }
        if plain.exists() {
            let mut plain: PlainMount = read(&plain)?;
            match plain.application.take() {
                None => records.plain = Some(plain),
                Some(application) => {
                    records.wrapped = Some(Installed {
                        units: vec![application.unit()],
                        files: plain.files,
                        application,
                    });
                }
            }
        }
        Ok(records)
    }

    /// Returns each service once, although an interrupted conversion leaves two records.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Installed> {
        let is_converted = |wrapped: &Installed| {
            let mut services = self.services.iter();
            services.any(|it| it.application.service == wrapped.application.service)
        };
        let wrapped = self.wrapped.iter().filter(move |it| !is_converted(it));
        self.services.iter().chain(wrapped)
    }

    pub(crate) fn find(&self, service: &str) -> Option<&Installed> {
        self.all().find(|it| it.application.service == service)
    }

    /// Like [`find`](Self::find), with an error that names the other services.
    pub(crate) fn require(&self, service: &str) -> Result<&Installed, String> {
        self.find(service).ok_or_else(|| {
            let known = Vec::from_iter(self.all().map(|it| &*it.application.service));
            match known.is_empty() {
                true => "sqlrep init has set up no service on this machine".to_owned(),
                false => format!(
                    "sqlrep init hasn't set up {service} on this machine, but only {}",
                    known.join(", ")
                ),
            }
        })
    }

    pub(crate) fn is_wrapped(&self, service: &str) -> bool {
        (self.wrapped.as_ref()).is_some_and(|it| it.application.service == service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: &str = r#""files":[{"path":"/a","owner":[1,2],"mode":416,"is_wal":true}]"#;
    const CHOICES: &str = concat!(
        r#""service":"s","files":["/a"],"singleton":true,"fuse":false,"port":80,"user":"u","#,
        r#""begin":"deferred","attributes":{"/a":{"mode":416,"is_wal":true}}"#
    );

    /// The secret and the cluster's setting have the same encoding of `application`.
    #[test]
    fn encodings_are_stable() {
        let directory = tempfile::tempdir().unwrap();
        let read = |name: &str, text: &str| {
            std::fs::write(directory.path().join(name), text).unwrap();
            Records::read(directory.path()).unwrap()
        };
        let plain = format!(r#"{{"application":null,{FILES},"directory":[[3,4],493]}}"#);
        let records = read(Records::PLAIN, &plain);
        assert_eq!(serde_json::to_string(&records.plain).unwrap(), plain);

        let wrapped = format!(r#"{{"application":{{{CHOICES}}},{FILES},"directory":null}}"#);
        let records = read(Records::PLAIN, &wrapped);
        assert!(records.is_wrapped("s") && records.plain.is_none());
        assert_eq!(records.require("s").unwrap().units, ["s.service"]);

        let added = r#""units":["t.timer"],"is_further":true,"forwarded":4081,"revision":2"#;
        let units = r#""units":["s.service","t.service"]"#;
        let services = format!(r#"[{{"application":{{{CHOICES},{added}}},{FILES},{units}}}]"#);
        let records = read(Records::SERVICES, &services);
        assert_eq!(serde_json::to_string(&records.services).unwrap(), services);
        assert_eq!(records.all().count(), 1);
        assert!(records.require("t").unwrap_err().ends_with("only s"));
    }
}
