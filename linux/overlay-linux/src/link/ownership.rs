use std::ops::RangeInclusive;

use super::group::LinkGroup;

/// Defines which objects in a namespace belong to your application. Reconciliation deletes owned
/// objects that are not desired.
///
/// A link is owned if it carries the owner's [`LinkGroup`], which means that it was created under
/// an `Ownership` of the same name, possibly by a previous process. Other links are never replaced
/// or deleted, and if one has the name of a desired link, the report contains
/// [`LinkError::NameTaken`](super::LinkError::NameTaken). To configure a link that you do not own,
/// describe it with [`Link::existing`](super::Link::existing).
///
/// In addition to those links and the routing tables and rules configured here, ownership covers
/// - the addresses, neighbours and FDB entries on its links,
/// - the routes over its links that have the protocol number [`Ownership::PROTOCOL`].
///
/// What the kernel has made itself is never owned: cached path MTUs and redirects, learned neighbours and
/// FDB entries, and the addresses and routes from router advertisements.
///
/// A route with this protocol number over a foreign link is replaced by a desired route to the same
/// destination, but is never deleted, so put such routes in an owned table. Several owners can
/// share a namespace as long as their names, tables and rules differ.
///
/// ```no_run
/// use overlay_linux::link::{Netlink, Ownership};
///
/// let ownership = Ownership::new("my-orchestrator")
///     .with_tables(1000..=1999)
///     .with_rules(100..=199);
///
/// for interface in Netlink::open()?.interfaces()? {
///     if interface.group == ownership.group() {
///         println!("{} is ours", interface.name);
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Ownership {
    group: LinkGroup,
    tables: Option<RangeInclusive<u32>>,
    rules: Option<RangeInclusive<u32>>,
}

impl Ownership {
    /// The protocol number of our routes and rules. No known routing daemon uses it.
    pub const PROTOCOL: u8 = 147;

    /// Owns the links created under the name `owner`, typically the name of your application.
    #[must_use]
    pub fn new(owner: &str) -> Self {
        Self {
            group: LinkGroup::of_owner(owner),
            tables: None,
            rules: None,
        }
    }

    /// Also owns all routes in these tables.
    #[must_use]
    pub fn with_tables(self, tables: RangeInclusive<u32>) -> Self {
        Self {
            tables: Some(tables),
            ..self
        }
    }

    /// Also owns the policy rules with these preferences and the protocol number
    /// [`Ownership::PROTOCOL`].
    ///
    /// A range that begins at 0 includes the rule for the local table. That one is deleted only if
    /// another desired rule selects the local table.
    #[must_use]
    pub fn with_rules(self, prefs: RangeInclusive<u32>) -> Self {
        Self {
            rules: Some(prefs),
            ..self
        }
    }

    /// The group of the owned links: a hash of the owner's name. Two names have the same group
    /// with a probability of 2⁻²⁹.
    #[must_use]
    pub const fn group(&self) -> LinkGroup {
        self.group
    }

    /// Whether all routes of this table are owned.
    #[must_use]
    pub fn owns_table(&self, table: u32) -> bool {
        self.tables
            .as_ref()
            .is_some_and(|tables| tables.contains(&table))
    }

    /// Whether policy rules with this preference are owned.
    #[must_use]
    pub fn owns_rule(&self, pref: u32) -> bool {
        self.rules
            .as_ref()
            .is_some_and(|prefs| prefs.contains(&pref))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a new version would not recognise the links of the previous one.
    #[test]
    fn the_group_of_a_name_never_changes() {
        // The FNV-1a hash of "foobar" is 0xbf9cf968.
        assert_eq!(u32::from(Ownership::new("foobar").group()), 0x7f9c_f968);
    }
}
