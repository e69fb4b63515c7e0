//! Puts our DNS servers into a `resolv.conf` that the engine or the container has written.
//!
//! In a file that the container has edited, only our own servers and the engine's are replaced. If it lists none of
//! those, the container does not resolve the names of its networks, just as in Docker.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use nix::time::{ClockId, clock_gettime};
use overlay_linux::process::ProcessId;
use overlay_linux::resolv_conf::{DnsServer, ResolvConf, Setting};
use overlay_linux::untrusted_file::{self, overwrite};
use swarm_api::ContainerDetails;
use swarm_io::files;
use swarm_node::AttachmentStatus;
use swarm_node::unstable::is_attachment_dns_addr;

use crate::api::app::records::cannot_write;
use crate::api::error::ApiError;

/// Replaces the engine's DNS servers with ours, in a container without a pause container. Besides the host's, the
/// engine may have listed those in `of_engine`.
pub(super) async fn take_over(
    dir: &Path,
    details: &ContainerDetails,
    attachments: &[AttachmentStatus],
    of_engine: Vec<IpAddr>,
) -> Result<(), ApiError> {
    let servers = Vec::from_iter(attachments.iter().map(|attachment| attachment.dns_server));
    let copy = dir.join(ORIGINAL);
    let pid = details.state.pid;

    let written = files::with(Path::new(&details.resolv_conf_path), move |path| {
        let present = untrusted_file::read(path)?;
        let is_rewritten = present.starts_with(MARKER);

        // Handing the file back has made it look edited.
        let original: Option<String> = files::sync::load(&copy).unwrap_or_default();
        let is_untouched =
            original.as_ref() == Some(&present) || is_edited(path, pid) != Some(true);

        let content = if is_rewritten || !is_untouched {
            let mut replaced = ResolvConf::of_host()?.servers;
            replaced.extend(of_engine.into_iter().map(DnsServer::from));
            let is_replaced = |server: &DnsServer| is_ours(server) || replaced.contains(server);
            replace_servers(&present, is_replaced, &servers)
        } else {
            // The engine's comments describe its own servers, so they are dropped with them.
            Setting::Servers.replace(&without_comments(&present), &servers)
        };
        if content == present {
            return Ok(());
        }
        if is_rewritten {
            return overwrite(path, &content);
        }

        files::sync::save(&copy, &present)?;
        overwrite(path, &format!("{MARKER}\n{content}"))
    });
    written.await.map_err(cannot_write)
}

/// The reverse of [`take_over`].
pub(super) async fn hand_back(dir: &Path, details: &ContainerDetails) -> Result<(), ApiError> {
    let copy = dir.join(ORIGINAL);
    let original = files::load::<String>(&copy).await;
    let Some(original) = original.map_err(|error| cannot_write(io::Error::other(error)))? else {
        return Ok(());
    };

    let restored = files::with(Path::new(&details.resolv_conf_path), move |path| {
        // The engine or the container may have written a new file in the meantime.
        let present = untrusted_file::read(path).unwrap_or_default();
        let Some(present) = present.strip_prefix(&format!("{MARKER}\n")) else {
            return Ok(());
        };

        // Docker only goes on managing a file that is exactly as it has left it.
        let listed = ResolvConf::parse(present).servers;
        if listed.iter().all(is_ours) && other_settings(present) == other_settings(&original) {
            return overwrite(path, &original);
        }

        let mut servers = ResolvConf::parse(&original).servers;
        servers.retain(|server| is_ours(server) || !listed.contains(server));
        overwrite(path, &replace_servers(present, is_ours, &servers))?;
        files::sync::remove(&copy)
    });
    restored.await.map_err(cannot_write)
}

/// The servers that the engine has written into the `resolv.conf` of a container.
pub(super) async fn engine_dns_servers(dir: &Path, details: &ContainerDetails) -> Vec<IpAddr> {
    let path = Path::new(&details.resolv_conf_path);
    let original = match files::with(path, untrusted_file::read).await {
        Ok(content) if !content.starts_with(MARKER) => Some(content),
        Ok(_) | Err(_) => files::load(&dir.join(ORIGINAL)).await.unwrap_or_default(),
    };

    let servers = ResolvConf::parse(&original.unwrap_or_default()).servers;
    servers
        .iter()
        .filter_map(DnsServer::unscoped_addr)
        .collect()
}

/// Puts `servers` in the place of the first server that `is_replaced` selects, and removes the other selected ones.
pub(super) fn replace_servers(
    text: &str,
    is_replaced: impl Fn(&DnsServer) -> bool,
    servers: &[impl ToString],
) -> String {
    let mut replacement = Some(Setting::Servers.replace("", servers));
    let mut result = String::new();
    for line in text.split_inclusive('\n') {
        if ResolvConf::parse(line).servers.iter().any(&is_replaced) {
            result.extend(replacement.take());
        } else {
            result.push_str(line);
        }
    }
    result
}

/// Whether an attachment can have this DNS address.
pub(super) fn is_ours(server: &DnsServer) -> bool {
    matches!(server.unscoped_addr(), Some(IpAddr::V4(addr)) if is_attachment_dns_addr(addr))
}

/// Whether the file has changed since the engine wrote it for the container with the process `pid`.
fn is_edited(path: &Path, pid: u32) -> Option<bool> {
    let modified = fs::metadata(path).ok()?.modified().ok()?;

    // Docker saves a hash each time that it has written the file.
    if let Ok(hash) = fs::metadata(path.with_extension("conf.hash")) {
        return Some(modified > hash.modified().ok()?);
    }

    // Podman writes it before it creates the process.
    let start = Duration::from_millis(ProcessId::of(pid).ok()?.start_time * MILLIS_PER_TICK);
    let uptime = Duration::from(clock_gettime(ClockId::CLOCK_BOOTTIME).ok()?);
    Some(modified.elapsed().ok()? < uptime.checked_sub(start)?)
}

fn without_comments(text: &str) -> String {
    let lines = text.split_inclusive('\n');
    lines.filter(|line| !line.starts_with('#')).collect()
}

fn other_settings(text: &str) -> String {
    Setting::Servers.replace(&without_comments(text), &[] as &[IpAddr])
}

/// The first line of a `resolv.conf` that we have rewritten, so that we never mistake it for the engine's original.
const MARKER: &str = "# The DNS servers of the overlay networks";
/// Holds the previous version of a `resolv.conf` that we have rewritten.
const ORIGINAL: &str = "resolv-conf.json";
/// The unit of the times in `/proc`.
const MILLIS_PER_TICK: u64 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_selected_servers_are_replaced_and_in_their_place() {
        let new = [IpAddr::from([127, 0, 0, 12])];
        for (before, after) in [
            ("127.0.0.11", "127.0.0.12"),
            (
                "1.1.1.1 127.0.0.11 127.0.0.13 ::2",
                "1.1.1.1 127.0.0.12 ::2",
            ),
            (
                "1.1.1.1 127.0.0.1 127.0.0.53",
                "1.1.1.1 127.0.0.1 127.0.0.53",
            ),
        ] {
            let [before, after] = [before, after].map(|servers| {
                let lines = servers
                    .split(' ')
                    .map(|addr| format!("nameserver {addr}\n"));
                format!("# mine\n{}search lan\n", lines.collect::<String>())
            });
            assert_eq!(replace_servers(&before, is_ours, &new), after);
        }
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_saved_resolv_conf_of_version_0_3_is_loaded() {
        assert_sample_is_loaded("0.3").await;
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_saved_resolv_conf_of_version_0_4_is_loaded() {
        assert_sample_is_loaded("0.4").await;
    }

    async fn assert_sample_is_loaded(version: &str) {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join(format!("tests/fixtures/{version}/attached/3f9c1e7a52b4"));
        let servers = engine_dns_servers(&dir, &ContainerDetails::default()).await;
        assert_eq!(servers, [IpAddr::from([192, 0, 2, 53])]);
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn only_the_start_of_a_regular_resolv_conf_is_read() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let mut huge = b"search lan\n# \xff\n".to_vec();
        huge.resize(1 << 20, 0);
        fs::write(dir.join("huge"), huge).unwrap();
        std::os::unix::fs::symlink("huge", dir.join("link")).unwrap();
        nix::unistd::mkfifo(&dir.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();

        for name in ["huge", "link", "fifo"] {
            let details = ContainerDetails {
                resolv_conf_path: dir.join(name).display().to_string(),
                ..ContainerDetails::default()
            };
            let replaced = take_over(dir, &details, &[], Vec::new()).await;
            assert_eq!(replaced.is_ok(), name == "huge", "{name}");
        }

        let rewritten = fs::read_to_string(dir.join("huge")).unwrap();
        assert_eq!(rewritten, format!("{MARKER}\nsearch lan\n"));
    }
}
