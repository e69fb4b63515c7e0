//! The netlink socket, and the marks by which the data plane recognizes its own kernel objects.

use overlay_linux::link::{Desired, LinkError, Netlink, Ownership};

use crate::kernel::routing_mesh::uplinks;

/// The links, routing tables and policy rules of the host that belong to the data plane.
pub(crate) fn ownership() -> Ownership {
    ownership_of_links()
        .with_tables(uplinks::TABLES)
        .with_rules(uplinks::RULE_PREFERENCES)
}

pub(crate) fn ownership_of_links() -> Ownership {
    Ownership::new(OWNER)
}

/// Opens a socket in the calling thread's namespace.
pub(crate) fn open_netlink() -> Result<Netlink, LinkError> {
    Netlink::open().map_err(open_error)
}

pub(crate) fn open_error(source: std::io::Error) -> LinkError {
    LinkError::Io {
        operation: "open netlink".into(),
        source,
    }
}

pub(crate) fn set_sysctl(desired: &mut Desired, key: &str, value: &str) {
    desired.sysctls.insert(key.to_owned(), value.to_owned());
}

/// The ownership tag on our links. It must never change, because links outlive the process and a
/// newer version has to recognize them.
const OWNER: &str = "overlay-dataplane";
