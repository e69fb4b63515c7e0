//! Caches what was read from other namespaces until the kernel reports a change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use netlink_packet_route::RouteNetlinkMessage as Message;

use super::Netlink;
use super::other_namespaces::OtherNamespace;
use crate::link::encode;
use crate::link::error::LinkError;
use crate::netlink::subscription::OtherNamespaceChanges;
use crate::netns::{NetNs, visit};

/// An opaque token for the state of a namespace's links, addresses, routes and policy rules. See
/// [`Netlink::version_of`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct NamespaceVersion(u64);

/// The subscription to other namespaces, and what is known about each since its last notification.
pub(super) struct Watch {
    changes: OtherNamespaceChanges,
    /// By inode.
    namespaces: BTreeMap<u64, Watched>,
}

struct Watched {
    /// Keeps the kernel from giving the inode and the nsid to another namespace.
    _netns: Arc<NetNs>,
    nsid: i32,
    version: NamespaceVersion,
    content: Option<Arc<OtherNamespace>>,
}

impl Netlink {
    /// Makes [`observe`](Self::observe) cache other namespaces until the kernel reports a change in
    /// them. This costs one extra socket in total, and has no effect without `CAP_NET_BROADCAST`.
    ///
    /// Changes to `gso_max_size` produce no notification. To repair those too, call
    /// [`forget_namespace`](Self::forget_namespace) periodically.
    #[must_use]
    pub fn watching_other_namespaces(mut self) -> Self {
        if let Ok(Ok(changes)) = visit(&self.netns, OtherNamespaceChanges::open) {
            let namespaces = BTreeMap::new();
            self.watch = Some(Mutex::new(Watch {
                changes,
                namespaces,
            }));
        }
        self
    }

    /// Takes in the notifications that have arrived since the last call or observation. A namespace can cause
    /// any number of them, so call this once before [`version_of`](Self::version_of), not once for each namespace.
    pub fn refresh_versions(&self) {
        drop(self.current_watch());
    }

    /// Returns a token that changes whenever the links, addresses, routes or policy rules of
    /// `netns` may have, as of the last [refresh](Self::refresh_versions). Returns `None` if the namespace is not
    /// [watched](Self::watching_other_namespaces) or contains no desired link.
    #[must_use]
    pub fn version_of(&self, netns: &NetNs) -> Option<NamespaceVersion> {
        Some(self.lock_watch()?.namespaces.get(&netns.inode())?.version)
    }

    /// Treats another namespace as changed.
    pub fn forget_namespace(&self, netns: &NetNs) {
        if let Some(mut watch) = self.lock_watch()
            && let Some(watched) = watch.namespaces.get_mut(&netns.inode())
        {
            watched.forget();
        }
    }

    /// Starts to watch another namespace, unless that has already happened or is not possible.
    pub(in crate::link) fn start_watching(&self, netns: &Arc<NetNs>) {
        let Some(mut watch) = self.lock_watch() else {
            return;
        };

        // Both ends of a veth pair may be in our own namespace. Its notifications carry no nsid, so a
        // cached copy would never be invalidated.
        if **netns == self.netns || watch.namespaces.contains_key(&netns.inode()) {
            return;
        }

        // We are only notified about namespaces that have an nsid. The request fails harmlessly if
        // one exists.
        let _ = self.request(&Message::NewNsId(encode::new_nsid(netns)), 0);
        if let Ok(Some(nsid)) = self.nsid(netns) {
            let watched = Watched {
                _netns: Arc::clone(netns),
                nsid,
                version: NamespaceVersion::next(),
                content: None,
            };
            watch.namespaces.insert(netns.inode(), watched);
        }
    }

    /// Stops watching the namespaces for whose inode `is_kept` is false.
    pub(super) fn retain_watched(&self, is_kept: impl Fn(u64) -> bool) {
        if let Some(mut watch) = self.current_watch() {
            watch.namespaces.retain(|inode, _| is_kept(*inode));
        }
    }

    /// Stops watching these namespaces. This also takes in the notifications, so that those about our own
    /// changes do not fill the buffer.
    pub(super) fn stop_watching(&self, inodes: &BTreeSet<u64>) {
        if let Some(mut watch) = self.current_watch() {
            for inode in inodes {
                watch.namespaces.remove(inode);
            }
        }
    }

    /// Returns a namespace's cached contents, calling `read` on a miss. To save a system call for each namespace, the
    /// cache is only as recent as the [`retain_watched`](Self::retain_watched) with which an observation begins.
    pub(super) fn content_of(
        &self,
        netns: &Arc<NetNs>,
        read: impl FnOnce() -> Result<OtherNamespace, LinkError>,
    ) -> Result<Arc<OtherNamespace>, LinkError> {
        self.start_watching(netns);
        let mut watch = self.lock_watch();
        let Some(watched) = watch
            .as_mut()
            .and_then(|watch| watch.namespaces.get_mut(&netns.inode()))
        else {
            return read().map(Arc::new);
        };

        // A change that races with the read queues a notification, which invalidates the cache in
        // the next observation.
        let content = match watched.content.take() {
            Some(content) => content,
            None => Arc::new(read()?),
        };
        watched.content = Some(Arc::clone(&content));
        Ok(content)
    }

    fn lock_watch(&self) -> Option<MutexGuard<'_, Watch>> {
        let watch = self.watch.as_ref()?;
        Some(watch.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Locks the watch and processes all pending notifications.
    fn current_watch(&self) -> Option<MutexGuard<'_, Watch>> {
        let mut watch = self.lock_watch()?;

        // `None` means that notifications were lost, so any namespace may have changed.
        match watch.changes.drain() {
            Some(changed) if changed.is_empty() => {}
            changed => {
                for watched in watch.namespaces.values_mut() {
                    if changed
                        .as_ref()
                        .is_none_or(|changed| changed.contains(&watched.nsid))
                    {
                        watched.forget();
                    }
                }
            }
        }
        Some(watch)
    }
}

impl Watched {
    fn forget(&mut self) {
        self.version = NamespaceVersion::next();
        self.content = None;
    }
}

impl NamespaceVersion {
    /// Versions are unique across the process, so a new subscription never repeats an old one.
    fn next() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        Self(COUNT.fetch_add(1, Ordering::Relaxed))
    }
}
