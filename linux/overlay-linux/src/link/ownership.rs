use std::ops::RangeInclusive;

/// The objects of a namespace that belong to one desired state. They are deleted if they are not
/// desired.
///
/// Besides the links, routing tables and rules given here these are
/// - addresses, neighbours and forwarding entries on owned links,
/// - routes over owned links that have the protocol number [`Ownership::PROTOCOL`].
///
/// A route with this protocol number over another link is replaced if a desired route has the same
/// destination, but not deleted: put such routes into an owned table. Several desired states may
/// share a namespace if they own different objects.
///
/// ```
/// use overlay_linux::link::Ownership;
///
/// let ownership = Ownership::links(["ob", "ov", "ve########"]).with_tables(1000..=1999).with_rules(100..=199);
/// assert!(ownership.owns_link("ov001001") && !ownership.owns_link("eth0"));
/// assert!(ownership.owns_link("ve0123abcd") && !ownership.owns_link("veth0"));
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Ownership {
    link_patterns: Vec<String>,
    tables: Option<RangeInclusive<u32>>,
    rules: Option<RangeInclusive<u32>>,
}

impl Ownership {
    /// The protocol number of our routes and rules. No known routing daemon uses it.
    pub const PROTOCOL: u8 = 147;

    /// All links whose names match one of the patterns.
    ///
    /// A pattern with `#` is a complete name, in which each `#` matches one digit of
    /// `0123456789abcdef`. Any other pattern is the beginning of a name. Do not use `ve`: links of
    /// other programs are named `veth0`.
    #[must_use]
    pub fn links<P: Into<String>>(patterns: impl IntoIterator<Item = P>) -> Self {
        Self {
            link_patterns: patterns.into_iter().map(Into::into).collect(),
            tables: None,
            rules: None,
        }
    }

    /// All routes in these tables.
    #[must_use]
    pub fn with_tables(self, tables: RangeInclusive<u32>) -> Self {
        Self {
            tables: Some(tables),
            ..self
        }
    }

    /// All policy rules with these preferences.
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

    /// Whether a link of this name is owned.
    #[must_use]
    pub fn owns_link(&self, name: &str) -> bool {
        self.link_patterns
            .iter()
            .any(|pattern| matches(pattern, name))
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

fn matches(pattern: &str, name: &str) -> bool {
    if !pattern.contains('#') {
        return name.starts_with(pattern);
    }
    pattern.len() == name.len()
        && pattern.bytes().zip(name.bytes()).all(|(expected, found)| {
            expected == found || expected == b'#' && matches!(found, b'0'..=b'9' | b'a'..=b'f')
        })
}
