//! One view of desired and observed links, for comparing them.

use std::collections::BTreeSet;

use ipnet::IpNet;
use overlay_core::MacAddr;

use super::device::{Link, NetnsLink};
use super::observed::{ObservedLink, ObservedNetnsLink};

/// The settings that links of this and of other namespaces have in common.
pub(super) struct Settings<'a> {
    pub(super) mac: Option<MacAddr>,
    pub(super) mtu: Option<u32>,
    pub(super) gso_max_size: Option<u32>,
    pub(super) addresses: &'a BTreeSet<IpNet>,
    pub(super) up: bool,
}

impl<'a> Settings<'a> {
    pub(super) fn desired(link: &'a Link) -> Self {
        let Link {
            mac,
            mtu,
            gso_max_size,
            ref addresses,
            up,
            ..
        } = *link;
        Self {
            mac,
            mtu,
            gso_max_size,
            addresses,
            up,
        }
    }

    pub(super) fn desired_in_netns(link: &'a NetnsLink) -> Self {
        let NetnsLink {
            mac,
            mtu,
            gso_max_size,
            ref addresses,
            ..
        } = *link;
        Self {
            mac,
            mtu,
            gso_max_size,
            addresses,
            up: true,
        }
    }

    pub(super) fn observed(link: &'a ObservedLink) -> Self {
        let ObservedLink {
            mac,
            mtu,
            gso_max_size,
            ref addresses,
            up,
            ..
        } = *link;
        Self {
            mac,
            mtu: Some(mtu),
            gso_max_size: Some(gso_max_size),
            addresses,
            up,
        }
    }

    pub(super) fn observed_in_netns(link: &'a ObservedNetnsLink) -> Self {
        let ObservedNetnsLink {
            mac,
            mtu,
            gso_max_size,
            ref addresses,
            up,
            ..
        } = *link;
        Self {
            mac,
            mtu: Some(mtu),
            gso_max_size: Some(gso_max_size),
            addresses,
            up,
        }
    }

    /// The settings of a link that was just created for these desired ones.
    pub(super) const fn created(&self) -> Settings<'static> {
        Settings {
            mac: self.mac,
            mtu: self.mtu,
            gso_max_size: self.gso_max_size,
            ..Self::NONE
        }
    }

    pub(super) const NONE: Settings<'static> = Settings {
        mac: None,
        mtu: None,
        gso_max_size: None,
        addresses: &BTreeSet::new(),
        up: false,
    };
}
