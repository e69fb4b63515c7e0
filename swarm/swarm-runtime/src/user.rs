//! The user and privileges that a task runs with.

use std::{fs, io, ops::Range};

use nix::{
    errno::Errno,
    sys::{prctl, signal::Signal},
    unistd::{Gid, Uid, setgid, setgroups, setuid},
};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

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

    /// Resolves the value of `--user`, which may be empty. Returns `None` to keep the daemon's user.
    pub(crate) fn resolve(name: &str) -> io::Result<Option<Self>> {
        if !name.is_empty() {
            return Self::parse(name).map(Some);
        }

        // Tasks can see the host's files, so they run as root only on request. An unprivileged user
        // namespace may have no `nobody`, but root there has only that user's rights anyway.
        Ok(has_nobody().then_some(Self::NOBODY))
    }

    /// Parses `UID` or `UID:GID`. A lone id is used for both, and the only name accepted is `root`.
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

/// Switches to `user`, gives up all capabilities, and makes sure that no `execve` brings any back.
///
/// Call it before starting threads, because capabilities and `no_new_privs` are set per thread.
pub(crate) fn drop_privileges(user: Option<User>) -> io::Result<()> {
    if let Some(user) = user {
        // Unprivileged user namespaces do not allow changing the supplementary groups.
        match setgroups(&[]) {
            Ok(()) | Err(Errno::EPERM) => {}
            Err(errno) => return Err(errno.into()),
        }

        // Change the group first, because `setuid` gives up the privilege to do so.
        setgid(Gid::from_raw(user.gid))?;
        setuid(Uid::from_raw(user.uid))?;
    }

    // Switching away from root clears the capabilities, but a process that stays root, as in a rootless demo, has to
    // drop them explicitly.
    let none = CapabilitySets {
        effective: CapabilitySet::empty(),
        permitted: CapabilitySet::empty(),
        inheritable: CapabilitySet::empty(),
    };
    set_capabilities(None, none)?;
    prctl::set_no_new_privs()?;

    // The kernel clears the parent-death signal when the user changes.
    Ok(prctl::set_pdeathsig(Signal::SIGKILL)?)
}

fn parse_id(text: &str) -> Option<u32> {
    if text == "root" {
        Some(0)
    } else {
        text.parse().ok()
    }
}

/// Whether `nobody` is mapped in the current user namespace.
fn has_nobody() -> bool {
    let Ok(map) = fs::read_to_string("/proc/self/uid_map") else {
        return false;
    };
    map.lines()
        .filter_map(mapped_ids)
        .any(|ids| ids.contains(&User::NOBODY.uid.into()))
}

/// Parses a line of `uid_map` (first id inside, first id outside, count) into the range of ids inside the namespace.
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
    fn the_default_user_is_nobody_where_it_exists() {
        assert_eq!(
            User::resolve("").unwrap(),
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
