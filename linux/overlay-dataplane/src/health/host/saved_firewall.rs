//! Takes our tables out of the firewall that the host loads at boot.
//!
//! `nft` loads a file in one transaction, and our tables name devices that do not exist at boot. So after
//! `nft list ruleset > /etc/nftables.conf`, the host would come up without any firewall.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Metadata},
    io::{self, Write},
    os::unix::fs::{MetadataExt, fchown},
    path::{Path, PathBuf},
    thread,
    time::{Duration, SystemTime},
};

use tempfile::NamedTempFile;

use super::rule_file::RuleFile;
use crate::{Cause, Finding, health::names::list_names};

/// The files that needed no repair in the previous round. They may hold long block lists, so only changed ones
/// are read again.
#[derive(Debug, Default)]
pub(super) struct SavedFirewall(BTreeMap<PathBuf, KnownFile>);

#[derive(Debug)]
struct KnownFile {
    version: Version,
    includes: Vec<String>,
}

/// Tells whether a file has changed.
#[derive(Debug, Eq, PartialEq)]
struct Version {
    modified: Option<SystemTime>,
    len: u64,
}

impl SavedFirewall {
    /// Returns a finding for each file that has our tables and cannot be changed. This blocks.
    pub(super) fn repair(&mut self) -> Vec<Finding> {
        self.repair_files(&BOOT_FILES.map(Path::new))
    }

    fn repair_files(&mut self, boot_files: &[&Path]) -> Vec<Finding> {
        let mut previous = std::mem::take(&mut self.0);
        let mut findings = Vec::new();

        let mut visited = BTreeSet::new();
        let mut pending: Vec<_> = boot_files.iter().map(PathBuf::from).collect();
        while visited.len() < MAX_FILES
            && let Some(name) = pending.pop()
        {
            let Ok(path) = name.canonicalize() else {
                continue;
            };
            let Ok(metadata) = fs::metadata(&path) else {
                continue;
            };

            // Opening a FIFO would block.
            if !metadata.is_file() || metadata.len() > MAX_FILE_LEN || !visited.insert(path.clone())
            {
                continue;
            }

            let version = Version::of(&metadata);
            let mut is_clean = true;
            let includes = match previous
                .remove(&path)
                .filter(|file| file.version == version)
            {
                Some(known) => known.includes,
                None => {
                    let Ok(text) = fs::read(&path) else {
                        continue;
                    };
                    let file = RuleFile::parse(&text);
                    is_clean = file.own_tables.is_empty();
                    if !is_clean && file.is_complete {
                        let backup = backup_path(&path, boot_files.contains(&name.as_path()));
                        let replaced = replace(&path, &metadata, &text, &file, &backup);
                        findings.extend(replaced.err().map(|error| explain(&path, &file, &error)));
                    }
                    file.includes
                }
            };

            let included = includes.iter().flat_map(|name| resolve(name, &path));
            pending.extend(included.take(MAX_FILES));
            if is_clean {
                self.0.insert(path, KnownFile { version, includes });
            }
        }
        findings
    }
}

impl Version {
    fn of(metadata: &Metadata) -> Self {
        Self {
            modified: metadata.modified().ok(),
            len: metadata.len(),
        }
    }
}

/// Replaces the file with one that lacks our tables, unless it has changed since `text` was read.
fn replace(
    path: &Path,
    metadata: &Metadata,
    text: &[u8],
    file: &RuleFile,
    backup: &Path,
) -> io::Result<()> {
    let original = write_beside(path, metadata, text)?;
    let repaired = write_beside(path, metadata, &file.without_own_tables)?;

    // A program that is still writing the file would write the rest to one that we have unlinked.
    thread::sleep(QUIET_TIME);
    if Version::of(&fs::metadata(path)?) != Version::of(metadata) {
        return Ok(());
    }

    original.persist(backup)?;
    repaired.persist(path)?;
    if let Some(directory) = path.parent() {
        fs::File::open(directory)?.sync_all()?;
    }

    tracing::warn!(
        file = %path.display(),
        original = %backup.display(),
        "removed this node's own tables from the saved firewall, which would not have loaded at boot"
    );
    Ok(())
}

/// Writes a hidden file with the owner and mode of `metadata`.
fn write_beside(path: &Path, metadata: &Metadata, text: &[u8]) -> io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(path.parent().unwrap_or(path))?;
    file.write_all(text)?;

    fchown(&file, Some(metadata.uid()), Some(metadata.gid()))?;
    file.as_file().set_permissions(metadata.permissions())?;
    file.as_file().sync_all()?;
    Ok(file)
}

/// The original of an included file is hidden, because a wildcard would otherwise include that too.
fn backup_path(path: &Path, is_boot_file: bool) -> PathBuf {
    let prefix = if is_boot_file { "" } else { "." };
    let name = path.file_name().unwrap_or_default().display();
    path.with_file_name(format!("{prefix}{name}.with-swarm-tables"))
}

/// The files that an `include` may mean. Depending on its version, `nft` looks for a relative name in
/// `/etc` or next to the including file.
fn resolve(name: &str, including: &Path) -> BTreeSet<PathBuf> {
    [Path::new("/etc").join(name), including.with_file_name(name)]
        .into_iter()
        .flat_map(|path| expand_wildcard(&path).unwrap_or_else(|| vec![path]))
        .collect()
}

/// Expands a `*` in the file name. `None` if there is none, or if the directory cannot be read.
fn expand_wildcard(pattern: &Path) -> Option<Vec<PathBuf>> {
    let (prefix, suffix) = pattern.file_name()?.to_str()?.split_once('*')?;

    let mut paths = Vec::new();
    for entry in fs::read_dir(pattern.parent()?).ok()?.flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if !name.starts_with('.') && name.starts_with(prefix) && name.ends_with(suffix) {
            paths.push(entry.path());
        }
    }
    Some(paths)
}

fn explain(path: &Path, file: &RuleFile, error: &io::Error) -> Finding {
    let path = path.display().to_string();
    let finding = Finding::new(
        Cause::SavedFirewall,
        format!(
            "{path} contains a copy of this node's own nf_tables tables, which the node cannot remove: \
             {error}. nft rejects such a file at boot, and the host starts without its firewall"
        ),
        format!(
            "Delete every table with the comment \"managed by overlay\" from it ({}). The node creates its \
             tables when it starts",
            list_names(&file.own_tables)
        ),
    );
    finding.about(path)
}

/// What the `nftables` service loads on Debian and Arch, Red Hat, SUSE, Alpine and Gentoo.
const BOOT_FILES: [&str; 5] = [
    "/etc/nftables.conf",
    "/etc/sysconfig/nftables.conf",
    "/etc/nftables/rules/main.nft",
    "/etc/nftables.nft",
    "/var/lib/nftables/rules-save",
];
const MAX_FILES: usize = 256;
const MAX_FILE_LEN: u64 = 64 << 20;
/// How long a file must stay the same before it is replaced.
const QUIET_TIME: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    const OURS: &str = "table ip swarm-mesh {\n\tcomment \"managed by overlay\"\n}\n";
    const MINE: &str = "table ip swarm-mine {\n\tcomment \"mine\"\n}\n";

    #[test]
    fn only_the_files_that_are_loaded_lose_our_tables() {
        let dir = tempfile::tempdir().unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        let saved = format!("{OURS}{MINE}");
        for (name, text) in [
            ("main", "include \"saved*\"\n# include \"unused\"\n"),
            ("saved", &saved),
            ("unused", &saved),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }

        // The second round would find the original if the wildcard matched it.
        let mut firewall = SavedFirewall::default();
        for _ in 0..2 {
            assert_eq!(firewall.repair_files(&[&dir.path().join("main")]), []);
        }

        assert_eq!(read("saved"), MINE);
        assert_eq!(read(".saved.with-swarm-tables"), saved);
        assert_eq!(read("unused"), saved);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
    }

    #[test]
    fn a_file_keeps_its_mode_and_the_link_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let [link, file] = ["link", "file"].map(|name| dir.path().join(name));
        fs::write(&file, format!("{MINE}{OURS}")).unwrap();
        fs::set_permissions(&file, PermissionsExt::from_mode(0o750)).unwrap();
        symlink(&file, &link).unwrap();

        SavedFirewall::default().repair_files(&[&link]);

        assert!(link.is_symlink());
        assert_eq!(fs::read_to_string(&link).unwrap(), MINE);
        for path in [&file, &dir.path().join("file.with-swarm-tables")] {
            assert_eq!(fs::metadata(path).unwrap().mode() & 0o777, 0o750);
        }
    }

    #[test]
    fn a_half_written_file_is_left_alone_until_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rules");
        let (start, end) = MINE.split_at(25);
        let mut writer = fs::File::create(&path).unwrap();
        let mut firewall = SavedFirewall::default();

        write!(writer, "{OURS}{start}").unwrap();
        firewall.repair_files(&[&path]);
        write!(writer, "{end}").unwrap();
        firewall.repair_files(&[&path]);

        assert_eq!(fs::read_to_string(&path).unwrap(), MINE);
    }
}
