//! The version policy: which releases may share a swarm, and which may open a data directory.
//!
//! A release cannot know what later ones will support, so each one announces the oldest release that it
//! works with. That lets either side decide. What a mixed swarm may do depends on its [`ClusterVersion`].
//! `docs/handbook/upgrades.md` explains the policy to operators.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// The oldest release that this one works with, and this release. Every minor release moves the lower
/// bound to the minor release before it.
const SUPPORTED: &str = concat!("0.3.0..=", env!("CARGO_PKG_VERSION"));

/// Compatibility begins here. No upgrade leads from an earlier version to this one.
const FIRST_RELEASE: Release = Release(0, 3, 0);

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

/// The major and minor version that all nodes of a swarm have reached. It is replicated, and only rises.
///
/// A release that adds an operation, a message or a rule to [`State::apply`](crate::State::apply) enables it by
/// comparing [`Cluster::version`](crate::object::Cluster::version) with its own number. It must not look at the
/// nodes' descriptions instead, or the feature would turn off again whenever a node joins.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct ClusterVersion(u16, u16);

/// Why a node cannot run with its version.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum VersionError {
    /// The node is too far behind another member.
    #[error(
        "this node is too old: it runs version {node}, but the swarm has a node with version {member}, \
         which requires at least {}; {}", .member.oldest, .node.remedy()
    )]
    NodeTooOld { node: Version, member: Version },
    /// The node is too far ahead of another member.
    #[error(
        "this node is too new: it runs version {node}, but the swarm has a node with version {member}, \
         and needs at least {} on all nodes; {}", .node.oldest, .member.remedy()
    )]
    NodeTooNew { node: Version, member: Version },
    /// The swarm may be using features that the node lacks.
    #[error(
        "this node is too old: it runs version {node}, but the cluster version is {cluster}; \
         upgrade this node to {cluster}"
    )]
    BehindCluster {
        node: Version,
        cluster: ClusterVersion,
    },
    /// An upgrade skipped a release.
    #[error(
        "its files are from version {files}, which is too old for version {node}; {}", .files.remedy()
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

    /// Stands for a peer or a file that states no version, which every check refuses as too old.
    pub const fn unknown() -> Self {
        Self {
            release: Release(0, 0, 0),
            oldest: Release(0, 0, 0),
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

    /// Checks that a node with this version has all the features that its swarm may use.
    ///
    /// # Errors
    /// The node is older than the cluster version.
    pub fn check_cluster(self, cluster: ClusterVersion) -> Result<(), VersionError> {
        if ClusterVersion::from(self) < cluster {
            return Err(VersionError::BehindCluster {
                node: self,
                cluster,
            });
        }
        Ok(())
    }

    /// What to do about a node or files with this version, which is too old.
    fn remedy(self) -> &'static str {
        if self.release < FIRST_RELEASE {
            "there is no upgrade from versions before 0.3, so either keep using the old version, or \
             leave the swarm with it and start afresh with the new one"
        } else {
            "upgrade one minor version at a time, and start the node with each"
        }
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
        if *self == Self::unknown() {
            return f.write_str("0.2 or earlier");
        }
        self.release.fmt(f)
    }
}

impl ClusterVersion {
    /// Release 0.4.
    pub const V0_4: Self = Self(0, 4);
}

impl From<Version> for ClusterVersion {
    fn from(version: Version) -> Self {
        Self(version.release.0, version.release.1)
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

impl InstalledVersion {
    /// This build, installed at `since`.
    pub fn current(since: Timestamp) -> Self {
        let version = Version::current();
        Self { version, since }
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
