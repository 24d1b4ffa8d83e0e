//! The user that opens a service's databases.

use super::Application;
use crate::systemd::{Unit, output_of};
use xxhash_rust::xxh3::xxh3_64;

/// A user and a group.
pub(crate) type Owner = (u32, u32);

/// Returns a user's ID and primary group. `id` also knows the users of a directory service.
pub(crate) fn look_up(name: &str) -> Result<Owner, String> {
    let id = |flag: &str| {
        let number = output_of("id", &[flag, "--", name]).ok();
        let number = number.and_then(|it| it.trim().parse().ok());
        number.ok_or_else(|| format!("this machine has no user {name:?}"))
    };
    Ok((id("-u")?, id("-g")?))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Account {
    /// Without a unit or `--mount-user`, the application has the user of this process.
    Own,
    User(Owner),
    /// A user with `DynamicUser=` has no lasting ID, so it gets access through this group.
    Group(String),
}

impl Account {
    pub(crate) fn of(application: &Application, unit: Option<&Unit>) -> Result<Self, String> {
        let given = application.user.as_deref().map(look_up).transpose()?;
        let Some(unit) = unit else {
            return Ok(given.map_or(Self::Own, Self::User));
        };
        let different = || {
            format!(
                "--mount-user differs from the user of {}; omit it",
                unit.name
            )
        };
        if unit.is_on("DynamicUser") {
            // A group's name has at most 32 characters.
            let hash = xxh3_64(application.service.as_bytes());
            let group = Self::Group(format!("sqlrep-{hash:016x}"));
            return given.map_or(Ok(group), |_| Err(different()));
        }
        let starter = look_up(unit.user())?;
        match given {
            // Only root can change to another user.
            Some(given) if given.0 != starter.0 && starter.0 != 0 => Err(different()),
            given => Ok(Self::User(given.unwrap_or(starter))),
        }
    }

    pub(crate) const fn owner(&self) -> Option<Owner> {
        match self {
            Self::User(owner) => Some(*owner),
            _ => None,
        }
    }
}
