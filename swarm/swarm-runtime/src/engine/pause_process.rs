//! The process inside a pause container. It runs as the engine's root user and outlives the daemon.
//!
//! | socket in the task's directory | who listens | purpose |
//! |---|---|---|
//! | [`HANDOVER_SOCKET`] | the daemon, once | sends the network namespace, and gets a report |
//! | [`NETNS_SOCKET`] | this program | returns the namespace to a restarted daemon |
//! | [`API_SOCKET`] | this program | the task's `/var/run/docker.sock` |

use std::{
    ffi::OsString,
    fs,
    io::{self, IoSlice, IoSliceMut, Write},
    net::Shutdown,
    os::{
        fd::{AsFd, AsRawFd, RawFd},
        unix::{
            fs::{PermissionsExt, lchown},
            net::{UnixListener, UnixStream},
        },
    },
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use overlay_linux::netns::NetNs;
use serde::{Deserialize, Serialize};

/// First argument of the process.
pub(crate) const COMMAND: &str = "task-pause";

/// Where the task's [`MemoryDir`](super::memory_dir::MemoryDir) is mounted in the container.
pub(super) const DIR: &str = "/.swarm";
pub(super) const HANDOVER_SOCKET: &str = "handover.sock";
pub(super) const NETNS_SOCKET: &str = "netns.sock";
pub(super) const API_SOCKET: &str = "docker.sock";
/// Reported on success. Anything else is an error message.
pub(super) const READY: &str = "ready";

/// What to set up before reporting to the daemon.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Instructions {
    pub(super) owners: Vec<FileOwner>,
    pub(super) api: Option<ApiRelay>,
    /// Just copy the engine's `resolv.conf` and `hosts` to [`DIR`] and exit.
    pub(super) is_probe: bool,
    /// Stay in the namespace that the engine created instead of entering the one from the daemon.
    pub(super) keeps_netns: bool,
}

#[derive(Deserialize, Serialize)]
pub(super) struct FileOwner {
    pub(super) name: String,
    pub(super) uid: u32,
    pub(super) gid: u32,
}

#[derive(Deserialize, Serialize)]
pub(super) struct ApiRelay {
    /// The daemon's socket.
    pub(super) target: PathBuf,
    /// The group that owns the engine's socket, which is the one that stack files add their tasks to.
    pub(super) gid: u32,
}

/// `task-pause <instructions as JSON>`. Runs until it is killed.
pub(crate) fn main(args: &[OsString]) -> i32 {
    let json = args.first().and_then(|json| json.to_str());
    let Some(Ok(instructions)) = json.map(serde_json::from_str::<Instructions>) else {
        return 2;
    };
    if instructions.is_probe {
        return i32::from(copy_name_files().is_err());
    }
    let Ok(mut daemon) = UnixStream::connect(Path::new(DIR).join(HANDOVER_SOCKET)) else {
        return 1;
    };

    let (netns, listener) = match set_up(&daemon, instructions) {
        Ok(ready) => ready,
        Err(error) => {
            let _ = write!(daemon, "{error}");
            return 1;
        }
    };
    if daemon.write_all(READY.as_bytes()).is_err() {
        return 1;
    }
    drop(daemon);

    // From now on, just hold the namespace, and hand it back to any daemon that asks.
    loop {
        let _ = send_netns(&accept(&listener), &netns);
    }
}

/// An engine can be configured to create neither file, so a missing one is copied as empty.
fn copy_name_files() -> io::Result<()> {
    for name in ["resolv.conf", "hosts"] {
        let content = fs::read(Path::new("/etc").join(name)).unwrap_or_default();
        let copy = Path::new(DIR).join(name);
        fs::write(&copy, content)?;
        fs::set_permissions(copy, fs::Permissions::from_mode(0o644))?;
    }
    Ok(())
}

fn set_up(daemon: &UnixStream, instructions: Instructions) -> io::Result<(NetNs, UnixListener)> {
    // This must run on the main thread, because the engine joins that thread's namespace.
    let mut netns = receive_netns(daemon)?;
    if instructions.keeps_netns {
        netns = NetNs::current()?;
    } else {
        netns.enter()?;
    }

    let dir = Path::new(DIR);
    for FileOwner { name, uid, gid } in instructions.owners {
        lchown(dir.join(name), Some(uid), Some(gid))?;
    }

    if let Some(ApiRelay { target, gid }) = instructions.api {
        let listener = listen(&dir.join(API_SOCKET), 0o660)?;
        lchown(dir.join(API_SOCKET), None, Some(gid))?;
        thread::Builder::new().spawn(move || relay_all(&listener, &target))?;
    }

    // The daemon may not be root, so make the socket world-writable. The directory keeps other
    // users out.
    let listener = listen(&dir.join(NETNS_SOCKET), 0o666)?;
    Ok((netns, listener))
}

fn listen(path: &Path, mode: u32) -> io::Result<UnixListener> {
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    Ok(listener)
}

/// Accepts a connection, retrying after errors such as `EMFILE`.
fn accept(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept() {
            Ok((stream, _)) => return stream,
            Err(_) => thread::sleep(Duration::from_millis(100)),
        }
    }
}

/// Proxies every connection to the daemon's socket. While the daemon is down, clients are disconnected.
fn relay_all(listener: &UnixListener, target: &Path) {
    loop {
        let client = accept(listener);
        let target = target.to_owned();
        // Without a thread the connection is closed, which the client notices.
        let _ = thread::Builder::new().spawn(move || relay(&client, &target));
    }
}

fn relay(mut client: &UnixStream, target: &Path) -> io::Result<()> {
    let daemon = UnixStream::connect(target)?;
    thread::scope(|scope| {
        let mut sender = client;
        let daemon = &daemon;
        thread::Builder::new().spawn_scoped(scope, move || {
            let _ = io::copy(&mut sender, &mut &*daemon);
            daemon.shutdown(Shutdown::Write)
        })?;

        let _ = io::copy(&mut &*daemon, &mut client);
        client.shutdown(Shutdown::Both)
    })
}

pub(super) fn send_netns(socket: &impl AsRawFd, netns: &NetNs) -> io::Result<()> {
    let descriptors = [netns.as_fd().as_raw_fd()];
    let rights = [ControlMessage::ScmRights(&descriptors)];
    let data = [IoSlice::new(&[0])];
    let flags = MsgFlags::MSG_NOSIGNAL;
    sendmsg::<()>(socket.as_raw_fd(), &data, &rights, flags, None)?;
    Ok(())
}

pub(super) fn receive_netns(socket: &UnixStream) -> io::Result<NetNs> {
    let mut byte = [0];
    let mut data = [IoSliceMut::new(&mut byte)];
    let mut control = nix::cmsg_space!(RawFd);
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut data, Some(&mut control), flags)?;

    // Reopening the descriptor through /proc checks that it is a network namespace, and yields an
    // owned handle without `unsafe`.
    let mut netns = Err(io::Error::other("no network namespace received"));
    if let Some(ControlMessageOwned::ScmRights(descriptors)) = message.cmsgs()?.next() {
        for descriptor in descriptors {
            netns = NetNs::open(format!("/proc/thread-self/fd/{descriptor}"));
            nix::unistd::close(descriptor)?;
        }
    }
    netns
}
