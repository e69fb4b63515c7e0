//! Puts our devices into a zone of firewalld, if it has locked its table against our accept rules.
//!
//! Only firewalld's runtime configuration is changed. When a reload or restart discards it, the
//! change of the ruleset triggers a pass, which finds the devices missing and adds them again. A
//! device that the administrator has put into a zone stays there.
#![expect(clippy::disallowed_methods, reason = "waits for a child process")]

use std::{
    io,
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use overlay_linux::nft::{Nft, NftError};

use crate::model::link_names::{GATEWAY_BRIDGE, GATEWAY_LINKS, INGRESS_DEVICE};

/// The devices whose forwarded traffic the host's firewall has to accept.
pub(super) const DEVICES: [&str; 3] = [GATEWAY_BRIDGE, GATEWAY_LINKS, INGRESS_DEVICE];

/// Keeps the [`DEVICES`] in a zone.
#[derive(Debug, Default)]
pub(super) struct Zone {
    /// The last request, until the devices are seen in a zone.
    request: Option<Request>,
    /// Grows with each request that has no effect.
    backoff: Duration,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ZoneError {
    #[error(transparent)]
    Read(#[from] NftError),
    #[error("cannot run firewall-cmd: {0}")]
    Run(#[from] io::Error),
    #[error("\"firewall-cmd {arguments}\" has not succeeded; run it to see why")]
    NoEffect { arguments: String },
}

/// A run of `firewall-cmd`, which is killed when this is dropped.
#[derive(Debug)]
struct Request {
    child: Child,
    started: Instant,
}

impl Zone {
    /// Adds the devices that are in no zone.
    pub(super) fn join(&mut self, nft: &mut Nft) -> Result<(), ZoneError> {
        let mut missing = devices_without_zone(nft)?;
        if !missing.is_empty() && self.may_ask() {
            // Wait, so that the first workload starts with a working network. If firewalld is slow,
            // the request continues in the background instead of holding up other changes.
            let request = Request::start(&arguments("add", &missing))?;
            self.backoff = (self.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
            self.request.insert(request).wait(MAX_WAIT_PER_PASS)?;
            missing = devices_without_zone(nft)?;
        }

        if !missing.is_empty() {
            let arguments = arguments("add", &missing);
            return Err(ZoneError::NoEffect { arguments });
        }
        *self = Self::default();
        Ok(())
    }

    fn may_ask(&mut self) -> bool {
        let Some(request) = &mut self.request else {
            return true;
        };
        let is_running = matches!(request.child.try_wait(), Ok(None));
        request.started.elapsed() >= if is_running { TIMEOUT } else { self.backoff }
    }
}

/// Takes the devices out of the zone that [`Zone::join`] uses.
pub(crate) fn leave_zone() -> Result<(), ZoneError> {
    let zoned = Nft::open()?.firewalld_interfaces()?.unwrap_or_default();
    let mut devices = DEVICES.to_vec();
    devices.retain(|device| zoned.contains(device.trim_end_matches('*')));
    if devices.is_empty() {
        return Ok(());
    }

    let arguments = arguments("remove", &devices);
    let status = Request::start(&arguments)?.wait(TIMEOUT)?;
    match status.and_then(|status| status.code()) {
        Some(0 | ZONE_CONFLICT) => Ok(()),
        _ => Err(ZoneError::NoEffect { arguments }),
    }
}

/// Empty if firewalld does not run, or lets us add rules to its table.
fn devices_without_zone(nft: &mut Nft) -> Result<Vec<&'static str>, NftError> {
    let Some(zoned) = nft.firewalld_interfaces()? else {
        return Ok(Vec::new());
    };
    let mut devices = DEVICES.to_vec();
    devices.retain(|device| !zoned.contains(device.trim_end_matches('*')));
    Ok(devices)
}

/// `trusted` has the target `ACCEPT`, like the zone that Docker creates. A zone of our own would need
/// a file in /etc and a reload, which discards the administrator's runtime configuration.
fn arguments(action: &str, devices: &[&str]) -> String {
    let mut arguments = "--zone=trusted".to_owned();
    for device in devices {
        arguments += &format!(" --{action}-interface={}", device.replace('*', "+"));
    }
    arguments
}

impl Request {
    fn start(arguments: &str) -> io::Result<Self> {
        let child = Command::new("firewall-cmd")
            .args(arguments.split(' '))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self {
            child,
            started: Instant::now(),
        })
    }

    /// Returns `None` if the command is still running after `timeout`.
    fn wait(&mut self, timeout: Duration) -> io::Result<Option<ExitStatus>> {
        loop {
            let status = self.child.try_wait()?;
            if status.is_some() || self.started.elapsed() >= timeout {
                return Ok(status);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// How long a pass waits for firewalld.
const MAX_WAIT_PER_PASS: Duration = Duration::from_secs(2);
/// A little longer than the timeout of D-Bus.
const TIMEOUT: Duration = Duration::from_secs(30);
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The exit code of `firewall-cmd` for interfaces that are in another zone.
const ZONE_CONFLICT: i32 = 18;
