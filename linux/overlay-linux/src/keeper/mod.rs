//! Keeps sockets open while an application restarts.
//!
//! Closing a socket discards its queued packets and makes the kernel refuse new ones, whereas an
//! open socket that is not being read just makes clients wait. A small helper process therefore
//! holds a copy of each socket until the application's next run takes it over.
//!
//! ```text
//!   this run ── keep ──▶ queue of a Unix socket ◀── holds it ── /bin/sh, then sleep
//!   next run ◀── pidfd_getfd ──┘
//! ```

mod process;
mod queue;
mod store;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use self::process::KeeperProcess;
use self::store::Store;

/// Makes sockets and other descriptors outlive this process, even if it is killed.
///
/// Clones refer to the same keeper, and dropping the last one calls [`hand_over`](Self::hand_over).
/// The `Default` keeper holds nothing and starts no process.
///
/// ```no_run
/// use std::{net::UdpSocket, time::Duration};
/// use overlay_linux::keeper::SocketKeeper;
///
/// let keeper = SocketKeeper::start("/var/lib/mine/keeper".as_ref(), Duration::from_secs(60))?;
/// let (socket, _kept) = keeper.open("dns", || UdpSocket::bind("127.0.0.1:53"))?;
/// keeper.close_unclaimed();
///
/// socket.recv_from(&mut [0; 512])?; // also what has arrived since the last run
/// keeper.hand_over();
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct SocketKeeper(Arc<Owner>);

/// The keeper's copy of a socket. Dropping this closes the copy within milliseconds, unless the
/// keeper has been [handed over](SocketKeeper::hand_over).
#[derive(Debug)]
pub struct Kept {
    keeper: SocketKeeper,
    id: u64,
}

/// Shared by the handles but not by the thread, so that dropping the last handle stops the thread.
#[derive(Debug, Default)]
struct Owner {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// `None` in the default keeper and after the handover.
    sockets: Mutex<Option<Sockets>>,
    /// Wakes the thread that removes copies.
    changed: Condvar,
}

#[derive(Debug)]
struct Sockets {
    store: Store,
    /// `None` only during startup.
    process: Option<KeeperProcess>,
    /// Whether the store contains released entries.
    has_unwanted: bool,
    next_id: u64,
    /// Inherited sockets that have not been claimed yet, by name and id.
    inherited: BTreeMap<(String, u64), OwnedFd>,
    failure: Option<io::Error>,
}

impl SocketKeeper {
    /// Starts a keeper, taking over from the one recorded in `file` if that is still running in the
    /// calling thread's network namespace.
    ///
    /// The new keeper holds its sockets for `hold_time` (in whole seconds) after this process exits
    /// or calls [`hand_over`](Self::hand_over). If the old sockets could not be inherited,
    /// [`take_failure`](Self::take_failure) returns the reason.
    ///
    /// # Errors
    ///
    /// Fails if `/bin/sh` cannot be started or `file` cannot be written. The previous keeper is
    /// stopped regardless, so its ports are free.
    pub fn start(file: &Path, hold_time: Duration) -> io::Result<Self> {
        let former = process::find(file);

        // Stop the old keeper last, so that a crash at any point leaves one keeper with all the
        // sockets.
        let started = Sockets::new().and_then(|mut sockets| {
            if let Some(former) = &former {
                let queue = process::queue_of(former);
                sockets.failure = queue.and_then(|queue| sockets.inherit(queue.as_fd())).err();
            }
            sockets.start_process(file, hold_time)?;
            Ok(sockets)
        });
        if let Some(former) = &former {
            process::end(former)?;
        }

        let keeper = Self::default();
        *keeper.sockets() = Some(started?);

        let shared = Arc::clone(&keeper.0.shared);
        let file = file.to_owned();
        let thread = thread::Builder::new().name("keeper".to_owned());
        thread.spawn(move || shared.maintain(&file, hold_time))?;
        Ok(keeper)
    }

    /// Stops the keeper recorded in `file`, which closes its sockets, and deletes the file.
    ///
    /// # Errors
    ///
    /// The keeper belongs to another user.
    pub fn remove(file: &Path) -> io::Result<()> {
        if let Some(keeper) = process::find(file) {
            process::end(&keeper)?;
        }
        let _ = std::fs::remove_file(file); // there may be none
        Ok(())
    }

    /// Claims the inherited socket with this name, or calls `create` and keeps the new socket.
    ///
    /// # Errors
    ///
    /// Returns the error from `create`.
    pub fn open<S: AsFd + From<OwnedFd>>(
        &self,
        name: &str,
        create: impl FnOnce() -> io::Result<S>,
    ) -> io::Result<(S, Kept)> {
        if let Some((fd, kept)) = self.claim(name) {
            return Ok((fd.into(), kept));
        }

        let socket = create()?;
        let kept = self.keep(name, socket.as_fd());
        Ok((socket, kept))
    }

    /// Claims an inherited socket with this name. The keeper retains its copy.
    #[must_use]
    pub fn claim(&self, name: &str) -> Option<(OwnedFd, Kept)> {
        let mut sockets = self.sockets();
        let inherited = &mut sockets.as_mut()?.inherited;

        let with_name = (name.to_owned(), 0)..=(name.to_owned(), u64::MAX);
        let key = inherited.range(with_name).next()?.0.clone();
        let fd = inherited.remove(&key)?;
        Some((fd, self.kept(key.1)))
    }

    /// Keeps a copy of a socket. Names are one line of at most 100 bytes, and need not be unique.
    ///
    /// If the copy fails, the socket is still usable, and [`take_failure`](Self::take_failure)
    /// returns the error.
    #[must_use]
    pub fn keep(&self, name: &str, socket: BorrowedFd<'_>) -> Kept {
        let mut sockets = self.sockets();
        let Some(sockets) = sockets.as_mut() else {
            return self.kept(0);
        };

        let id = sockets.new_id();
        if let Err(error) = sockets.store.add(id, name, socket) {
            sockets.failure = Some(error);
        }
        self.kept(id)
    }

    /// Closes the inherited sockets that have not been claimed, each of which would keep its
    /// network namespace alive.
    pub fn close_unclaimed(&self) {
        let mut sockets = self.sockets();
        let Some(sockets) = sockets
            .as_mut()
            .filter(|sockets| !sockets.inherited.is_empty())
        else {
            return;
        };

        for (_, id) in std::mem::take(&mut sockets.inherited).into_keys() {
            sockets.release(id);
        }
        sockets.remove_unwanted();
    }

    /// Leaves the current sockets to the next run and starts the hold time. Call this before
    /// dropping their [`Kept`] guards.
    pub fn hand_over(&self) {
        self.0.shared.hand_over();
    }

    /// Takes the most recent error from inheriting or keeping a socket.
    #[must_use]
    pub fn take_failure(&self) -> Option<io::Error> {
        self.sockets().as_mut()?.failure.take()
    }

    fn kept(&self, id: u64) -> Kept {
        Kept {
            keeper: self.clone(),
            id,
        }
    }

    fn sockets(&self) -> MutexGuard<'_, Option<Sockets>> {
        self.0.shared.sockets()
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.shared.hand_over();
    }
}

impl Shared {
    /// Removes released copies and replaces a keeper process that was killed, until the handover.
    fn maintain(&self, file: &Path, hold_time: Duration) {
        loop {
            let (mut guard, _) = self
                .changed
                .wait_timeout_while(self.sockets(), CHECK_INTERVAL, |sockets| {
                    sockets
                        .as_ref()
                        .is_some_and(|sockets| !sockets.has_unwanted)
                })
                .unwrap_or_else(PoisonError::into_inner);
            let Some(sockets) = guard.as_mut() else {
                return;
            };

            sockets.remove_unwanted();
            if sockets
                .process
                .as_ref()
                .is_none_or(KeeperProcess::has_ended)
                && let Err(error) = sockets.start_process(file, hold_time)
            {
                sockets.failure = Some(error);
            }

            drop(guard);
            thread::sleep(REMOVAL_INTERVAL);
        }
    }

    fn hand_over(&self) {
        if let Some(mut sockets) = self.sockets().take() {
            sockets.remove_unwanted();
        }
        self.changed.notify_one();
    }

    fn sockets(&self) -> MutexGuard<'_, Option<Sockets>> {
        self.sockets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        if let Some(sockets) = self.keeper.sockets().as_mut() {
            sockets.release(self.id);
            self.keeper.0.shared.changed.notify_one();
        }
    }
}

impl Sockets {
    fn new() -> io::Result<Self> {
        Ok(Self {
            store: Store::new()?,
            process: None,
            has_unwanted: false,
            next_id: 0,
            inherited: BTreeMap::new(),
            failure: None,
        })
    }

    fn start_process(&mut self, file: &Path, hold_time: Duration) -> io::Result<()> {
        self.process = Some(KeeperProcess::start(file, self.store.as_fd(), hold_time)?);
        Ok(())
    }

    /// Copies the entries of another keeper's store.
    fn inherit(&mut self, former: BorrowedFd<'_>) -> io::Result<()> {
        // Inherited entries keep their ids, so new ids have to start above them.
        for entry in store::read_all(former)? {
            self.next_id = self.next_id.max(entry.id);
            self.store.add(entry.id, &entry.name, entry.fd.as_fd())?;
            self.inherited.insert((entry.name, entry.id), entry.fd);
        }
        Ok(())
    }

    const fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn release(&mut self, id: u64) {
        self.has_unwanted |= self.store.release(id);
    }

    /// Closes the released copies. If that fails, they go with the next removal.
    fn remove_unwanted(&mut self) {
        if std::mem::take(&mut self.has_unwanted)
            && let Err(error) = self.store.remove_unwanted()
        {
            self.failure = Some(error);
        }
    }
}

/// How often to check whether the keeper process has been killed.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Releases within this interval are batched, because each removal copies a whole queue.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(10);
