//! Whether the administrator has saved our tables along with the host's firewall.
//!
//! `nft` loads a file in one transaction, and our tables name devices that do not exist at boot. So after
//! `nft list ruleset > /etc/nftables.conf`, the host would come up without any firewall.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{BufRead, BufReader, Read},
    path::{Path, PathBuf},
    time::SystemTime,
};

use crate::{Cause, Finding};

/// The files of the previous round. They may hold long block lists, so only changed ones are read again.
#[derive(Debug, Default)]
pub(super) struct SavedFirewall(BTreeMap<PathBuf, RuleFile>);

#[derive(Debug)]
struct RuleFile {
    /// The time of the last change, and the length.
    version: (SystemTime, u64),
    own_tables: BTreeSet<String>,
    includes: Vec<String>,
}

impl SavedFirewall {
    pub(super) fn examine(&mut self) -> Vec<Finding> {
        self.examine_files(BOOT_FILES.map(PathBuf::from).to_vec())
    }

    fn examine_files(&mut self, mut pending: Vec<PathBuf>) -> Vec<Finding> {
        let mut files = BTreeMap::new();
        while files.len() < MAX_FILES
            && let Some(path) = pending.pop()
        {
            let Ok(path) = path.canonicalize() else {
                continue;
            };
            if !files.contains_key(&path)
                && let Some(file) = RuleFile::read(&path, self.0.remove(&path))
            {
                let included = file.includes.iter().flat_map(|name| resolve(name, &path));
                pending.extend(included.take(MAX_FILES));
                files.insert(path, file);
            }
        }
        self.0 = files;

        self.0
            .iter()
            .filter(|(_, file)| !file.own_tables.is_empty())
            .map(|(path, file)| explain(path, &file.own_tables))
            .collect()
    }
}

impl RuleFile {
    fn read(path: &Path, cached: Option<Self>) -> Option<Self> {
        // Opening a FIFO would block.
        let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        let version = (metadata.modified().ok()?, metadata.len());
        if cached.as_ref().is_some_and(|file| file.version == version) {
            return cached;
        }

        let mut own_tables = BTreeSet::new();
        let mut includes = Vec::new();
        let mut table = None;
        let reader = BufReader::new(File::open(path).ok()?.take(MAX_FILE_LEN));
        for line in reader.split(b'\n') {
            let line = line.ok()?;
            let line = String::from_utf8_lossy(&line);
            let mut words = line.split_whitespace();
            match words.next() {
                Some("table") => table = words.nth(1).map(str::to_owned),
                Some("comment") if line.trim() == OWN_COMMENT => own_tables.extend(table.take()),
                Some("include") => includes.extend(line.split('"').nth(1).map(str::to_owned)),
                _ => {}
            }
        }

        Some(Self {
            version,
            own_tables,
            includes,
        })
    }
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

fn explain(path: &Path, tables: &BTreeSet<String>) -> Finding {
    let path = path.display().to_string();
    let quoted = format!("'{}'", path.replace('\'', r"'\''"));
    let names = Vec::from_iter(tables.iter().map(String::as_str)).join("|");

    let finding = Finding::new(
        Cause::SavedFirewall,
        format!(
            "{path} contains a copy of this node's own nf_tables tables, which nft cannot load at \
             boot. It then rejects the whole file, and the host starts without its firewall"
        ),
        format!(
            "Run \"sed -i -E '/^table [a-z6]+ ({names}) /,/^}}/d' {quoted}\" now and whenever you \
             save the rules. The node creates its tables when it starts"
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
const OWN_COMMENT: &str = "comment \"managed by overlay\"";
const MAX_FILES: usize = 256;
const MAX_FILE_LEN: u64 = 64 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_tables_in_included_files_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let ours = format!("table ip swarm-mesh {{\n\t{OWN_COMMENT}\n}}\n");
        for (name, text) in [
            ("main.rules", "include \"*.rules\"\n# include \"backup\"\n"),
            (
                "mine.rules",
                "table ip swarm-mine {\n\tcomment \"mine\"\n}\n",
            ),
            ("saved.rules", ours.as_str()),
            (".hidden.rules", ours.as_str()),
            ("backup", ours.as_str()),
        ] {
            fs::write(dir.join(name), text).unwrap();
        }

        let findings = SavedFirewall::default().examine_files(vec![dir.join("main.rules")]);

        let files = Vec::from_iter(
            findings
                .iter()
                .map(|finding| PathBuf::from(&finding.object)),
        );
        assert_eq!(files, [dir.join("saved.rules")]);
    }
}
