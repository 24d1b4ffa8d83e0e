//! The users that a cluster replicates. A record is an entry of the users file, with a hash.
//!
//! Invariant: the file wins for a name that it lists, and only the file admits nodes.

use super::file::{Entry, MANAGE_USERS, UserTable, WILDCARD_USER, describe};
use super::password::generate_password;
use super::{Credentials, Users};
use serde_json::{Map, Value};
use sqlrep_env::Entropy;
use std::sync::Arc;

const NAME_BYTES_MAX: usize = 255;
const RECORD_BYTES_MAX: usize = 4096;

/// A node's copy of the replicated users.
pub trait UserSource: Send + Sync {
    /// Returns a hash of all records, which is 0 if there are none.
    fn digest(&self) -> u64;

    /// Returns the record of a user.
    fn find(&self, name: &str) -> Option<Vec<u8>>;
}

/// The result of [`Users::edit`].
pub struct EditedUser {
    /// The record to replicate.
    pub record: Vec<u8>,
    /// The user without the hash. It has a `password` if that was generated.
    pub description: Value,
}

fn invalid(error: serde_json::Error) -> String {
    format!("invalid user: {}", describe(&error))
}

impl Users {
    /// Returns these users together with those of `source`.
    #[must_use]
    pub fn with_replicated(&self, source: Arc<dyn UserSource>) -> Self {
        Self {
            table: self.table.clone(),
            checker: self.checker.clone(),
            replicated: Some(source),
        }
    }

    pub(super) fn replicated_digest(&self) -> u64 {
        self.replicated.as_ref().map_or(0, |source| source.digest())
    }

    /// Returns the table that has the client's user. A record that can't be read grants nothing.
    pub(super) fn table_for(&self, credentials: Option<&Credentials>) -> Arc<UserTable> {
        let file = self.table.get();
        let record = credentials.and_then(|it| self.replicated.as_ref()?.find(&it.user));
        match record.and_then(|record| serde_json::from_slice(&record).ok()) {
            Some(entry) => Arc::new(file.with_replicated(entry)),
            None => file,
        }
    }

    /// Returns whether the file has this user with this password. Unlike a login, this hashes no
    /// decoy for another name, so it must not be what rejects a client.
    pub async fn is_in_file(&self, credentials: &Credentials) -> bool {
        let Credentials { user, password } = credentials;
        let file = self.table.get();
        file.user(user).is_some() && self.checker.verify(&file, user, password).await
    }

    /// Returns whether the file lists this name, which overrides a replicated user.
    #[must_use]
    pub fn file_has_name(&self, name: &str) -> bool {
        self.table.get().user(name).is_some()
    }

    /// Returns whether the client has the permission `manage-users`.
    pub async fn allow_user_management(&self, credentials: Option<&Credentials>) -> bool {
        self.allow_added(credentials, MANAGE_USERS, None).await
    }

    /// Describes the users of the file and of `records` in JSON, without their passwords.
    pub fn list<'r>(&self, records: impl Iterator<Item = &'r [u8]>) -> Result<Vec<String>, String> {
        let file = &self.table.get().users;
        let listed = file
            .iter()
            .map(|(name, user)| Ok(user.describe(name, "file").to_string()));
        let replicated = records.map(|record| {
            let entry: Entry = serde_json::from_slice(record).map_err(invalid)?;
            let (name, user) = entry.into_user();
            let source = if file.contains_key(&name) {
                "overridden"
            } else {
                "cluster"
            };
            Ok(user.describe(&name, source).to_string())
        });
        listed.chain(replicated).collect()
    }

    /// Fails unless `name` can be that of a replicated user.
    pub fn check_name(&self, name: &str) -> Result<(), String> {
        if self.table.get().users.contains_key(name) {
            return Err(format!(
                "the users file lists {name:?}, so change that file on every node instead"
            ));
        }
        let is_reserved = ["", ".", "..", WILDCARD_USER].contains(&name);
        let has_separator =
            name.trim() != name || name.contains(|it: char| it == ':' || it.is_control());
        if is_reserved || has_separator || name.len() > NAME_BYTES_MAX {
            return Err(format!(
                "invalid user name: expected 1 to {NAME_BYTES_MAX} bytes without a colon, control \
                 characters or surrounding spaces, other than *, . and .."
            ));
        }
        Ok(())
    }

    /// Replaces `fields` in a user's record. A user who is left without a password gets a random
    /// one.
    pub async fn edit(
        &self,
        name: &str,
        record: Option<&[u8]>,
        fields: Map<String, Value>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<EditedUser, String> {
        let mut all: Map<String, Value> =
            serde_json::from_slice(record.unwrap_or(b"{}")).map_err(invalid)?;
        all.extend(fields);
        if all
            .insert("username".to_owned(), name.into())
            .is_some_and(|given| given != name)
        {
            return Err("a user can't be renamed".to_owned());
        }
        let (password, mut generated) = (all.entry("password").or_insert(Value::Null), None);
        if password.is_null() {
            let (plain, hash) = generate_password(&*entropy);
            (*password, generated) = (hash.into(), Some(plain));
        }
        let mut entry: Entry = serde_json::from_value(all.into()).map_err(invalid)?;
        check(&entry)?;
        if !entry.password.starts_with("$argon2") {
            entry.password = self.checker.hash(entry.password, entropy).await?;
        }
        let record = serde_json::to_vec(&entry).map_err(invalid)?;
        if record.len() > RECORD_BYTES_MAX {
            return Err(format!(
                "a user can't exceed {RECORD_BYTES_MAX} bytes; match its databases with a pattern"
            ));
        }
        let mut description = entry.into_user().1.describe(name, "cluster");
        if let Some(password) = generated {
            description["password"] = password.into();
        }
        Ok(EditedUser {
            record,
            description,
        })
    }
}

fn check(entry: &Entry) -> Result<(), String> {
    entry.check()?;
    let mut databases = entry.databases.iter().flatten().chain(&entry.database);
    let why = if entry.password.is_empty() {
        "the password is empty"
    } else if databases.any(String::is_empty) {
        "the name of a database is empty"
    } else if entry.perms.iter().any(|word| word.starts_with("join")) {
        "only the users file can permit a node to join"
    } else {
        return Ok(());
    };
    Err(why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AuthCache, Permission};
    use serde_json::json;
    use sqlrep_env::{Env, Lock};
    use std::collections::BTreeMap;

    #[derive(Default)]
    struct Source(Lock<BTreeMap<String, Vec<u8>>>);

    impl UserSource for Source {
        fn digest(&self) -> u64 {
            self.0.lock().len() as u64
        }

        fn find(&self, name: &str) -> Option<Vec<u8>> {
            self.0.lock().get(name).cloned()
        }
    }

    fn users() -> (Users, Arc<Source>) {
        let (file, source) = (
            tempfile::NamedTempFile::new().unwrap(),
            Arc::<Source>::default(),
        );
        std::fs::write(
            &file,
            r#"[{"username":"root","password":"x","perms":["all"]}]"#,
        )
        .unwrap();
        let users = Users::read(file.path(), &*Env::real().entropy).unwrap();
        (users.with_replicated(source.clone()), source)
    }

    async fn edit(users: &Users, name: &str, fields: Value) -> Result<EditedUser, String> {
        let fields = serde_json::from_value(fields).unwrap();
        users.edit(name, None, fields, Env::real().entropy).await
    }

    async fn add(users: &Users, source: &Source, name: &str, fields: Value) -> Credentials {
        let edited = edit(users, name, fields).await.unwrap();
        source.0.lock().insert(name.to_owned(), edited.record);
        let password = edited.description["password"].as_str().unwrap();
        Credentials::from_pair(&format!("{name}:{password}")).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn the_file_wins_and_alone_admits_nodes() {
        let (users, source) = users();
        let proof = users.prove(b"");
        let root = add(&users, &source, "root", json!({"perms": ["all"]})).await;
        let other = add(&users, &source, "other", json!({"perms": ["all"]})).await;
        assert!(!users.allow_user_management(Some(&root)).await);
        assert!(users.allow_user_management(Some(&other)).await);
        assert!(!users.admit(Some(&other), false).await && users.verify(b"", &proof));
        assert!(users.check_name("root").unwrap_err().contains("users file"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_of_one_database_manages_no_users_and_loses_its_cached_access() {
        let ((users, source), cache) = (users(), AuthCache::default());
        let limited = add(
            &users,
            &source,
            "t",
            json!({"perms": ["all"], "database": "a"}),
        )
        .await;
        assert!(!users.allow_user_management(Some(&limited)).await);
        assert_eq!(users.database_of(|| Some(limited.clone())).unwrap(), "a");
        let header = limited.header();
        let reads = |name| cache.allows_in(&users, header.as_bytes(), &[Permission::Query], name);
        assert!(!reads("b").await && reads("a").await);
        source.0.lock().clear();
        assert!(!reads("a").await);
    }

    #[tokio::test]
    async fn only_a_hash_is_stored_and_mistakes_are_rejected() {
        let users = users().0;
        for (password, cost) in [(json!("hush"), "m=19456,t=2"), (json!(null), "m=8,t=1")] {
            let record = edit(&users, "a", json!({"password": password}))
                .await
                .unwrap()
                .record;
            let start = format!(r#"{{"username":"a","password":"$argon2id$v=19${cost},p=1$"#);
            assert!(record.starts_with(start.as_bytes()));
        }
        for (fields, says) in [
            (json!({"password": ""}), "empty"),
            (json!({"database": ""}), "empty"),
            (json!({"datbase": "a"}), "unknown key"),
            (json!({"username": "b"}), "renamed"),
            (json!({"perms": ["join"]}), "only the users file"),
            (
                json!({"perms": ["manage-users"], "database": "a"}),
                "limited",
            ),
            (json!({"databases": vec!["name"; 1000]}), "4096"),
        ] {
            assert!(
                edit(&users, "a", fields)
                    .await
                    .err()
                    .unwrap()
                    .contains(says),
                "{says}"
            );
        }
        for name in ["", "*", "a:b", "a\r", " a", &"a".repeat(256)] {
            assert!(users.check_name(name).is_err(), "{name}");
        }
    }
}
