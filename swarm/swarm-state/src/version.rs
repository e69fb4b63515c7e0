//! The version policy: which releases may share a swarm, and which may open a data directory.
//!
//! A release cannot know what later ones will support, so each one announces the oldest release that it
//! works with. That lets either side decide. `docs/handbook/upgrades.md` explains the policy to operators.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// The oldest release that this one works with, and this release. Every minor release moves the lower
/// bound to the minor release before it.
const SUPPORTED: &str = concat!("0.2.0..=", env!("CARGO_PKG_VERSION"));

/// A release, together with the oldest release whose nodes and files it understands.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Version {
    release: Release,
    oldest: Release,
}

/// The version that a node runs, and since when.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct InstalledVersion {
    /// The version.
    pub version: Version,
    /// When the node first ran it as a member of its swarm.
    pub since: Timestamp,
}

/// Why a node cannot run with its version.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum VersionError {
    /// The node is too far behind another member.
    #[error(
        "this node is too old: it runs version {node}, but the swarm has a node with version {member}, \
         which requires at least {}; upgrade this node, one minor version at a time", .member.oldest
    )]
    NodeTooOld { node: Version, member: Version },
    /// The node is too far ahead of another member.
    #[error(
        "this node is too new: it runs version {node}, but the swarm has a node with version {member}; \
         upgrade all other nodes to at least {} first", .node.oldest
    )]
    NodeTooNew { node: Version, member: Version },
    /// An upgrade skipped a release.
    #[error(
        "its files are from version {files}, which is too old for version {node}; upgrade one minor \
         version at a time, and start the node with each"
    )]
    FilesTooOld { node: Version, files: Version },
    /// A downgrade went back to an earlier minor release.
    #[error(
        "its files are from version {files}, which is too new for version {node}; a node cannot be \
         downgraded to an earlier minor version, so install {files} again"
    )]
    FilesTooNew { node: Version, files: Version },
}

/// Major, minor and patch number.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
struct Release(u16, u16, u16);

impl Version {
    /// The version of this build, which is also the default.
    pub fn current() -> Self {
        Self::parse(SUPPORTED).expect("the constant holds two version numbers")
    }

    /// The version to assume for a message or file that has none. Only early builds of 0.2.0 left it out.
    pub const fn unstated() -> Self {
        Self {
            release: Release(0, 2, 0),
            oldest: Release(0, 2, 0),
        }
    }

    /// Checks that a node with this version may be in the same swarm as `member`.
    ///
    /// # Errors
    /// One of the two is older than the other supports.
    pub fn check_member(self, member: Self) -> Result<(), VersionError> {
        if self.release < member.oldest {
            return Err(VersionError::NodeTooOld { node: self, member });
        }
        if member.release < self.oldest {
            return Err(VersionError::NodeTooNew { node: self, member });
        }
        Ok(())
    }

    /// Checks that a node with this version may open a data directory that `files` used last.
    ///
    /// # Errors
    /// The directory is older than this version supports, or from a later minor release.
    pub fn check_files(self, files: Self) -> Result<(), VersionError> {
        if files.release < self.oldest {
            return Err(VersionError::FilesTooOld { node: self, files });
        }

        // Patch releases never change a format, so they can replace each other in both directions.
        if files.release.without_patch() > self.release {
            return Err(VersionError::FilesTooNew { node: self, files });
        }
        Ok(())
    }

    fn parse(range: &str) -> Option<Self> {
        let (oldest, release) = range.split_once("..=")?;
        Some(Self {
            release: Release::parse(release)?,
            oldest: Release::parse(oldest)?,
        })
    }
}

impl Default for Version {
    fn default() -> Self {
        Self::current()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.release.fmt(f)
    }
}

impl InstalledVersion {
    /// This build, installed at `since`.
    pub fn current(since: Timestamp) -> Self {
        let version = Version::current();
        Self { version, since }
    }

    /// What to assume about a node that [states no version](Version::unstated).
    pub fn unstated() -> Self {
        Self {
            version: Version::unstated(),
            since: Timestamp::default(),
        }
    }
}

impl Release {
    /// Ignores a suffix such as `-rc.1`.
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text
            .split(['.', '-', '+'])
            .map(|number| number.parse().ok());
        Some(Self(numbers.next()??, numbers.next()??, numbers.next()??))
    }

    const fn without_patch(self) -> Self {
        Self(self.0, self.1, 0)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_release_supports_the_previous_minor_release() {
        let Version { release, oldest } = Version::current();
        match release {
            Release(0, 2, _) => assert_eq!(oldest, Release(0, 2, 0)),
            Release(major, 0, _) => assert_eq!((oldest.0, oldest.2), (major - 1, 0)),
            Release(major, minor, _) => assert_eq!(oldest, Release(major, minor - 1, 0)),
        }
    }

    #[test]
    fn neighbouring_releases_share_a_swarm_but_files_only_move_forward() {
        let node = Version::parse("0.8.0..=0.9.1").unwrap();
        for (range, shares_swarm, opens_files) in [
            ("0.6.0..=0.7.9", false, false),
            ("0.7.0..=0.8.0", true, true),
            ("0.8.0..=0.9.0-rc.1", true, true),
            ("0.8.0..=0.9.5", true, true),
            ("0.9.0..=0.10.0", true, false),
            ("0.10.0..=1.0.0", false, false),
        ] {
            let other = Version::parse(range).unwrap();
            assert_eq!(node.check_member(other).is_ok(), shares_swarm, "{range}");
            assert_eq!(other.check_member(node).is_ok(), shares_swarm, "{range}");
            assert_eq!(node.check_files(other).is_ok(), opens_files, "{range}");
        }
    }
}
