//! Running processes, from `/proc`.

use std::collections::BTreeMap;
use std::fs;

/// A process.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Process {
    /// ID in this process's PID namespace.
    pub pid: u32,
    parent_pid: u32,
    /// IDs in this PID namespace and the nested ones; the last is the ID in the process's own
    /// namespace.
    nested_pids: Vec<u32>,
    /// Resident memory in KiB.
    pub resident_kib: u64,
    /// Part of the resident memory that is mapped from files. Processes of the same program share
    /// it.
    pub file_kib: u64,
    /// First argument: the subcommand, if the process runs this program.
    pub subcommand: String,
}

/// All processes of this PID namespace.
#[derive(Clone, Debug, Default)]
pub struct Processes {
    by_pid: BTreeMap<u32, Process>,
}

impl Processes {
    /// Takes a snapshot of the running processes.
    pub fn read() -> Self {
        let mut by_pid = BTreeMap::new();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let Some(pid) = entry
                .file_name()
                .to_str()
                .and_then(|name| name.parse::<u32>().ok())
            else {
                continue;
            };

            // The process may have ended since the directory was listed.
            let Ok(status) = fs::read_to_string(entry.path().join("status")) else {
                continue;
            };
            let args = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            if let Some(process) = parse(pid, &status, &args) {
                by_pid.insert(pid, process);
            }
        }
        Self { by_pid }
    }

    /// Returns a process, followed by all its descendants.
    pub fn tree(&self, root: u32) -> Vec<&Process> {
        let mut tree: Vec<&Process> = self.by_pid.get(&root).into_iter().collect();

        // Breadth first; the list is its own queue.
        let mut next = 0;
        while let Some(parent) = tree.get(next).map(|process| process.pid) {
            let children = self
                .by_pid
                .values()
                .filter(|process| process.parent_pid == parent && process.pid != root);
            tree.extend(children);
            next += 1;
        }
        tree
    }

    /// Returns the resident memory of a process tree in KiB, counting the shared binary once.
    pub(crate) fn memory_kib(&self, root: u32) -> u64 {
        let tree = self.tree(root);
        let private: u64 = tree
            .iter()
            .map(|process| process.resident_kib.saturating_sub(process.file_kib))
            .sum();
        let shared = tree.iter().map(|process| process.file_kib).max();
        private + shared.unwrap_or_default()
    }

    /// Converts `inner_pid`, an ID in the PID namespace of the process `first_pid`, into an ID of
    /// this namespace.
    pub(crate) fn outer_pid(&self, first_pid: u32, inner_pid: u32) -> Option<u32> {
        // `NSpid` lists PIDs from the outermost namespace inwards, so its length gives the nesting depth.
        let first = self.by_pid.get(&first_pid)?;
        let depth = first.nested_pids.len().checked_sub(1)?;

        self.tree(first_pid)
            .into_iter()
            .find(|process| process.nested_pids.get(depth) == Some(&inner_pid))
            .map(|found| found.pid)
    }
}

fn parse(pid: u32, status: &str, args: &[u8]) -> Option<Process> {
    let subcommand = args.split(|&byte| byte == 0).nth(1).unwrap_or_default();
    let nested_pids = field(status, "NSpid")?.split_ascii_whitespace();
    Some(Process {
        pid,
        parent_pid: field(status, "PPid")?.parse().ok()?,
        nested_pids: nested_pids.filter_map(|pid| pid.parse().ok()).collect(),
        resident_kib: size_kib(status, "VmRSS").unwrap_or_default(),
        file_kib: size_kib(status, "RssFile").unwrap_or_default(),
        subcommand: String::from_utf8_lossy(subcommand).into_owned(),
    })
}

/// Returns the value of a line such as `VmRSS:    21012 kB`.
fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status
        .lines()
        .filter_map(|line| line.split_once(':'))
        .find(|(key, _)| *key == name)
        .map(|(_, value)| value.trim())
}

fn size_kib(status: &str, name: &str) -> Option<u64> {
    field(status, name)?.strip_suffix("kB")?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_files_are_parsed_and_ids_converted() {
        let by_pid = [
            (500, 400, "500\t1", "demo-supervisor"),
            (510, 500, "510\t7\t1", "demo-node"),
            (511, 510, "511\t8\t2", "daemon"),
            (900, 1, "900\t7", "other"),
        ]
        .map(|(pid, parent, pids, subcommand)| {
            let memory = "VmRSS:\t   21012 kB\nRssFile:\t   15000 kB\n";
            let status = format!("Name:\tswarm-bin\nPPid:\t{parent}\nNSpid:\t{pids}\n{memory}");
            let args = format!("/proc/self/exe\0{subcommand}\0--x\0");
            (pid, parse(pid, &status, args.as_bytes()).unwrap())
        });
        let processes = Processes {
            by_pid: by_pid.into(),
        };

        assert_eq!(processes.outer_pid(500, 7), Some(510));
        assert_eq!(processes.outer_pid(500, 8), Some(511));
        assert_eq!(processes.outer_pid(500, 9), None);

        let tree = processes.tree(510);
        assert_eq!(
            tree.iter()
                .map(|process| process.subcommand.as_str())
                .collect::<Vec<_>>(),
            ["demo-node", "daemon"]
        );
        assert_eq!(tree[1].resident_kib, 21012);
        assert_eq!(processes.memory_kib(510), 2 * 6012 + 15000);
    }

    #[test]
    fn this_process_is_listed() {
        let own = std::process::id();
        assert_eq!(Processes::read().tree(own).first().unwrap().pid, own);
    }
}
