//! Notices when other programs change links, addresses, routes or nf_tables rules.

use std::{future::pending, io, mem, time::Duration};

use overlay_linux::{
    link::Netlink,
    notifications::{Changes, Notifications},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    time::{Instant, sleep_until},
};

use crate::{driver::budget::Budget, kernel::host::is_own_link_group, pace::Pace};

/// Watches the kernel's change notifications, apart from those about the links that we create and delete.
pub(crate) struct KernelChanges {
    /// `None` if subscribing failed, which leaves only the periodic checks.
    notifications: Option<AsyncFd<Notifications>>,
    /// When to run a pass: at once after a foreign change, or a little later in case one was hidden among our own.
    confirmation: Option<Instant>,
    /// Whether links, addresses or routes have changed since the kernel was last read.
    has_link_changes: bool,
    budget: Budget,
    pace: Pace,
}

impl KernelChanges {
    pub(crate) fn subscribe(pace: Pace) -> Self {
        #[expect(
            deprecated,
            reason = "`register` is unsafe; the descriptor stays open as long as the `Notifications`"
        )]
        let notifications = Notifications::open()
            .and_then(|notifications| AsyncFd::new(notifications.ignoring(is_own_link_group)));
        if let Err(error) = &notifications {
            tracing::warn!(%error, "changes by other programs are only noticed periodically");
        }

        Self {
            notifications: notifications.ok(),
            confirmation: None,
            has_link_changes: false,
            budget: Budget::REPAIRS,
            pace,
        }
    }

    /// Waits until there may be foreign changes, and until the budget permits a pass. `have_rules_changed` tells
    /// whether the latest changes of nf_tables concern us.
    pub(crate) async fn changed(&mut self, mut have_rules_changed: impl FnMut() -> bool) {
        // Keep taking in notifications while we wait for the budget. If they overflowed, we could no longer tell
        // that our own tables are untouched.
        while !self.wait_for_pass_or_notification().await {
            let changes = self.discard_notifications();
            let has_rules = changes.nftables && have_rules_changed();
            let has_links = changes.links || changes.addresses || changes.routes;

            // Some effects of our repairs are reported late. Reacting to those would delay the next
            // workload, so leave them to the follow-up pass if one is already scheduled.
            if has_rules || (has_links && self.confirmation.is_none()) {
                // Addresses do not count, because every router advertisement renews them.
                if has_rules || changes.routes {
                    self.pace.hurry();
                }
                self.confirmation = Some(Instant::now());
            }
        }
    }

    /// Returns `true` if a pass is due, and `false` if a notification arrived first.
    async fn wait_for_pass_or_notification(&self) -> bool {
        // The budget stops us from spinning when another program keeps undoing our repairs.
        let now = Instant::now();
        let permitted = now + self.budget.delay(now.into_std());
        let due = self.confirmation.map(|time| time.max(permitted));
        if due == Some(now) {
            return true;
        }

        let notified = async {
            match &self.notifications {
                Some(notifications) => drop(notifications.readable().await),
                None => pending().await,
            }
        };
        let is_due = async {
            match due {
                Some(time) => sleep_until(time).await,
                None => pending().await,
            }
        };

        tokio::select! {
            () = notified => false,
            () = is_due => true,
        }
    }

    /// Forgets all changes up to now, because a pass is about to read the kernel. Returns whether it has to read
    /// more than the host's rules.
    pub(crate) fn forget(&mut self) -> bool {
        self.discard_notifications();
        self.confirmation = None;
        mem::take(&mut self.has_link_changes)
    }

    /// Call this before a pass, so that its notifications do not wake this thread one by one.
    pub(crate) fn mute(&self) {
        if let Some(notifications) = &self.notifications {
            let _ = notifications.get_ref().set_muted(true); // only saves time
            let _ = notifications.get_ref().follow_nftables(false); // likewise
        }
    }

    /// Call this after a pass, with the socket through which it has changed links and routes.
    pub(crate) fn unmute(&self, netlink: Option<&Netlink>) {
        let Some(notifications) = self.notifications.as_ref().map(AsyncFd::get_ref) else {
            return;
        };
        if let Some(netlink) = netlink {
            notifications.set_requester(netlink);
        }
        if let Err(error) = notifications
            .set_muted(false)
            .and(notifications.follow_nftables(true))
        {
            tracing::warn!(%error, "changes by other programs are only noticed periodically");
        }
    }

    /// Charges a pass that was triggered by a notification to the repair budget.
    pub(crate) fn spend(&mut self, pass: Duration) {
        self.budget.spend(Instant::now().into_std(), pass);
    }

    /// Discards the notifications caused by our last pass. This schedules a follow-up pass unless all of them are
    /// known to be ours. We hear nothing about rules during a pass, so the caller has to check those.
    pub(crate) fn ignore_own_changes(&mut self, rules_are_unchanged: impl FnOnce() -> bool) {
        self.discard_notifications();
        if self.has_link_changes || !rules_are_unchanged() {
            self.confirmation
                .get_or_insert(Instant::now() + CONFIRMATION_DELAY);
        }
    }

    /// Returns what the discarded notifications were about.
    fn discard_notifications(&mut self) -> Changes {
        let Some(notifications) = &self.notifications else {
            return Changes::default();
        };
        let changes = notifications.get_ref().drain().unwrap_or_default();
        self.has_link_changes |= changes.links || changes.addresses || changes.routes;

        // Tokio considers the socket readable until an operation would block.
        let _ = notifications.try_io(Interest::READABLE, |_| {
            Err::<(), _>(io::ErrorKind::WouldBlock.into())
        });

        changes
    }
}

/// The delay between a pass whose notifications may hide foreign changes and its follow-up pass.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use overlay_linux::nft::{Nft, Ruleset, TableKey};

    use super::*;
    use crate::{driver::check::create_netns, model::link_names::name};

    #[test(namespaces)]
    #[tokio::main(flavor = "current_thread")]
    async fn links_are_read_only_if_more_than_rules_has_changed() {
        create_netns().unwrap().enter().unwrap();
        let netlink = Netlink::open().unwrap();
        netlink.set_down(&name("lo")).unwrap();
        let mut kernel = KernelChanges::subscribe(Pace::new());

        let mut bans = Ruleset::default();
        bans.table(TableKey::ip("bans"));
        let mut nft = Nft::open().unwrap();
        nft.reconcile(&bans).unwrap();
        kernel.changed(|| true).await;
        assert!(!kernel.forget());

        // A rule must not cancel the follow-up of a pass that has changed links.
        netlink.set_up(&name("lo")).unwrap();
        kernel.ignore_own_changes(|| true);
        nft.clear().unwrap();
        kernel.changed(|| true).await;
        assert!(kernel.forget());
    }
}
