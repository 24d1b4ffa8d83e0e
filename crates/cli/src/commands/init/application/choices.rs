//! The choices for an application's service, which are the same on all machines. They have the
//! names and defaults of the Helm chart's value `app`.

use crate::commands::init::arguments::ApplicationArguments;
use crate::commands::init::files::absolute;
use crate::commands::mount::check_distinct_names;
use serde::{Deserialize, Serialize};
use sqlrep_service::catalog::check_name;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The port that every machine forwards to a singleton.
pub(super) const FORWARDED_PORT: u16 = 4080;

const LOCAL_DIRECTORY: &str = "/var/lib/sqlrep-mounts";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::commands::init) struct Application {
    pub(in crate::commands::init) service: String,
    /// The first is the default database, and each other has the name of its file.
    pub(super) files: Vec<PathBuf>,
    pub(super) singleton: bool,
    pub(super) fuse: bool,
    pub(super) port: Option<u16>,
    /// The value of `--mount-user`.
    pub(super) user: Option<String>,
    /// The value of `--mount-begin`.
    pub(super) begin: Option<String>,
    /// The attributes of the files that were moved in.
    pub(super) attributes: BTreeMap<PathBuf, Attributes>,
}

/// What the cluster doesn't store of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attributes {
    pub(super) mode: u32,
    pub(super) is_wal: bool,
}

impl Default for Attributes {
    fn default() -> Self {
        Self {
            mode: 0o600,
            is_wal: false,
        }
    }
}

pub(super) fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|it| it.to_str()).unwrap_or("")
}

impl Application {
    /// Returns `None` without `--service`.
    pub(in crate::commands::init) fn from_flags(
        flags: &ApplicationArguments,
    ) -> Result<Option<Self>, String> {
        let Some(service) = &flags.service else {
            if flags.mount.len() > 1 {
                return Err("several --mount flags need --service".to_owned());
            }
            return Ok(None);
        };
        let mut files = Vec::new();
        for file in &flags.mount {
            let text = absolute(file)?;
            let is_special = |letter: char| letter.is_control() || ":$=".contains(letter);
            if text.contains(is_special) || text.ends_with('/') || file.file_name().is_none() {
                return Err(format!(
                    "invalid --mount {text:?}: expected the path of a file, without :, $ or ="
                ));
            }
            if !files.is_empty() {
                let invalid = |error| format!("invalid --mount {text:?}: {error}");
                check_name(file_name(file)).map_err(invalid)?;
            }
            files.push(PathBuf::from(text));
        }
        check_distinct_names(files.iter().map(PathBuf::as_path))?;
        let singleton = flags.singleton.unwrap_or(true);
        if flags.port.is_some() && !singleton {
            return Err(
                "--port forwards to a singleton; with --singleton=false, omit it, and send \
                 clients to the application's own port on each machine"
                    .to_owned(),
            );
        }
        let fuse = flags.fuse.unwrap_or(false);
        if fuse && flags.mount_begin.is_some() {
            return Err("--mount-begin has no effect with --fuse; omit it".to_owned());
        }
        if flags.port == Some(FORWARDED_PORT) {
            return Err(format!(
                "sqlrep listens on port {FORWARDED_PORT}; give --port the application's own port"
            ));
        }
        Ok(Some(Self {
            service: service.clone(),
            files,
            singleton,
            fuse,
            port: flags.port,
            user: flags.mount_user.clone(),
            begin: flags.mount_begin.clone(),
            attributes: BTreeMap::new(),
        }))
    }

    /// The inverse of [`from_flags`](Self::from_flags).
    pub(in crate::commands::init) fn to_flags(&self) -> ApplicationArguments {
        ApplicationArguments {
            service: Some(self.service.clone()),
            mount: self.files.clone(),
            singleton: Some(self.singleton),
            fuse: Some(self.fuse),
            port: self.port,
            no_service: false,
            mount_user: self.user.clone(),
            mount_begin: self.begin.clone(),
        }
    }

    /// Returns whether the same flags would give `other`.
    pub(in crate::commands::init) fn has_same_flags(&self, other: &Self) -> bool {
        let attributes = other.attributes.clone();
        *other
            == Self {
                attributes,
                ..self.clone()
            }
    }

    /// Returns the words that precede the program's own command.
    pub(super) fn wrapper(&self, layout: &Layout, helper: Option<&str>) -> Vec<String> {
        let mut words = match self.fuse {
            true => vec![
                "mount".to_owned(),
                format!("--local-dir={}", layout.daemon().display()),
            ],
            false => vec![
                "run".to_owned(),
                format!("--marker-dir={}", layout.markers().display()),
            ],
        };
        if self.singleton {
            words.push(format!("--singleton={}", self.service));
        }
        words.extend(
            self.port
                .map(|it| format!("--forward={FORWARDED_PORT}:{it}")),
        );
        if self.fuse {
            words.extend(helper.map(|socket| format!("--helper={socket}")));
            for file in &self.files {
                words.push(layout.marker(file).display().to_string());
                words.push(file.display().to_string());
            }
        }
        words
    }

    /// Returns the variables that the library needs.
    pub(super) fn variables(&self, layout: &Layout) -> Vec<(&'static str, String)> {
        if self.fuse {
            return Vec::new();
        }
        let files = Vec::from_iter(self.files.iter().map(|it| it.display().to_string()));
        let cache = layout.library().display().to_string();
        vec![
            ("SQLREP_MARKERS", files.join(":")),
            (crate::commands::library::CACHE_VARIABLE, cache),
        ]
    }
}

/// The directories on each machine's own disk that the application's links lead to.
pub(super) struct Layout(pub(super) PathBuf);

impl Layout {
    /// Returns the layout for the configuration in `directory`.
    pub(super) fn of(directory: &Path, is_service: bool) -> Result<Self, String> {
        Ok(Self(match is_service {
            true => LOCAL_DIRECTORY.into(),
            false => absolute(&directory.join("mounts"))?.into(),
        }))
    }

    /// Only the application's user and the node can enter it.
    pub(super) fn markers(&self) -> PathBuf {
        self.0.join("markers")
    }

    pub(super) fn daemon(&self) -> PathBuf {
        self.0.join("fuse")
    }

    pub(super) fn library(&self) -> PathBuf {
        self.0.join("library")
    }

    pub(super) fn marker(&self, file: &Path) -> PathBuf {
        self.markers().join(file_name(file))
    }

    /// Returns the target of the link at `file`.
    pub(super) fn target(&self, file: &Path, fuse: bool) -> PathBuf {
        match fuse {
            #[cfg(target_os = "linux")]
            true => sqlrep_fuse::link_target(file, &self.daemon()),
            _ => self.marker(file),
        }
    }

    /// Returns whether `file` is a link into this layout.
    pub(super) fn is_linked(&self, file: &Path) -> bool {
        let targets = [false, true].map(|fuse| self.target(file, fuse));
        file.read_link().is_ok_and(|it| targets.contains(&it))
    }
}
