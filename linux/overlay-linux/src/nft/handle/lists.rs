//! Lists tables, chains, rules and sets while other programs change theirs.
//!
//! The kernel has one generation for all tables, and marks a dump as interrupted after a transaction in any of
//! them. On a busy host, a long dump is never without that mark, although it is usually correct: the kernel resumes
//! a dump by counting objects, so only a change among those that it counts can skip or repeat one. We therefore
//! judge an interrupted dump by comparing it with the next.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use super::{Nft, SUBSYSTEM};
use crate::netlink::{Attributes, Malformed, RequestError, find_u64, netfilter_header};
use crate::nft::error::NftError;
use crate::nft::ruleset::TableKey;
use crate::nft::uapi::*;
use crate::nft::watch::table_of;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Kind {
    Table,
    Chain,
    Rule,
    Set,
}

/// A table, chain, rule or set, as the kernel has listed it.
#[derive(Clone, Debug)]
pub(crate) struct Object {
    /// The table that it is, or that it belongs to.
    pub(crate) table: TableKey,
    /// Unique within the table, and never used again while that exists.
    pub(crate) handle: u64,
    pub(crate) attributes: Vec<u8>,
}

struct Dump {
    objects: Vec<Object>,
    is_interrupted: bool,
}

impl Nft {
    /// The objects of one table, or of all. If they keep changing, the result can have some that have just been
    /// deleted, and lack some that have just been added.
    pub(crate) fn objects(
        &mut self,
        kind: Kind,
        table: Option<&TableKey>,
    ) -> Result<Vec<Object>, NftError> {
        let mut earlier = Vec::new();
        let mut dump = self.dump(kind, table)?;

        for _ in 1..MAX_DUMPS {
            if !dump.is_interrupted {
                break;
            }
            earlier = mem::replace(&mut dump, self.dump(kind, table)?).objects;
            dump.is_interrupted &= !ids(&earlier).eq(ids(&dump.objects));
        }

        if dump.is_interrupted {
            return Ok(merge(earlier, dump.objects));
        }
        Ok(dump.objects)
    }

    /// Passes the attributes of each message with elements of a set to `each`. Only a change of this very set
    /// can make it skip or repeat one.
    pub(crate) fn list_elements(
        &mut self,
        table: &TableKey,
        set: &str,
        mut each: impl FnMut(&[u8]) -> Result<(), Malformed>,
    ) -> Result<(), NftError> {
        let mut filter = Attributes::default();
        filter
            .put_str(NFTA_SET_ELEM_LIST_TABLE, &table.name)
            .put_str(NFTA_SET_ELEM_LIST_SET, set);

        let family = table.family.number();
        match self.list(NFT_MSG_GETSETELEM, family, &filter, |_, list| each(list)) {
            Ok(()) | Err(RequestError::Interrupted) => Ok(()),
            Err(error) => Err(NftError::new("list elements", error)),
        }
    }

    fn dump(&mut self, kind: Kind, table: Option<&TableKey>) -> Result<Dump, NftError> {
        let (operation, request, handle) = match kind {
            Kind::Table => ("list tables", NFT_MSG_GETTABLE, NFTA_TABLE_HANDLE),
            Kind::Chain => ("list chains", NFT_MSG_GETCHAIN, NFTA_CHAIN_HANDLE),
            Kind::Rule => ("list rules", NFT_MSG_GETRULE, NFTA_RULE_HANDLE),
            Kind::Set => ("list sets", NFT_MSG_GETSET, NFTA_SET_HANDLE),
        };

        // The kernel would not recognise our spelling of a name that is not UTF-8.
        let mut filter = Attributes::default();
        if let Some(table) = table.filter(|key| !key.name.contains(char::REPLACEMENT_CHARACTER)) {
            filter.put_str(NFTA_TABLE_NAME, &table.name);
        }
        let family = table.map_or(0, |table| table.family.number());

        let mut objects = Vec::new();
        let mut seen = BTreeSet::new();
        let listed = self.list(request, family, &filter, |family, attributes| {
            // The kernel does not apply the filter to every kind of object.
            let key = table_of(family, attributes)?;
            let Some(key) = key.filter(|key| table.is_none_or(|table| table == key)) else {
                return Ok(());
            };

            let handle = find_u64(attributes, handle).ok_or(Malformed)?;
            if seen.insert((key.clone(), handle)) {
                objects.push(Object {
                    table: key,
                    handle,
                    attributes: attributes.to_vec(),
                });
            }
            Ok(())
        });

        let is_interrupted = match listed {
            Ok(()) => false,
            Err(RequestError::Interrupted) => true,
            Err(error) => return Err(NftError::new(operation, error)),
        };
        Ok(Dump {
            objects,
            is_interrupted,
        })
    }

    /// Runs a dump, and passes the family and the attributes of each message to `each`.
    fn list(
        &mut self,
        request: u16,
        family: u8,
        filter: &Attributes,
        mut each: impl FnMut(u8, &[u8]) -> Result<(), Malformed>,
    ) -> Result<(), RequestError> {
        let filter = filter.finish().ok_or(std::io::ErrorKind::InvalidInput)?;
        let body = [&netfilter_header(family, 0), filter];
        self.socket
            .list((SUBSYSTEM << 8) | request, &body, |message| {
                let (family, attributes) = message.netfilter()?;
                each(family, attributes)
            })
    }
}

fn ids(objects: &[Object]) -> impl Iterator<Item = (&TableKey, u64)> {
    objects.iter().map(|object| (&object.table, object.handle))
}

/// The objects of both dumps, because either may have skipped some. One that only the earlier dump has
/// follows the same object as it did there, so that rules keep their order.
fn merge(earlier: Vec<Object>, later: Vec<Object>) -> Vec<Object> {
    let positions: BTreeMap<_, _> = ids(&later).zip(1..).collect();

    let mut merged = Vec::new();
    let mut position = 0_usize;
    for object in earlier {
        match positions.get(&(&object.table, object.handle)) {
            Some(in_later) => position = *in_later,
            None => merged.push(((position, true), object)),
        }
    }

    merged.extend((1..).map(|position| (position, false)).zip(later));
    merged.sort_by_key(|(order, _)| *order);
    merged.into_iter().map(|(_, object)| object).collect()
}

/// A single change, such as the reload of a firewall, spoils only the first of them.
const MAX_DUMPS: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_that_one_dump_has_skipped_keeps_its_place() {
        let rules = |handles: &[u64]| {
            let rule = |handle: &u64| Object {
                table: TableKey::ip("filter"),
                handle: *handle,
                attributes: Vec::new(),
            };
            handles.iter().map(rule).collect()
        };

        let merged = merge(rules(&[9, 1, 7, 3, 4, 8]), rules(&[1, 2, 4, 5]));

        let handles: Vec<u64> = ids(&merged).map(|(_, handle)| handle).collect();
        assert_eq!(handles, [9, 1, 7, 3, 2, 4, 8, 5]);
    }
}
