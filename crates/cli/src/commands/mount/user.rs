//! `sqlrep mount --user`, which keeps the daemon's privileges from its program.
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "the command only prints an error")
)]

use std::str::FromStr;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) id: u32,
    pub(super) group: u32,
    /// Root's own groups aren't inherited, because some give access to the machine's disks.
    supplementary: Vec<u32>,
}

impl FromStr for User {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = |text: &str| {
            let number = text.parse::<u32>().ok().filter(|it| *it != u32::MAX);
            number.ok_or("expected numbers, such as 1000 or 1000:1000")
        };
        let (user, groups) = text.split_once(':').unwrap_or((text, text));
        let id = number(user)?;
        if id == 0 {
            return Err("expected another user than root");
        }
        let mut groups = groups.split(',').map(number);
        Ok(Self {
            id,
            group: groups.next().unwrap_or(Ok(id))?,
            supplementary: groups.collect::<Result<_, _>>()?,
        })
    }
}

impl User {
    #[cfg(target_os = "linux")]
    pub(super) fn apply_to(&self, command: &mut std::process::Command) {
        // A container's runtime has set the variable for root, unless the image sets another value.
        if std::env::var_os("HOME").is_none_or(|home| home == "/root") {
            // An image needn't have the file.
            let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
            command.env("HOME", self.home_in(&users).unwrap_or("/"));
        }
        let groups = self.supplementary.clone();
        sqlrep_extension::direct::run_unprivileged(command, self.id, self.group, groups);
    }

    fn home_in<'a>(&self, users: &'a str) -> Option<&'a str> {
        let id = self.id.to_string();
        let mut lines = users.lines();
        let line = lines.find(|line| line.split(':').nth(2) == Some(&id))?;
        line.split(':').nth(5)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_numbers_and_is_never_root() {
        let user: User = "7:8,9,10".parse().unwrap();
        assert_eq!((user.id, user.group), (7, 8));
        assert_eq!(user.supplementary, [9, 10]);
        assert_eq!("7".parse(), "7:7".parse::<User>());
        for text in ["", "0", "0:7", "app", "7:", "7,8", "-1", "4294967295"] {
            assert!(text.parse::<User>().is_err(), "{text}");
        }
        let users = "root:x:0:7::/root:/bin/sh\napp:x:7:8::/home/app:/bin/sh";
        assert_eq!(user.home_in(users), Some("/home/app"));
    }
}
