use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use crate::netns::{NetNs, visit};

/// Reads the values that exist. White space between numbers is reduced to one space.
pub(super) fn read<'a>(
    netns: &NetNs,
    names: impl ExactSizeIterator<Item = &'a String> + Send,
) -> io::Result<BTreeMap<String, String>> {
    if names.len() == 0 {
        return Ok(BTreeMap::new());
    }

    visit(netns, || {
        let mut values = BTreeMap::new();
        for name in names {
            if let Ok(path) = path(name)
                && let Ok(text) = fs::read_to_string(path)
            {
                let words: Vec<&str> = text.split_whitespace().collect();
                values.insert(name.clone(), words.join(" "));
            }
        }
        values
    })
}

pub(super) fn write(netns: &NetNs, name: &str, value: &str) -> io::Result<()> {
    let path = path(name)?;

    // The files below `/proc/sys/net` belong to the namespace of the thread that opens them.
    visit(netns, || fs::write(path, value))?
}

/// The device in a name such as `net.ipv4.conf.eth0.rp_filter`.
pub(super) fn device(name: &str) -> Option<&str> {
    let separator = if name.contains('/') { '/' } else { '.' };
    match name.split(separator).collect::<Vec<_>>()[..] {
        ["net", _, "conf" | "neigh", device, _] => Some(device),
        _ => None,
    }
}

/// Converts a sysctl name to its path, rejecting names that would escape `/proc/sys`.
fn path(name: &str) -> io::Result<PathBuf> {
    let relative = if name.contains('/') {
        name.to_owned()
    } else {
        name.replace('.', "/")
    };

    let stays_inside = Path::new(&relative)
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    if !stays_inside {
        let message = format!("{name:?} is not the name of a sysctl");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }

    Ok(Path::new("/proc/sys").join(relative))
}

#[cfg(test)]
mod tests {
    use super::path;

    #[test]
    fn a_name_cannot_leave_proc_sys() {
        assert_eq!(
            path("net.ipv4.ip_forward").unwrap().to_str(),
            Some("/proc/sys/net/ipv4/ip_forward")
        );
        assert_eq!(
            path("net/ipv4/conf/a.b/rp_filter").unwrap().to_str(),
            Some("/proc/sys/net/ipv4/conf/a.b/rp_filter")
        );
        assert!(path("net/../../../etc/passwd").is_err());
        assert!(path("/etc/passwd").is_err());
    }
}
