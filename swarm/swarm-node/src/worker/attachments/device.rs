//! The namespace or TAP device of an attachment, and whether it still exists.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::errno::Errno;
use overlay_dataplane::{LinkName, NetNs, OpenFileLimit, WorkloadKind, host};
use overlay_linux::process::{BOOT_ID_PATH, boot_id};
use serde::{Deserialize, Serialize};
use swarm_state::{RequestError, RequestErrorKind};

use super::{AttachOptions, Device};
use crate::{errors::host_problem, worker::network::LocalDevice};

/// A device that existed when it was opened.
#[derive(Debug)]
pub(super) struct OpenDevice {
    handle: Handle,
    identity: DeviceIdentity,
}

#[derive(Debug)]
enum Handle {
    Namespace(OpenNamespace),
    /// The namespace is `None` if it is the node's own.
    Tap(LinkName, Option<OpenNamespace>),
}

#[derive(Debug)]
struct OpenNamespace {
    netns: Arc<NetNs>,
    path: PathBuf,
    cookie: u64,
}

/// Distinguishes a device from a later one with the same path or name. Inode numbers won't do, because the
/// kernel reuses a deleted namespace's inode for the next one.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct DeviceIdentity {
    number: DeviceNumber,
    boot_id: String,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
enum DeviceNumber {
    NamespaceCookie(u64),
    LinkIndex(u32),
    LinkInNamespace { cookie: u64, index: u32 },
}

/// Why a device could not be opened.
#[derive(Debug)]
pub(super) enum OpenError {
    /// There is no such device.
    Missing(RequestError),
    /// The device could not be opened, but may still exist.
    Inaccessible(RequestError),
}

impl OpenError {
    fn invalid(text: impl Into<String>) -> Self {
        Self::Missing(RequestError::new(
            RequestErrorKind::InvalidArgument,
            text.into(),
        ))
    }
}

impl From<OpenError> for RequestError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Missing(error) | OpenError::Inaccessible(error) => error,
        }
    }
}

impl DeviceIdentity {
    /// Whether the host is known to have rebooted since the device was opened. Does blocking I/O.
    pub(super) fn is_of_earlier_boot(&self) -> bool {
        boot_id().is_ok_and(|current| current != self.boot_id)
    }
}

impl OpenDevice {
    /// Opens the device and records its identity. Does blocking I/O.
    pub(super) fn open(options: &AttachOptions) -> Result<Self, OpenError> {
        let (handle, number) = match (&options.device, &options.tap_namespace) {
            (Device::Namespace(path), None) => open_namespace(path)?,
            (Device::Tap(name), namespace) => open_tap(name, namespace.as_deref())?,
            (Device::Namespace(_), Some(_)) => {
                let text = "tap_namespace is set, but the device is not a TAP device";
                return Err(OpenError::invalid(text));
            }
        };

        let boot_id = boot_id().map_err(|error| {
            if OpenFileLimit::cause_of(&error).is_some() {
                return cannot_open(BOOT_ID_PATH, error);
            }
            let text = format!("cannot read {BOOT_ID_PATH}");
            OpenError::Inaccessible(host_problem(text).with_source(error))
        })?;
        let identity = DeviceIdentity { number, boot_id };
        Ok(Self { handle, identity })
    }

    /// A device that need not exist: a namespace if `netns` is given, otherwise a TAP device. `number` is its identity.
    #[cfg(test)]
    pub(super) fn imaginary(number: u32, netns: Option<NetNs>) -> Self {
        let cookie = number.into();
        let (handle, number) = match netns {
            Some(netns) => (
                Handle::Namespace(OpenNamespace {
                    netns: Arc::new(netns),
                    path: PathBuf::new(),
                    cookie,
                }),
                DeviceNumber::NamespaceCookie(cookie),
            ),
            None => (
                Handle::Tap(link_name("tap0").unwrap(), None),
                DeviceNumber::LinkIndex(number),
            ),
        };
        let boot_id = String::new();
        Self {
            handle,
            identity: DeviceIdentity { boot_id, number },
        }
    }

    pub(super) const fn identity(&self) -> &DeviceIdentity {
        &self.identity
    }

    /// `None` for a TAP device.
    pub(super) const fn netns(&self) -> Option<&Arc<NetNs>> {
        match &self.handle {
            Handle::Namespace(namespace) => Some(&namespace.netns),
            Handle::Tap(..) => None,
        }
    }

    pub(super) fn to_local(&self) -> LocalDevice {
        match &self.handle {
            Handle::Namespace(namespace) => LocalDevice::Namespace(Arc::clone(&namespace.netns)),
            Handle::Tap(name, namespace) => {
                let netns = namespace
                    .as_ref()
                    .map(|namespace| Arc::clone(&namespace.netns));
                LocalDevice::Tap(name.clone(), netns)
            }
        }
    }

    pub(super) fn to_kind(&self) -> WorkloadKind {
        match self.to_local() {
            LocalDevice::Namespace(netns) => WorkloadKind::Namespace(netns),
            LocalDevice::Tap(device, netns) => WorkloadKind::Tap { device, netns },
        }
    }

    /// Whether the device has definitely been deleted; errors count as "still there". Does blocking I/O.
    pub(super) fn is_gone(&self) -> bool {
        match &self.handle {
            Handle::Namespace(namespace) => namespace.is_gone(),
            Handle::Tap(_, Some(namespace)) if namespace.is_gone() => true,
            Handle::Tap(name, namespace) => {
                let number = tap_number(name, namespace.as_ref());
                number.is_ok_and(|number| number != Some(self.identity.number))
            }
        }
    }
}

impl OpenNamespace {
    fn open(path: &Path) -> Result<Self, OpenError> {
        let shown = path.display();
        if !path.is_absolute() || path.to_str().is_none() {
            let text =
                format!("the path of a network namespace must be absolute and UTF-8: {shown}");
            return Err(OpenError::invalid(text));
        }

        // A descriptor that was opened through a bind mount keeps that mount busy, so its owner could
        // not unmount it. One that is opened from inside the namespace does not.
        let opened = NetNs::open(path)
            .and_then(|mounted| overlay_linux::netns::visit(&mounted, NetNs::current)?)
            .and_then(|netns| Ok((netns.cookie()?, netns)));
        let (cookie, netns) = opened
            .map_err(|error| cannot_open(&format!("the network namespace {shown}"), error))?;
        Ok(Self {
            netns: Arc::new(netns),
            path: path.to_owned(),
            cookie,
        })
    }

    /// Checks whether the path still refers to the namespace, which our own descriptor keeps alive regardless.
    fn is_gone(&self) -> bool {
        self.netns.is_at(&self.path).is_ok_and(|is_at| !is_at)
    }
}

fn open_namespace(path: &Path) -> Result<(Handle, DeviceNumber), OpenError> {
    let namespace = OpenNamespace::open(path)?;
    if NetNs::current().is_ok_and(|own| own == *namespace.netns) {
        let text = format!(
            "{} is the host's own network namespace; give the workload a namespace of its own",
            path.display()
        );
        return Err(OpenError::invalid(text));
    }

    let number = DeviceNumber::NamespaceCookie(namespace.cookie);
    Ok((Handle::Namespace(namespace), number))
}

fn open_tap(name: &str, namespace: Option<&Path>) -> Result<(Handle, DeviceNumber), OpenError> {
    let link = link_name(name).map_err(OpenError::Missing)?;
    let namespace = namespace.map(OpenNamespace::open).transpose()?;

    let number = tap_number(&link, namespace.as_ref())
        .and_then(|number| number.ok_or_else(|| io::ErrorKind::NotFound.into()))
        .map_err(|error| cannot_open(&format!("the TAP device {name}"), error))?;
    Ok((Handle::Tap(link, namespace), number))
}

/// `None` if there is no device with this name.
fn tap_number(
    name: &LinkName,
    namespace: Option<&OpenNamespace>,
) -> io::Result<Option<DeviceNumber>> {
    let Some(namespace) = namespace else {
        return Ok(host::link_index(name)?.map(DeviceNumber::LinkIndex));
    };

    let cookie = namespace.cookie;
    let index = overlay_linux::netns::visit(&namespace.netns, || host::link_index(name))??;
    Ok(index.map(|index| DeviceNumber::LinkInNamespace { cookie, index }))
}

pub(super) fn link_name(name: &str) -> Result<LinkName, RequestError> {
    LinkName::new(name)
        .map_err(|error| RequestError::new(RequestErrorKind::InvalidArgument, error.to_string()))
}

/// Classifies an error. Only proof that the device is gone may become `Missing`, because that deletes its
/// record during adoption.
fn cannot_open(what: &str, error: io::Error) -> OpenError {
    if error.kind() == io::ErrorKind::NotFound {
        let text = format!("{what} does not exist");
        return OpenError::Missing(RequestError::new(RequestErrorKind::NotFound, text));
    }

    // These errors prove that the path is not a namespace, or that the process it referred to has exited.
    let errno = error.raw_os_error().map(Errno::from_raw);
    let is_no_namespace = errno.is_none() && error.kind() == io::ErrorKind::InvalidInput;
    if is_no_namespace || matches!(errno, Some(Errno::ENOTDIR | Errno::ESRCH)) {
        return OpenError::invalid(format!("cannot open {what}: {error}"));
    }

    let kind = match errno {
        Some(Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM | Errno::ENOBUFS | Errno::EAGAIN) => {
            RequestErrorKind::ResourceExhausted
        }
        Some(Errno::EINVAL | Errno::ELOOP | Errno::ENAMETOOLONG | Errno::ENXIO) => {
            RequestErrorKind::InvalidArgument
        }
        _ => RequestErrorKind::Host,
    };
    let failed = RequestError::new(kind, format!("cannot open {what}"));

    // The limit belongs in the message, because it is what the operator has to change.
    OpenError::Inaccessible(match OpenFileLimit::cause_of(&error) {
        Some(limit) => {
            let text = format!("cannot open {what}: {limit}");
            RequestError::new(kind, &text).summarised_as(text, &error)
        }
        None if error.kind() == io::ErrorKind::PermissionDenied => failed
            .with_source(error)
            .with_advice("a path in /proc needs CAP_SYS_PTRACE"),
        None => failed.with_source(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_prove_it_mean_that_a_device_is_missing() {
        let is_missing =
            |error: io::Error| matches!(cannot_open("it", error), OpenError::Missing(_));

        for errno in [Errno::ENOENT, Errno::ENOTDIR, Errno::ESRCH] {
            assert!(is_missing(errno.into()), "{errno}");
        }
        assert!(is_missing(NetNs::open("/dev/null").unwrap_err()));

        for errno in [
            Errno::EACCES,
            Errno::EPERM,
            Errno::EIO,
            Errno::EINVAL,
            Errno::EMFILE,
        ] {
            assert!(!is_missing(errno.into()), "{errno}");
        }
    }
}
