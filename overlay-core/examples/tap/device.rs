//! Creates the TAP device. A crate such as `tun-rs` does this on more systems.

use std::{fs::File, io, process::Command};

/// Creates and configures `tap0`, which exists until the file is closed.
pub(crate) fn create() -> io::Result<File> {
    let tap = open("tap0")?;

    for arguments in [
        "link set tap0 address 02:00:00:00:00:01 mtu 1450 up",
        "address add 10.9.0.1/24 dev tap0",
        "address add fd09::1/64 dev tap0 nodad",
    ] {
        if !Command::new("ip")
            .args(arguments.split(' '))
            .status()?
            .success()
        {
            return Err(io::Error::other(format!("`ip {arguments}` failed")));
        }
    }
    Ok(tap)
}

#[cfg(target_os = "linux")]
fn open(name: &str) -> io::Result<File> {
    use nix::libc;
    use std::os::fd::AsRawFd;

    // SAFETY: all zeros is a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_ifru.ifru_flags =
        i16::try_from(libc::IFF_TAP | libc::IFF_NO_PI).map_err(io::Error::other)?;
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = libc::c_char::from_ne_bytes([from]);
    }

    let tap = File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")?;
    // SAFETY: TUNSETIFF reads and writes one `ifreq`, the type of `request`.
    if unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETIFF, &raw mut request) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(tap)
}

#[cfg(not(target_os = "linux"))]
fn open(_name: &str) -> io::Result<File> {
    Err(io::Error::other("this example needs Linux"))
}
