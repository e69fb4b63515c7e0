//! Writes a container's `resolv.conf`, `hosts` and `hostname`. They are bind-mounted, so they must be
//! modified in place rather than replaced by a rename.

use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use overlay_linux::hosts_file;
use overlay_linux::resolv_conf::for_workload;
use overlay_linux::untrusted_file::{self, overwrite};
use swarm_io::files;
use swarm_node::AttachmentStatus;
use swarm_node::runtime::{EtcDir, NameDefaults};

use super::observe::Snapshot;
use super::resolv_conf::{is_ours, replace_servers};
use crate::api::app::records::{Record, cannot_write};
use crate::api::error::ApiError;

/// Writes all three files for a container that has a pause container. As in Docker, its own edits are kept.
pub(super) async fn write_own(
    dir: &Path,
    record: &Record,
    seen: &Snapshot,
    attachments: &[AttachmentStatus],
    engine_dns: &[IpAddr],
    defaults: &NameDefaults,
) -> Result<(), ApiError> {
    // Without an attachment, our DNS server isn't there to forward to the engine's, so list those directly.
    let mut servers = Vec::from_iter(attachments.iter().map(|attachment| attachment.dns_server));
    if servers.is_empty() {
        servers.extend(engine_dns);
    }

    let hostname = format!("{}\n", record.settings().hostname);
    let contents = [
        resolv_conf(record, &servers, defaults),
        hosts(record, seen, attachments, defaults),
        hostname,
    ];

    create_missing(dir, record).await?;
    let written = files::with(dir, move |dir| {
        for (name, content) in EtcDir::FILES.into_iter().zip(contents) {
            update(dir, name, &content, &servers)?;
        }
        Ok(())
    });
    written.await.map_err(cannot_write)
}

/// Lets [`write_own`] replace whatever the container has written, because a new run begins.
pub(super) async fn forget_edits(dir: &Path) -> Result<(), ApiError> {
    let removed = files::with(dir, |dir| files::sync::remove(&dir.join(WRITTEN_DIR)));
    removed.await.map_err(cannot_write)
}

/// Replaces one file, unless the container has edited it.
fn update(dir: &Path, name: &str, content: &str, servers: &[IpAddr]) -> io::Result<()> {
    let path = EtcDir::new(dir).path().join(name);
    let copy = dir.join(WRITTEN_DIR).join(name);
    let written = files::sync::read(&copy).map_err(io::Error::other)?;

    // A file that is too long to be read whole differs as well.
    let present = untrusted_file::read(&path)?;
    if present == content || written.is_none_or(|written| written == present.as_bytes()) {
        overwrite(&path, content)?;
        fs::create_dir_all(dir.join(WRITTEN_DIR))?;
        return fs::write(copy, content);
    }

    // Each DNS address ends with its network, so those of ours that are still listed have to stay up to date.
    let updated = replace_servers(&present, is_ours, servers);
    if name == "resolv.conf" && updated != present {
        overwrite(&path, &updated)?;
    }
    Ok(())
}

/// Creates the files that the engine mounts, unless they exist.
pub(super) async fn create_missing(dir: &Path, record: &Record) -> Result<(), ApiError> {
    let container = record.container.clone();
    let created = files::with(dir, move |dir| {
        let etc = EtcDir::new(dir);

        // Applications look for their own ID in their mount sources, so the path becomes a link once it is known.
        if !etc.path().is_symlink() || !etc.path().exists() {
            files::sync::remove(&dir.join("containers"))?;
            files::sync::remove(&etc.path())?;
            fs::create_dir_all(etc.path())?;
            if !container.is_empty() {
                etc.name_after(&container)?;
            }
        }

        for path in EtcDir::FILES.map(|name| etc.path().join(name)) {
            // Docker creates a directory where the source of a mount is missing.
            if !path.is_file() {
                files::sync::remove(&path)?;
                fs::write(&path, "")?;
                fs::set_permissions(path, Permissions::from_mode(0o644))?;
            }
        }
        Ok(())
    });
    created.await.map_err(cannot_write)
}

fn resolv_conf(record: &Record, servers: &[IpAddr], defaults: &NameDefaults) -> String {
    let host = record.settings().host_config;
    let search = own_or(&host.dns_search, &defaults.search);
    let options = own_or(&host.dns_options, &defaults.options);
    for_workload(servers, search, options)
}

/// The container's own list, or the engine's if that is empty.
const fn own_or<'a>(own: &'a [String], default: &'a [String]) -> &'a [String] {
    if own.is_empty() { default } else { own }
}

fn hosts(
    record: &Record,
    seen: &Snapshot,
    attachments: &[AttachmentStatus],
    defaults: &NameDefaults,
) -> String {
    let settings = record.settings();
    let mut content = String::from(hosts_file::STANDARD_LINES);

    // `--add-host NAME:host-gateway` means the engine's configured address, or else our gateway.
    let mut gateways = defaults.host_gateway.clone();
    if gateways.is_empty() {
        gateways.extend(
            attachments
                .iter()
                .find_map(|attachment| attachment.gateways.first()),
        );
    }
    for entry in &settings.host_config.extra_hosts {
        match entry.split_once([':', '=']) {
            Some((name, "host-gateway")) => {
                for addr in &gateways {
                    let _ = writeln!(content, "{addr}\t{name}");
                }
            }
            Some((name, addr)) => {
                let _ = writeln!(content, "{addr}\t{name}");
            }
            None => {}
        }
    }

    // The container's hostname resolves to all of its addresses.
    let hostname = &settings.hostname;
    let hostname = match settings.domain_name.as_str() {
        "" => hostname.to_owned(),
        domain => format!("{hostname}.{domain} {hostname}"),
    };
    for address in attachments
        .iter()
        .flat_map(|attachment| &attachment.addresses)
    {
        let _ = writeln!(content, "{}\t{hostname}", address.addr());
    }
    for endpoint in seen.networks.values() {
        for addr in [&endpoint.ip_address, &endpoint.global_ipv6_address] {
            if !addr.is_empty() {
                let _ = writeln!(content, "{addr}\t{hostname}");
            }
        }
    }
    content
}

/// Holds copies of what we have last written, which tell whether the container has edited a file since.
const WRITTEN_DIR: &str = "written";
