//! Remembers across a boot whether a service or a program of the host had a published port first.
//!
//! After a boot, the order in which programs start says nothing about that. The file has a line for each port of
//! a service, and one for each address at which a program has kept that port:
//!
//! ```text
//! 22 tcp
//! 22 tcp 0.0.0.0
//! 53 udp
//! 53 udp 127.0.0.53
//! ```
//!
//! A service takes over as soon as such a program stops, but the program's claim is kept for [`CLAIM_LIFETIME`].
//! Otherwise a shutdown, in which sshd stops before we do, would lock the administrator out for good.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write},
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use crate::{PortKey, kernel::routing_mesh::ServedPorts};

/// The ports of the services, and the claims of the programs that had them first. By default, it has no file.
#[derive(Debug, Default)]
pub(crate) struct PortHistory {
    file: Option<PathBuf>,
    ports: BTreeSet<PortKey>,
    claims: BTreeMap<(PortKey, IpAddr), Claim>,
    /// The latest write. It has a thread, because a slow disk must not hold up a pass.
    writer: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Claim {
    expires: Instant,
    /// Whether the program has yet to start after a boot.
    is_awaited: bool,
}

impl PortHistory {
    pub(crate) fn new(state_dir: &Path) -> Self {
        let mut history = Self::default();
        history.file = Some(state_dir.join(FILE_NAME));
        history
    }

    pub(crate) fn remove(state_dir: &Path) -> io::Result<()> {
        match fs::remove_file(state_dir.join(FILE_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Reads the file. Returns the ports that are ours, given those that the kernel's rules have.
    pub(crate) fn load(&mut self, now: Instant, mut served: ServedPorts) -> ServedPorts {
        for (port, addr) in self.read().lines().filter_map(parse_line) {
            self.ports.insert(port);
            let Some(addr) = addr else {
                continue;
            };

            // If the rules have outlived the last data plane, they show whether the service has taken over.
            let claim = Claim {
                expires: now + CLAIM_LIFETIME,
                is_awaited: !served.ports.contains(&port) || served.kept.contains(&(port, addr)),
            };
            self.claims.insert((port, addr), claim);
        }

        served.ports.extend(&self.ports);
        served
    }

    fn read(&self) -> String {
        match self.file.as_ref().map(fs::read_to_string) {
            Some(Ok(text)) => text,
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(file = ?self.file, %error, "cannot read who had the published ports first");
                String::new()
            }
            Some(Err(_)) | None => String::new(),
        }
    }

    /// Lets the programs that have yet to start have their addresses back. Returns their ports.
    pub(crate) fn make_room_for_awaited(
        &self,
        now: Instant,
        served: &mut ServedPorts,
    ) -> BTreeSet<PortKey> {
        let mut ports = BTreeSet::new();
        for (&(port, addr), claim) in &self.claims {
            if !claim.is_awaited || now >= claim.expires {
                continue;
            }

            ports.insert(port);
            if addr == EVERYWHERE {
                served.ports.remove(&port);
            } else {
                served.kept.insert((port, addr));
            }
        }
        ports
    }

    pub(crate) fn awaits_program(&self) -> bool {
        self.claims.values().any(|claim| claim.is_awaited)
    }

    /// Whether a service had this port at the last pass.
    pub(crate) fn has(&self, port: PortKey) -> bool {
        self.ports.contains(&port)
    }

    /// Records the ports of the services, and those that programs keep `everywhere` or `at_addresses`.
    pub(crate) fn record(
        &mut self,
        now: Instant,
        ports: &BTreeSet<PortKey>,
        everywhere: &BTreeSet<PortKey>,
        at_addresses: &BTreeSet<(PortKey, IpAddr)>,
    ) {
        let former_claims: Vec<_> = self.claims.keys().copied().collect();
        let everywhere = everywhere.iter().map(|port| (*port, EVERYWHERE));
        for key in everywhere.chain(at_addresses.iter().copied()) {
            let claim = Claim {
                expires: now + CLAIM_LIFETIME,
                is_awaited: false,
            };
            self.claims.insert(key, claim);
        }
        self.claims
            .retain(|(port, _), claim| ports.contains(port) && now < claim.expires);

        if self.ports != *ports || !self.claims.keys().eq(&former_claims) {
            self.ports.clone_from(ports);
            self.save();
        }
    }

    fn save(&mut self) {
        let Some(file) = self.file.clone() else {
            return;
        };

        let mut text = String::new();
        for PortKey { protocol, port, .. } in &self.ports {
            text += &format!("{port} {protocol}\n");
        }
        for (PortKey { protocol, port, .. }, addr) in self.claims.keys() {
            text += &format!("{port} {protocol} {addr}\n");
        }

        let previous = self.writer.take();
        let spawned = thread::Builder::new().spawn(move || {
            // The writes must reach the disk in their order.
            let _ = previous.map(JoinHandle::join);
            if let Err(error) = write_durably(&file, &text) {
                tracing::warn!(?file, %error, "cannot save the published ports");
            }
        });
        self.writer = spawned
            .inspect_err(|error| tracing::warn!(%error, "cannot save the published ports"))
            .ok();
    }
}

/// The next data plane must find the file complete, and a late write must not bring it back after its removal.
impl Drop for PortHistory {
    fn drop(&mut self) {
        let _ = self.writer.take().map(JoinHandle::join);
    }
}

fn parse_line(line: &str) -> Option<(PortKey, Option<IpAddr>)> {
    let mut words = line.split_whitespace();
    let port = words.next()?.parse().ok()?;
    let protocol = words.next()?.parse().ok()?;
    let addr = words.next().map(str::parse).transpose().ok()?;
    Some((PortKey::new(protocol, port), addr))
}

/// Replaces a file so that a power cut leaves either the old or the new text.
fn write_durably(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;

    fs::rename(temporary, path)?;
    path.parent()
        .map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

/// How long a program may be gone before the port counts as the service's, even across a boot. This has to
/// cover a shutdown, and the start of the host's programs after a boot.
const CLAIM_LIFETIME: Duration = Duration::from_mins(10);
/// The address in the claim of a program that has the port at all addresses.
const EVERYWHERE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const FILE_NAME: &str = "published-ports";

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests need some instant")]
mod tests {
    use super::*;
    use crate::Protocol;

    #[test]
    fn the_claim_of_a_program_outlasts_a_boot_until_it_has_been_gone_for_long() {
        let dir = tempfile::tempdir().unwrap();
        let ssh = BTreeSet::from([PortKey::new(Protocol::Tcp, 22)]);
        let (start, none) = (Instant::now(), BTreeSet::new());

        let mut history = PortHistory::new(dir.path());
        history.record(start, &ssh, &ssh, &BTreeSet::new());
        history.record(start + CLAIM_LIFETIME / 2, &ssh, &none, &BTreeSet::new());
        drop(history);

        let boot = |elapsed| {
            let mut history = PortHistory::new(dir.path());
            let mut served = history.load(start, ServedPorts::default());
            history.make_room_for_awaited(start + elapsed, &mut served);
            history.record(start + elapsed, &ssh, &none, &BTreeSet::new());
            served.ports
        };
        assert_eq!(boot(CLAIM_LIFETIME / 2), none);
        assert_eq!(boot(CLAIM_LIFETIME), ssh);
        assert_eq!(boot(Duration::ZERO), ssh);
    }

    #[test]
    fn the_file_of_version_0_4_is_loaded() {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.4");
        let mut history = PortHistory::new(&fixtures);
        history.load(Instant::now(), ServedPorts::default());

        let ssh = PortKey::new(Protocol::Tcp, 22);
        let dns = PortKey::new(Protocol::Udp, 53);
        let web = PortKey::new(Protocol::Tcp, 8080);
        assert_eq!(history.ports, [ssh, dns, web].into());

        let claims: BTreeSet<_> = history.claims.keys().copied().collect();
        let resolver = IpAddr::from([127, 0, 0, 53]);
        assert_eq!(claims, [(ssh, EVERYWHERE), (dns, resolver)].into());
    }

    #[test]
    fn damaged_lines_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let text = "80 tcp\n\n99999 tcp\n81\n82 quic\n83 udp nowhere\n";
        fs::write(dir.path().join(FILE_NAME), text).unwrap();

        let served = PortHistory::new(dir.path()).load(Instant::now(), ServedPorts::default());
        assert_eq!(served.ports, [PortKey::new(Protocol::Tcp, 80)].into());
    }
}
