//! Writes a container's `resolv.conf`, `hosts` and `hostname`. They are bind-mounted, so they must be
//! modified in place rather than replaced by a rename.

use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use overlay_linux::resolv_conf::{ResolvConf, Setting};
use overlay_linux::untrusted_file::{self, overwrite};
use swarm_api::ContainerDetails;
use swarm_io::files;
use swarm_node::AttachmentStatus;
use swarm_node::runtime::{EtcDir, NameDefaults};

use super::observe::Snapshot;
use crate::api::app::records::{Record, cannot_write};
use crate::api::error::ApiError;

/// Writes all three files for a container that has a pause container.
pub(super) async fn write_own(
    dir: &Path,
    record: &Record,
    seen: &Snapshot,
    attachments: &[AttachmentStatus],
    engine_dns: &[IpAddr],
    defaults: &NameDefaults,
) -> Result<(), ApiError> {
    let mut resolv_conf = resolv_conf(record, attachments, defaults);

    // Without an attachment, our DNS server isn't there to forward to the engine's, so list those directly.
    if attachments.is_empty() {
        for addr in engine_dns {
            let _ = writeln!(resolv_conf, "nameserver {addr}");
        }
    }

    let hostname = format!("{}\n", record.settings().hostname);
    let contents = [
        resolv_conf,
        hosts(record, seen, attachments, defaults),
        hostname,
    ];

    create_missing(dir, record).await?;
    let written = files::with(dir, |dir| {
        for (name, content) in EtcDir::FILES.into_iter().zip(contents) {
            overwrite(&EtcDir::new(dir).path().join(name), &content)?;
        }
        Ok(())
    });
    written.await.map_err(cannot_write)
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

/// Puts our DNS servers into the `resolv.conf` that the engine has made for a container.
pub(super) async fn replace_dns_servers(
    dir: &Path,
    details: &ContainerDetails,
    attachments: &[AttachmentStatus],
) -> Result<(), ApiError> {
    let path = Path::new(&details.resolv_conf_path);
    let present = files::with(path, untrusted_file::read)
        .await
        .map_err(cannot_write)?;

    // The engine's comments describe its own servers, so they are dropped with them.
    let servers: Vec<_> = attachments
        .iter()
        .map(|attachment| attachment.dns_server)
        .collect();
    let mut content = format!("{MARKER}\n");
    for line in Setting::Servers.replace(&present, &servers).lines() {
        if !line.starts_with('#') {
            let _ = writeln!(content, "{line}");
        }
    }

    let copy = dir.join(ORIGINAL);
    let written = files::with(path, move |path| {
        // Keep the engine's original, but not our own earlier rewrite of it.
        if !present.starts_with(MARKER) {
            files::sync::save(&copy, &present)?;
        }
        overwrite(path, &content)
    });
    written.await.map_err(cannot_write)
}

/// The servers that the engine has written into the `resolv.conf` of a container.
pub(super) async fn engine_dns_servers(dir: &Path, details: &ContainerDetails) -> Vec<IpAddr> {
    let path = Path::new(&details.resolv_conf_path);
    let original = match files::with(path, untrusted_file::read).await {
        Ok(content) if !content.starts_with(MARKER) => Some(content),
        Ok(_) | Err(_) => files::load(&dir.join(ORIGINAL)).await.unwrap_or_default(),
    };

    ResolvConf::parse(&original.unwrap_or_default()).servers
}

/// The reverse of [`replace_dns_servers`].
pub(super) async fn restore_dns_servers(
    dir: &Path,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    let original = files::load::<String>(&dir.join(ORIGINAL)).await;
    let Some(original) = original.map_err(|error| cannot_write(io::Error::other(error)))? else {
        return Ok(());
    };

    let restored = files::with(Path::new(&details.resolv_conf_path), move |path| {
        // The engine may have written a new file in the meantime, which must not be replaced by the old one.
        if untrusted_file::read(path).is_ok_and(|present| present.starts_with(MARKER)) {
            overwrite(path, &original)?;
        }
        Ok(())
    });
    restored.await.map_err(cannot_write)
}

fn resolv_conf(
    record: &Record,
    attachments: &[AttachmentStatus],
    defaults: &NameDefaults,
) -> String {
    let host = record.settings().host_config;
    let mut content = nameservers(attachments);

    // `--dns-search .` means none.
    let mut search = own_or(&host.dns_search, &defaults.search);
    search.retain(|domain| *domain != ".");
    if !search.is_empty() {
        let _ = writeln!(content, "search {}", search.join(" "));
    }

    // Docker sets `ndots:0` too, so that service names are looked up before the search domains are tried.
    let mut options = own_or(&host.dns_options, &defaults.options);
    if !options.iter().any(|option| option.starts_with("ndots:")) {
        options.push("ndots:0");
    }
    let _ = writeln!(content, "options {}", options.join(" "));
    content
}

/// The container's own list, or the engine's if that is empty.
fn own_or<'a>(own: &'a [String], default: &'a [String]) -> Vec<&'a str> {
    let list = if own.is_empty() { default } else { own };
    list.iter().map(String::as_str).collect()
}

fn nameservers(attachments: &[AttachmentStatus]) -> String {
    attachments
        .iter()
        .map(|attachment| attachment.dns_server)
        .map(|addr| format!("nameserver {addr}\n"))
        .collect()
}

fn hosts(
    record: &Record,
    seen: &Snapshot,
    attachments: &[AttachmentStatus],
    defaults: &NameDefaults,
) -> String {
    let settings = record.settings();
    let mut content = String::from(
        "127.0.0.1\tlocalhost\n\
         ::1\tlocalhost ip6-localhost ip6-loopback\n\
         fe00::0\tip6-localnet\n\
         ff00::0\tip6-mcastprefix\n\
         ff02::1\tip6-allnodes\n\
         ff02::2\tip6-allrouters\n",
    );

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

/// The first line of a `resolv.conf` that we have rewritten, so that we never mistake it for the engine's original.
const MARKER: &str = "# The DNS servers of the overlay networks";
/// Holds the engine's version of a `resolv.conf` that we have rewritten.
const ORIGINAL: &str = "resolv-conf.json";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_saved_resolv_conf_of_version_0_3_is_loaded() {
        let dir =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.3/attached/3f9c1e7a52b4");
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
            let replaced = replace_dns_servers(dir, &details, &[]).await;
            assert_eq!(replaced.is_ok(), name == "huge", "{name}");
        }

        let rewritten = fs::read_to_string(dir.join("huge")).unwrap();
        assert_eq!(rewritten, format!("{MARKER}\nsearch lan\n"));
    }
}
