//! The users file: user names, passwords and permissions.

use crate::databases::{DEFAULT_DATABASE, matches_any};
use crate::{AccessError, text};
use argon2::PasswordHash;
use ring::hmac;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// The user name whose permissions apply to all clients, including anonymous ones.
pub(super) const WILDCARD_USER: &str = "*";

/// The permission to read the change feed.
pub(super) const CHANGES: &str = "changes";

/// The permission to list and cancel the statements of all users.
pub(super) const ACTIVITY: &str = "activity";

/// The permission to list, create, rename and delete databases.
pub(super) const MANAGE_DATABASES: &str = "manage-databases";

/// The permission to list and change the replicated users.
pub(super) const MANAGE_USERS: &str = "manage-users";

/// The permissions that aren't a [`Permission`], because a new variant would break programs that
/// match on that enum.
const ADDED: [&str; 4] = [CHANGES, ACTIVITY, MANAGE_DATABASES, MANAGE_USERS];

/// A permission, as defined by rqlite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// All permissions.
    All,
    /// Join the cluster as any kind of node.
    Join,
    /// Join the cluster as a read replica.
    JoinReadOnly,
    /// The newer name of [`JoinReadOnly`](Self::JoinReadOnly).
    JoinReadReplica,
    /// Remove a node.
    Remove,
    /// Write to the database.
    Execute,
    /// Read from the database.
    Query,
    /// Read node status and metrics.
    Status,
    /// Check whether a node is ready.
    Ready,
    /// Download a backup of the database.
    Backup,
    /// Load a whole database.
    Load,
    /// Trigger a checkpoint, which compacts the log.
    Snapshot,
    /// Transfer leadership, promote and demote members, and change cluster settings.
    LeaderOps,
    /// Open the web console.
    Ui,
}

impl Permission {
    const NAMES: [(&'static str, Self); 14] = [
        ("all", Self::All),
        ("join", Self::Join),
        ("join-read-only", Self::JoinReadOnly),
        ("join-read-replica", Self::JoinReadReplica),
        ("remove", Self::Remove),
        ("execute", Self::Execute),
        ("query", Self::Query),
        ("status", Self::Status),
        ("ready", Self::Ready),
        ("backup", Self::Backup),
        ("load", Self::Load),
        ("snapshot", Self::Snapshot),
        ("leader-ops", Self::LeaderOps),
        ("ui", Self::Ui),
    ];

    const fn concerns_database(self) -> bool {
        matches!(
            self,
            Self::Execute | Self::Query | Self::Backup | Self::Load
        )
    }

    fn from_name(name: &str) -> Option<Self> {
        let found = Self::NAMES.iter().find(|(known, _)| *known == name);
        found.map(|(_, permission)| *permission)
    }
}

/// An element of the file, and the record of a replicated user.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Entry {
    pub(super) username: String,
    #[serde(default)]
    pub(super) password: String,
    #[serde(default)]
    pub(super) perms: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) database: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) databases: Option<Vec<String>>,
}

impl Entry {
    pub(super) fn check(&self) -> Result<(), String> {
        let name = &self.username;
        if self.password.starts_with("$argon2") && PasswordHash::new(&self.password).is_err() {
            return Err(format!(
                "the password hash of user {name:?} is invalid; generate a new one with \
                 `sqlrep password`"
            ));
        }
        let known = [&Permission::NAMES.map(|(known, _)| known)[..], &ADDED].concat();
        if let Some(word) = self
            .perms
            .iter()
            .find(|word| !known.contains(&word.as_str()))
        {
            return Err(format!(
                "user {name:?} has the unknown permission {word:?}; valid permissions are {}",
                known.join(", ")
            ));
        }
        let is_limited = self.database.is_some() || self.databases.is_some();
        if is_limited && self.perms.iter().any(|word| word == MANAGE_USERS) {
            return Err(format!(
                "user {name:?} can't be limited to some databases, because {MANAGE_USERS} gives \
                 access to all of them"
            ));
        }
        Ok(())
    }

    /// Returns the name and the user.
    pub(super) fn into_user(self) -> (String, User) {
        let is_listed = |added: &&str| self.perms.iter().any(|word| word == added);
        let user = User {
            permissions: (self.perms.iter())
                .filter_map(|word| Permission::from_name(word))
                .collect(),
            added: ADDED.into_iter().filter(is_listed).collect(),
            password: self.password,
            database: self.database,
            databases: self.databases,
        };
        (self.username, user)
    }
}

pub(super) struct User {
    /// An Argon2 hash or a plaintext password.
    pub(super) password: String,
    permissions: BTreeSet<Permission>,
    /// The user's permissions among [`ADDED`], in that order.
    added: Vec<&'static str>,
    /// The database that the user's requests concern unless they select another one.
    database: Option<String>,
    /// Patterns for the other databases that the permissions apply to.
    databases: Option<Vec<String>>,
}

impl User {
    fn granted(&self) -> Vec<&'static str> {
        let names = Permission::NAMES.iter();
        let granted = names.filter(|(_, one)| self.permissions.contains(one));
        granted
            .map(|(name, _)| name)
            .chain(&self.added)
            .copied()
            .collect()
    }

    /// Returns everything but the password.
    pub(super) fn describe(&self, name: &str, source: &str) -> serde_json::Value {
        serde_json::json!({
            "username": name,
            "source": source,
            "perms": self.granted(),
            "database": self.database,
            "databases": self.databases,
        })
    }

    fn has_all(&self) -> bool {
        self.permissions.contains(&Permission::All)
    }

    fn reaches(&self, database: &str) -> bool {
        let is_administrator = self.has_all() || self.added.contains(&MANAGE_DATABASES);
        match (self.database.as_deref(), &self.databases) {
            (None, None) => is_administrator || database == DEFAULT_DATABASE,
            (own, patterns) => {
                own == Some(database)
                    || matches_any(patterns.as_deref().unwrap_or_default(), database)
            }
        }
    }
}

/// The users by which a request is checked.
pub(super) struct UserTable {
    pub(super) users: Arc<BTreeMap<String, User>>,
    /// The request's user, if that is a replicated one.
    replicated: Option<(String, User)>,
    /// An HMAC key derived from all names, passwords and permissions. It doesn't depend on the
    /// file's formatting or order.
    pub(super) key: hmac::Key,
    /// Whether any user has a `database`.
    pub(super) has_own_databases: bool,
}

fn derive_key(users: &BTreeMap<String, User>) -> hmac::Key {
    let fields = |(name, user): (&String, &User)| {
        let granted = user.granted();
        match (&user.database, &user.databases) {
            // Earlier releases derive the same key.
            (None, None) => serde_json::json!([name, user.password, granted]),
            scope => serde_json::json!([name, user.password, granted, scope]),
        }
    };
    let canonical: serde_json::Value = users.iter().map(fields).collect();
    hmac::Key::new(hmac::HMAC_SHA256, canonical.to_string().as_bytes())
}

/// Returns the cause of a parser error without any value, because a value may be a password.
pub(super) fn describe(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let cause = message.rsplit_once(" at line ");
    let cause = cause.map_or(&*message, |(cause, _)| cause);
    if let Some(rest) = cause.strip_prefix("unknown field `") {
        // After a typo such as `"password:secret"`, the value is part of the key.
        let mut name = rest.split(|c: char| !c.is_alphanumeric() && !"-_".contains(c));
        return format!("unknown key `{}`", name.next().unwrap_or_default());
    }
    // Only errors about the type or range of a value quote that value.
    if error.is_data() && cause.starts_with("invalid ") {
        return "a value has the wrong type".to_owned();
    }
    cause.to_owned()
}

impl UserTable {
    pub(super) fn read(path: &Path) -> Result<Self, AccessError> {
        let table = Self::parse(&text::read(path)?).map_err(|what| AccessError::Content {
            path: path.to_owned(),
            what,
        })?;
        // rqlite accepts users without a password, so this is only a warning.
        for user in table.users_without_password() {
            tracing::warn!(
                user,
                file = %path.display(),
                "user has no password: anyone who knows the name can log in"
            );
        }
        Ok(table)
    }

    fn users_without_password(&self) -> impl Iterator<Item = &str> {
        let users = self.users.iter();
        users
            .filter(|(name, user)| *name != WILDCARD_USER && user.password.is_empty())
            .map(|(name, _)| name.as_str())
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let entries: Vec<Entry> = serde_json::from_str(text).map_err(|error| {
            format!(
                "line {}, column {}: invalid users file: {}; expected a list such as \
                 [{{\"username\": \"ann\", \"password\": \"…\", \"perms\": [\"query\"]}}]",
                error.line(),
                error.column(),
                describe(&error)
            )
        })?;
        let mut users = BTreeMap::new();
        for entry in entries {
            entry.check()?;
            let (name, user) = entry.into_user();
            if users.insert(name.clone(), user).is_some() {
                return Err(format!("user {name:?} is listed twice"));
            }
        }
        let key = derive_key(&users);
        let has_own_databases = users.values().any(|user| user.database.is_some());
        Ok(Self {
            users: Arc::new(users),
            replicated: None,
            key,
            has_own_databases,
        })
    }

    pub(super) fn with_replicated(&self, entry: Entry) -> Self {
        Self {
            users: self.users.clone(),
            replicated: Some(entry.into_user()),
            key: self.key.clone(),
            has_own_databases: self.has_own_databases,
        }
    }

    fn get(&self, name: &str) -> Option<&User> {
        let replicated = self.replicated.as_ref().filter(|(own, _)| own == name);
        self.users.get(name).or(replicated.map(|(_, user)| user))
    }

    /// Returns whether all clients have this permission for `database`.
    pub(super) fn allows_anyone(&self, need: Permission, database: &str) -> bool {
        self.allows(WILDCARD_USER, need, database)
    }

    /// Returns whether the authenticated `user` has this permission. `database` matters only if the
    /// permission concerns a database.
    pub(super) fn allows(&self, user: &str, need: Permission, database: &str) -> bool {
        self.with_wildcard(user).any(|user| {
            (user.permissions.contains(&need) || user.has_all())
                && (!need.concerns_database() || user.reaches(database))
        })
    }

    /// Returns whether the authenticated `user`, or without a user any client, has one of the
    /// [`ADDED`] permissions, for `database` if there is one.
    pub(super) fn allows_added(
        &self,
        user: Option<&str>,
        need: &'static str,
        database: Option<&str>,
    ) -> bool {
        self.with_wildcard(user.unwrap_or(WILDCARD_USER))
            .any(|user| {
                let is_limited = user.database.is_some() || user.databases.is_some();
                (user.added.contains(&need) || user.has_all())
                    && !(need == MANAGE_USERS && is_limited)
                    && database.is_none_or(|database| user.reaches(database))
            })
    }

    /// Returns whether the authenticated `user`, or else any client, may know of `database`.
    pub(super) fn shows(&self, user: Option<&str>, database: &str) -> bool {
        let name = user.unwrap_or(WILDCARD_USER);
        let mut own = Permission::NAMES
            .iter()
            .filter(|(_, it)| it.concerns_database());
        own.any(|(_, need)| self.allows(name, *need, database))
            || self.allows_added(user, MANAGE_DATABASES, Some(database))
    }

    fn with_wildcard(&self, name: &str) -> impl Iterator<Item = &User> {
        [name, WILDCARD_USER]
            .map(|name| self.get(name))
            .into_iter()
            .flatten()
    }

    /// Returns the database of a client that selects none.
    pub(super) fn database_of(&self, user: Option<&str>) -> Option<&str> {
        let user = user.and_then(|name| self.get(name));
        user.or_else(|| self.users.get(WILDCARD_USER))?
            .database
            .as_deref()
    }

    pub(super) fn user(&self, name: &str) -> Option<&User> {
        self.get(name).filter(|_| name != WILDCARD_USER)
    }

    /// Returns an arbitrary password hash. An unknown user's password is checked against it, so
    /// that the timing doesn't reveal whether a user exists.
    pub(super) fn some_hash(&self) -> Option<&str> {
        let passwords = self.users.values().map(|user| user.password.as_str());
        passwords
            .into_iter()
            .find(|text| text.starts_with("$argon2"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_describe_the_problem_without_secrets() {
        for (text, says) in [
            ("{}", "line 1, column 0"),
            (r#"[{"username":"a","password":12345}]"#, "column 33"),
            (r#"[{"username":"a","pasword":"hush"}]"#, "key `pasword`"),
            (r#"[{"username":"a","password:hush":1}]"#, "key `password`"),
            (r#"[{"username":"a","perms":"hush"}]"#, "wrong type"),
            (r#"[{"password":"hush"}]"#, "missing field `username`"),
            (r#"[{"username":"a","password":"hush"},]"#, "trailing comma"),
            (
                r#"[{"username":"a","password":"hush","perms":["write"]}]"#,
                "unknown permission \"write\"; valid permissions are all, join",
            ),
            (
                r#"[{"username":"a","password":"hush"},{"username":"a"}]"#,
                "\"a\" is listed twice",
            ),
            (
                r#"[{"username":"a","password":"$argon2id$hush"}]"#,
                "sqlrep password",
            ),
        ] {
            let Err(error) = UserTable::parse(text) else {
                panic!("{text} should have been rejected");
            };
            assert!(error.contains(says), "{text}: {error}");
            assert!(
                !error.contains("hush") && !error.contains("12345"),
                "{error}"
            );
        }
    }

    #[test]
    fn the_key_depends_on_the_users_and_not_on_the_layout() {
        let tag = |text: &str| {
            hmac::sign(&UserTable::parse(text).unwrap().key, b"")
                .as_ref()
                .to_vec()
        };
        let text = r#"[{"username":"a","password":"x","perms":["query","ui"]},{"username":"*"}]"#;
        let reordered = r#"[ {"username":"*", "perms":[]},
            {"perms":["ui","query"], "username":"a", "password":"x"} ]"#;
        assert_eq!(tag(text), tag(reordered));
        for (from, to) in [
            ("\"a\"", "\"b\""),
            ("\"x\"", "\"y\""),
            ("\"ui\"", "\"all\""),
            ("\"ui\"", "\"ui\",\"changes\""),
        ] {
            assert_ne!(tag(text), tag(&text.replace(from, to)));
        }
    }

    #[test]
    fn named_users_without_a_password_are_found() {
        let text = r#"[{"username":"ann"}, {"username":"bob","password":""},
            {"username":"root","password":"x"}, {"username":"*"}]"#;
        let table = UserTable::parse(text).unwrap();
        assert!(table.users_without_password().eq(["ann", "bob"]));
    }

    #[test]
    fn permissions_for_data_apply_only_to_the_users_databases() {
        let text = r#"[{"username":"root","perms":["all"]},
            {"username":"old","perms":["query","changes"]},
            {"username":"one","perms":["all"],"database":"a"},
            {"username":"some","perms":["query","manage-databases"],"databases":["b*"]},
            {"username":"*","perms":["query"],"databases":["public"]}]"#;
        let table = UserTable::parse(text).unwrap();
        let all = ["default", "a", "b1", "public"];
        for (user, reads, has_changes, manages) in [
            ("root", &all[..], &all[..], &all[..]),
            ("old", &["default", "public"], &["default"], &[]),
            ("one", &["a", "public"], &["a"], &["a"]),
            ("some", &["b1", "public"], &[], &["b1"]),
            ("nobody", &["public"], &[], &[]),
        ] {
            for name in all {
                let added = |need| table.allows_added(Some(user), need, Some(name));
                let found = [
                    table.allows(user, Permission::Query, name),
                    added(CHANGES),
                    added(MANAGE_DATABASES),
                ];
                assert_eq!(
                    found,
                    [reads, has_changes, manages].map(|it| it.contains(&name)),
                    "{user} {name}"
                );
            }
        }
        assert_eq!(
            [Some("one"), Some("old"), None].map(|it| table.database_of(it)),
            [Some("a"), None, None]
        );
    }

    #[test]
    fn user_has_own_and_wildcard_permissions() {
        let text = r#"[{"username":"root","password":"x","perms":["all"]},
            {"username":"ann","password":"x","perms":["query"]}, {"username":"*","perms":["ready"]}]"#;
        let table = UserTable::parse(text).unwrap();
        assert!(table.allows("root", Permission::Remove, "default"));
        assert!(
            table.allows("ann", Permission::Query, "default")
                && table.allows("ann", Permission::Ready, "default")
        );
        assert!(
            !table.allows("ann", Permission::Execute, "default")
                && !table.allows("bob", Permission::Query, "default")
        );
        assert!(
            table.allows_anyone(Permission::Ready, "default")
                && !table.allows_anyone(Permission::Status, "default")
        );
        assert!(
            table.user("*").is_none(),
            "the wildcard is not a user that can log in"
        );
    }
}
