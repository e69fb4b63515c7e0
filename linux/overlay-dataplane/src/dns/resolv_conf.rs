//! Reads the host's `/etc/resolv.conf` and generates one for workloads.

use std::{fs, io, net::IpAddr};

use super::SERVER_ADDR;

/// Generates the contents of a workload's `/etc/resolv.conf`.
///
/// If `search` is empty, the host's search domains are used; pass `.` for none at all. Unless
/// `options` sets `ndots`, `ndots:0` is added so that cluster names are tried before the search
/// domains.
///
/// ```
/// use overlay_dataplane::dns::resolv_conf;
///
/// let text = resolv_conf(&["example".to_owned()], &["timeout:3".to_owned()]);
/// assert_eq!(text, "nameserver 127.0.0.11\nsearch example\noptions timeout:3 ndots:0\n");
///
/// assert!(!resolv_conf(&[".".to_owned()], &[]).contains("search"));
/// ```
#[must_use]
pub fn resolv_conf(search: &[String], options: &[String]) -> String {
    let mut search = search.to_vec();
    if search.is_empty() {
        search = search_domains(&read_host_file().unwrap_or_default());
    }
    search.retain(|domain| domain != ".");

    let mut options = options.to_vec();
    if !options.iter().any(|option| option.starts_with("ndots:")) {
        options.push("ndots:0".to_owned());
    }

    let mut text = format!("nameserver {SERVER_ADDR}\n");
    if !search.is_empty() {
        text += &format!("search {}\n", search.join(" "));
    }
    text + &format!("options {}\n", options.join(" "))
}

/// The DNS servers in the host's `/etc/resolv.conf`. Like the C library, it uses the first three.
#[must_use]
pub fn host_servers() -> Vec<IpAddr> {
    read_host_servers().unwrap_or_default()
}

/// Like [`host_servers`], but distinguishes a file that cannot be read from one that lists no server.
pub(super) fn read_host_servers() -> io::Result<Vec<IpAddr>> {
    Ok(servers(&read_host_file()?))
}

fn read_host_file() -> io::Result<String> {
    match fs::read("/etc/resolv.conf") {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(error),
    }
}

fn servers(text: &str) -> Vec<IpAddr> {
    // A comment may follow the address.
    let servers = settings(text, &["nameserver"])
        .filter_map(|value| value.split([' ', '\t', '#', ';']).next()?.parse().ok());
    servers.take(3).collect()
}

fn search_domains(text: &str) -> Vec<String> {
    // `domain` is the older form of `search`, which DHCP clients still write. As in the C library, the last line with
    // either keyword wins.
    let line = settings(text, &["search", "domain"])
        .last()
        .unwrap_or_default();
    line.split_ascii_whitespace().map(str::to_owned).collect()
}

/// The values of the lines that have one of these keywords.
fn settings<'a>(text: &'a str, keywords: &[&str]) -> impl Iterator<Item = &'a str> {
    text.lines().filter_map(|line| {
        let (keyword, value) = line.trim().split_once([' ', '\t'])?;
        keywords.contains(&keyword).then(|| value.trim())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_search_or_domain_line_counts() {
        assert_eq!(search_domains("search a b\ndomain\tlan\r\n"), ["lan"]);
        assert_eq!(
            search_domains("domain lan\nsearch a  b\n#search c"),
            ["a", "b"]
        );
    }
}
