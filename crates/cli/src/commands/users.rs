//! `sqlrep users`: lists and changes the users that a cluster replicates.

use crate::client::password::read_password;
use crate::client::remote::NodeAddress;
use crate::client::{Client, ClientError, check_status, path_segment};
use crate::exit::Exit;
use crate::output::table::table;
use crate::output::terminal::{self, escape_control};
use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};
use sqlrep_access::matches_any;
use sqlrep_service::messages::NO_USER;

const PATH: &str = "/v1/users";

/// Flags of `sqlrep users`.
#[derive(Args, Clone, Debug)]
pub(crate) struct UsersArguments {
    #[command(flatten)]
    node: NodeAddress,

    /// Print JSON. Default: text
    #[arg(long, global = true)]
    json: bool,

    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// List the users. This is the default
    List,
    /// Add a user, and print its random password
    Add {
        #[command(flatten)]
        user: User,
        #[command(flatten)]
        access: Access,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Give a user a new random password, and print it
    Password {
        #[command(flatten)]
        user: User,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Replace the permissions or the databases of a user
    #[command(group(ArgGroup::new("new").required(true).multiple(true)
        .args(["perms", "database", "databases"])))]
    #[command(override_usage = "sqlrep users permissions <--perms|--database|--databases> <NAME>")]
    Permissions {
        #[command(flatten)]
        user: User,
        #[command(flatten)]
        access: Access,
    },
    /// Remove a user
    Remove(User),
}

#[derive(Args, Clone, Debug)]
struct User {
    /// Name of the user
    name: String,

    #[command(flatten)]
    node: NodeAddress,
}

#[derive(Args, Clone, Debug)]
struct Access {
    /// Permissions, separated by commas. Default for a new user: query,execute
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    perms: Option<Vec<String>>,

    /// Limit the user to this database, which its requests then needn't name
    #[arg(long, value_name = "NAME")]
    database: Option<String>,

    /// Limit the user to the databases that match, where * stands for any text. May be repeated
    #[arg(long, value_name = "PATTERN")]
    databases: Option<Vec<String>>,
}

#[derive(Args, Clone, Debug)]
struct NewPassword {
    /// Read the password from standard input, or prompt for it, instead of generating it
    #[arg(long)]
    password_stdin: bool,
}

impl Access {
    fn add_to(&self, mut fields: Value) -> Value {
        if let Some(perms) = &self.perms {
            fields["perms"] = perms.iter().map(|word| word.trim()).collect();
        }
        // A user who is limited to one database must not keep an earlier pattern.
        if self.database.is_some() || self.databases.is_some() {
            (fields["database"], fields["databases"]) =
                (json!(self.database), json!(self.databases));
        }
        fields
    }
}

impl NewPassword {
    /// Returns `None` if the node has to generate the password.
    fn read(&self, user: &User) -> Result<Option<String>, String> {
        let read = || read_password(&format!("New password for {}: ", user.name));
        let password = self.password_stdin.then(read).transpose();
        password.map_err(|error| format!("failed to read the password: {error}"))
    }
}

pub(crate) fn run(arguments: &UsersArguments) -> Exit {
    let action = arguments.action.as_ref().unwrap_or(&Action::List);
    let node = match action {
        Action::List => &arguments.node,
        Action::Add { user, .. }
        | Action::Password { user, .. }
        | Action::Permissions { user, .. }
        | Action::Remove(user) => &user.node,
    };
    let result = match node.client() {
        Ok(client) => perform(&client, action).inspect(|_| warn_of_typos(&client, action)),
        Err(exit) => return exit,
    };
    terminal::print_result(result.map(|result| {
        for node in words(&result["unconfirmed"]) {
            terminal::note(&format!("warning: node {node} hasn't confirmed this change, and applies it when it catches up\n"));
        }
        match (action, result["password"].as_str()) {
            _ if arguments.json => format!("{result:#}\n"),
            (_, Some(password)) => format!("{password}\n"),
            (Action::List, _) => list(result["users"].as_array().into_iter().flatten()),
            (Action::Permissions { .. }, _) => list([&result].into_iter()),
            _ => String::new(),
        }
    }))
}

fn perform(client: &Client, action: &Action) -> Result<Value, String> {
    let send = |method: &str, path: &str, body: Value| {
        let response = client.send(method, path, &body)?;
        check_status(response.status, &response.text)?;
        serde_json::from_str(&response.text)
            .map_err(|error| ClientError::Malformed(error.to_string()))
    };
    let path = |user: &User| format!("{PATH}/{}", path_segment(&user.name));
    let result = match action {
        Action::List => client.json(PATH),
        Action::Add {
            user,
            access,
            password,
        } => {
            let (password, perms) = (password.read(user)?, ["query", "execute"]);
            let fields = json!({ "username": user.name, "password": password, "perms": perms });
            send("POST", PATH, access.add_to(fields))
        }
        Action::Password { user, password } => send(
            "POST",
            &path(user),
            json!({ "password": password.read(user)? }),
        ),
        Action::Permissions { user, access } => send("POST", &path(user), access.add_to(json!({}))),
        Action::Remove(user) => send("DELETE", &path(user), Value::Null),
    };
    result.map_err(|error| match error {
        ClientError::Rejected(why) if why.starts_with("404") && !why.contains(NO_USER) => {
            "the node's release has no replicated users; upgrade all nodes first".to_owned()
        }
        error => error.to_string(),
    })
}

/// A database may be created after its user, so an unknown one isn't an error.
fn warn_of_typos(client: &Client, action: &Action) {
    let (Action::Add { access, .. } | Action::Permissions { access, .. }) = action else {
        return;
    };
    if access.database.is_none() && access.databases.is_none() {
        return;
    }
    // The change is made, whether or not the client may list the databases.
    let Ok(list) = client.json("/v1/databases") else {
        return;
    };
    let names = words(&list["names"]);
    let patterns = access.databases.iter().flatten().filter(|pattern| {
        let pattern = std::slice::from_ref(*pattern);
        !names.iter().any(|name| matches_any(pattern, name))
    });
    let name = access.database.iter().filter(|name| !names.contains(name));
    for unknown in name.chain(patterns) {
        terminal::note(&format!("warning: no database matches {unknown:?} yet\n"));
    }
}

/// Returns a text, or the texts in a list.
fn words(value: &Value) -> Vec<String> {
    let items = value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice);
    items
        .iter()
        .filter_map(Value::as_str)
        .map(escape_control)
        .collect()
}

fn list<'u>(users: impl Iterator<Item = &'u Value>) -> String {
    let keys = ["username", "source", "perms", "database", "databases"];
    table(
        keys,
        users.map(|user| keys.map(|key| words(&user[key]).join(","))),
    )
}
