//! Decides whether an HTTP client would send a request to a proxy instead of its destination.
//!
//! There is no standard for these variables, and curl, Python and Go disagree on whether the upper-
//! or lower-case spelling wins. A proxy is therefore reported if either spelling would select it.

use std::net::IpAddr;

use ipnet::IpNet;

/// The variable that applies, as `NAME=HOST:PORT`. Credentials never leave the node.
pub(super) fn find(environment: &[(String, String)], host: &str, port: u16) -> Option<String> {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let mut exemptions = spellings(environment, "no_proxy").peekable();
    if exemptions.peek().is_some() && exemptions.all(|(_, list)| exempts(list, &host, port)) {
        return None;
    }

    let names: &[&str] = match port {
        80 => &["http_proxy", "all_proxy"],
        443 => &["https_proxy", "all_proxy"],
        _ => &["http_proxy", "https_proxy", "all_proxy"],
    };
    let (name, url) = names
        .iter()
        .flat_map(|name| spellings(environment, name))
        .next()?;
    Some(format!("{name}={}", server_of(url)?))
}

/// The variables with this name in any case. An empty one is the same as none.
fn spellings<'a>(
    environment: &'a [(String, String)],
    wanted: &str,
) -> impl Iterator<Item = &'a (String, String)> {
    environment
        .iter()
        .filter(move |(name, value)| name.eq_ignore_ascii_case(wanted) && !value.is_empty())
}

fn server_of(url: &str) -> Option<&str> {
    // The credentials go first, because a password may contain any of the other separators.
    let public = url.rsplit('@').next()?;
    let without_scheme = public.split_once("://").map_or(public, |parts| parts.1);
    without_scheme.split(['/', '?']).next()
}

fn exempts(list: &str, host: &str, port: u16) -> bool {
    let list = list.to_ascii_lowercase();
    let addr = host.parse::<IpAddr>().ok();

    list == "*"
        || list.split(',').map(str::trim).any(|entry| {
            let without_port = entry.strip_suffix(&format!(":{port}")).unwrap_or(entry);
            let entry = without_port.trim_matches(['.', '[', ']']);

            // Clients do not resolve a name to compare it with a subnet.
            entry == host
                || match addr {
                    Some(addr) => entry
                        .parse::<IpNet>()
                        .is_ok_and(|subnet| subnet.contains(&addr)),
                    None => host.ends_with(&format!(".{entry}")),
                }
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_applies_unless_the_host_is_exempt() {
        for (variables, host, applies) in [
            ("http_proxy=p", "api", true),
            ("ALL_PROXY=p", "api", true),
            ("HTTPS_PROXY=p http_proxy=", "api", false),
            ("HTTP_PROXY=p no_proxy=*", "api", false),
            ("HTTP_PROXY=p NO_PROXY=db,API:80", "api", false),
            ("HTTP_PROXY=p NO_PROXY=.api", "tasks.api", false),
            ("HTTP_PROXY=p NO_PROXY=pi,api:81,10.0.0.0/8,", "api", true),
            ("HTTP_PROXY=p NO_PROXY=10.0.0.0/8", "10.0.1.2", false),
            ("HTTP_PROXY=p NO_PROXY=api no_proxy=db", "api", true),
        ] {
            assert_eq!(proxy(variables, host).is_some(), applies, "{variables}");
        }
    }

    #[test]
    fn credentials_are_removed() {
        assert_eq!(
            proxy("http_proxy=http://me:s/e@cret@p:3128/", "api").unwrap(),
            "http_proxy=p:3128"
        );
    }

    fn proxy(variables: &str, host: &str) -> Option<String> {
        let pairs = variables
            .split(' ')
            .filter_map(|variable| variable.split_once('='));
        find(
            &Vec::from_iter(pairs.map(|(a, b)| (a.into(), b.into()))),
            host,
            80,
        )
    }
}
