//! The user of a task's program.

use std::{fs, io, ops::Range};

use crate::{catalog, launch::LaunchSpec};

/// User id and group id of a program.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct User {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

impl User {
    /// `nobody` has these ids on most distributions. They are also the kernel's overflow ids.
    const NOBODY: Self = Self {
        uid: 65_534,
        gid: 65_534,
    };

    /// The user in the task's specification. `None`: the daemon's user.
    pub(crate) fn of(launch: &LaunchSpec) -> io::Result<Option<Self>> {
        if !launch.user.is_empty() {
            return Self::parse(&launch.user).map(Some);
        }

        // Without an explicit request, a program of the host does not get root's rights on the
        // host's files. In the user namespace of an ordinary user, root has only that user's
        // rights, and `nobody` may not exist. The command of a service can replace the built-in
        // program by one of the host.
        let is_host_program = catalog::is_host_program(&launch.image) || !launch.command.is_empty();
        if is_host_program && has_nobody() {
            return Ok(Some(Self::NOBODY));
        }
        Ok(None)
    }

    /// `1000` is user and group, `1000:100` are both; `root` is the only name.
    fn parse(text: &str) -> io::Result<Self> {
        let (uid, gid) = text.split_once(':').unwrap_or((text, text));
        match (parse_id(uid), parse_id(gid)) {
            (Some(uid), Some(gid)) => Ok(Self { uid, gid }),
            _ => Err(io::Error::other(format!(
                "user {text:?}: expected root, UID or UID:GID"
            ))),
        }
    }
}

fn parse_id(text: &str) -> Option<u32> {
    if text == "root" {
        Some(0)
    } else {
        text.parse().ok()
    }
}

/// Whether `nobody` exists in the present user namespace.
fn has_nobody() -> bool {
    let Ok(map) = fs::read_to_string("/proc/self/uid_map") else {
        return false;
    };
    map.lines()
        .filter_map(mapped_ids)
        .any(|ids| ids.contains(&User::NOBODY.uid.into()))
}

/// The ids inside the namespace in a line of `uid_map`: first id inside, first id outside, count.
fn mapped_ids(line: &str) -> Option<Range<u64>> {
    let mut fields = line.split_ascii_whitespace();
    let first: u64 = fields.next()?.parse().ok()?;
    let count: u64 = fields.nth(1)?.parse().ok()?;
    Some(first..first + count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_built_in_program_has_the_rights_of_the_daemon() {
        let hello = LaunchSpec {
            image: "hello".to_owned(),
            ..LaunchSpec::default()
        };
        let shell = LaunchSpec {
            command: vec!["/bin/sh".to_owned()],
            ..hello.clone()
        };
        assert_eq!(User::of(&hello).unwrap(), None);
        assert_eq!(
            User::of(&shell).unwrap(),
            has_nobody().then_some(User::NOBODY)
        );
    }

    #[test]
    fn users_are_numbers_or_root() {
        assert_eq!(User::parse("root").unwrap(), User { uid: 0, gid: 0 });
        assert_eq!(
            User::parse("1000").unwrap(),
            User {
                uid: 1000,
                gid: 1000
            }
        );
        assert_eq!(User::parse("1000:50").unwrap(), User { uid: 1000, gid: 50 });
        assert!(
            User::parse("www-data")
                .unwrap_err()
                .to_string()
                .contains("UID:GID")
        );
    }
}
