//! Filters of queries: node names, and regular expressions for tags.

use std::collections::BTreeMap;

use super::Tags;
use super::pattern::{self, MAX_COMPILED_LEN};
use crate::NodeName;
use crate::wire::{Reader, WireError, Writer};

/// Whether all filters match a node. Invalid filters match no node, as in serf.
pub(super) fn matches(filters: &[u8], name: &str, metadata: &[u8]) -> bool {
    filters.is_empty() || try_match(filters, name, metadata).unwrap_or(false)
}

fn try_match(filters: &[u8], name: &str, metadata: &[u8]) -> Result<bool, WireError> {
    let mut r = Reader(filters);
    let count = r.array()?;
    if count > MAX_FILTERS {
        return Ok(false);
    }
    let tags = Tags::parse(metadata);
    let max_len =
        usize::try_from(count).map_or(MAX_COMPILED_LEN, |count| MAX_COMPILED_LEN / count.max(1));
    for _ in 0..count {
        let matches = match r.raw()?.split_first() {
            Some((&NODES, names)) => contains(names, name)?,
            Some((&TAG, filter)) => {
                let (tag, pattern) = parse_tag_filter(filter)?;
                // A missing tag counts as empty.
                pattern::is_match(pattern, tags.get(tag).unwrap_or_default(), max_len)
                    .unwrap_or(false)
            }
            _ => false,
        };
        if !matches {
            return Ok(false);
        }
    }
    Ok(true)
}

fn contains(names: &[u8], name: &str) -> Result<bool, WireError> {
    let mut names = Reader(names);
    for _ in 0..names.array()? {
        if names.raw()? == name.as_bytes() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Tag and pattern.
fn parse_tag_filter(filter: &[u8]) -> Result<(&str, &str), WireError> {
    let (mut tag, mut pattern) = ("", "");
    Reader(filter).map(|key, r| {
        match key {
            b"Tag" => tag = r.text()?,
            b"Expr" => pattern = r.text()?,
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok((tag, pattern))
}

/// Encodes the filters of a query; empty if there are none.
pub(super) fn to_vec(nodes: &[NodeName], tags: &BTreeMap<String, String>) -> Vec<u8> {
    let count = usize::from(!nodes.is_empty()) + tags.len();
    let mut out = Vec::new();
    if count == 0 {
        return out;
    }
    let mut w = Writer(&mut out);
    w.array(count);
    if !nodes.is_empty() {
        let mut filter = vec![NODES];
        let mut names = Writer(&mut filter);
        names.array(nodes.len());
        nodes
            .iter()
            .for_each(|name| names.raw(name.as_str().as_bytes()));
        w.raw(&filter);
    }
    for (tag, pattern) in tags {
        let mut filter = vec![TAG];
        let mut fields = Writer(&mut filter);
        fields.map(2);
        fields.key("Expr").raw(pattern.as_bytes());
        fields.key("Tag").raw(tag.as_bytes());
        w.raw(&filter);
    }
    out
}

const NODES: u8 = 0;
const TAG: u8 = 1;
/// Filters of one query. They share the memory for compiled patterns.
pub(super) const MAX_FILTERS: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Metadata;

    #[test]
    fn a_query_matches_if_all_filters_do() {
        assert!(matches_node(&[], &[]));
        assert!(matches_node(&["b", "a"], &[]) && !matches_node(&["b"], &[]));
        assert!(matches_node(&[], &[("role", "^w.b$")]) && !matches_node(&[], &[("role", "^db$")]));
        assert!(matches_node(&["a"], &[("role", "web"), ("none", "^$")]));
        assert!(!matches_node(&["a"], &[("none", ".")]));
        assert!(
            !matches_node(&["b"], &[("role", "web")]) && !matches_node(&["a"], &[("role", "db")])
        );
        assert!(!matches_node(&[], &[("role", "(")]), "invalid pattern");
        let invalid: [&[u8]; 6] = [
            b"\xc1",
            b"\x91\xa0",
            b"\x91\xa1\x02",
            b"\x91\xa1\x00",
            b"\x81\xa0\xa0",
            b"\xdd\xff\xff\xff\xff",
        ];
        for filters in invalid {
            assert!(!matches(filters, "a", &metadata()), "{filters:?}");
        }
    }

    /// Whether a query with these nodes and tags matches the node `a` with the tag `role=web`.
    fn matches_node(nodes: &[&str], tags: &[(&str, &str)]) -> bool {
        let nodes: Vec<NodeName> = nodes
            .iter()
            .map(|name| NodeName::new(*name).unwrap())
            .collect();
        let tags = tags
            .iter()
            .map(|(tag, pattern)| ((*tag).into(), (*pattern).into()))
            .collect();
        matches(&to_vec(&nodes, &tags), "a", &metadata())
    }

    fn metadata() -> Metadata {
        let mut tags = Tags::new();
        tags.insert("role", "web").unwrap();
        tags.to_metadata()
    }
}
