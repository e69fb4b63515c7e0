//! Finds the sysctls that were changed in a namespace, by comparing it with a new one.

use std::{collections::BTreeMap, fs};

use overlay_dataplane::NetNs;

use crate::programs::shell;

/// The path of each changed sysctl, with its original value.
pub(super) struct Sysctls(BTreeMap<String, String>);

impl Sysctls {
    pub(super) fn changed_in(netns: &NetNs) -> Self {
        let fresh = NetNs::create().unwrap();
        shell(&fresh, "ip link add new type veth");
        let originals = read_all(&fresh);

        let mut changed = BTreeMap::new();
        for (path, value) in read_all(netns) {
            let parts: Vec<_> = path.rsplitn(3, '/').collect();
            let of_new_link = format!("{}/new/{}", parts[2], parts[0]);

            // The IPv6 MTU follows that of the link.
            if let Some(original) = originals.get(&path).or(originals.get(&of_new_link))
                && *original != value
                && parts[0] != "mtu"
            {
                changed.insert(path, original.clone());
            }
        }
        Self(changed)
    }

    /// The commands that undo each change, in the format of `inventory.sh`.
    pub(super) fn inventory(&self, netns: &NetNs) -> Vec<String> {
        let commands = self.0.iter().map(|(path, original)| {
            let value = fs::read_to_string(path).unwrap_or_default();
            format!("echo {original} >{path} # from {}", value.trim())
        });
        netns.run(|| commands.collect()).unwrap()
    }
}

/// The writable sysctls that hold a number.
fn read_all(netns: &NetNs) -> BTreeMap<String, String> {
    let script = "find /proc/sys/net -type f -perm -600 | xargs grep -sxE '[0-9]+' || true";
    shell(netns, script)
        .lines()
        .filter_map(|line| line.split_once(':'))
        .map(|(path, value)| (path.to_owned(), value.to_owned()))
        .collect()
}
