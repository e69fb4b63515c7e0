//! Finds the next hops of routes, in whichever form the kernel reports them.

use std::collections::BTreeMap;

use super::decode::{self, NextHopObject, RawRoute};
use super::error::LinkError;
use super::handle::Netlink;
use super::handle::dump::Dump;
use super::route::NextHop;

/// The next-hop objects of a namespace, by id.
#[derive(Debug, Default)]
pub(super) struct NextHopObjects(BTreeMap<u32, NextHopObject>);

impl Netlink {
    pub(super) fn next_hop_objects(&self) -> Result<NextHopObjects, LinkError> {
        let dump = Dump::of_header("next hops", RTM_GETNEXTHOP, vec![0; NHMSG_LEN]);
        let listed = self.list(&dump, decode::next_hop_object)?;
        Ok(NextHopObjects(listed.entries.into_iter().collect()))
    }
}

impl NextHopObjects {
    /// Fills in the next hops of a route that only names an object. If that is newer than this list, the
    /// route stays without any, and the kernel has sent a notification about both.
    pub(super) fn resolve(&self, raw: &mut RawRoute) {
        let Some(id) = raw.object.filter(|_| raw.next_hops.is_empty()) else {
            return;
        };

        match self.0.get(&id) {
            Some(NextHopObject::Single(next_hop)) => raw.next_hops.push(*next_hop),
            Some(NextHopObject::Group(members)) => {
                let next_hops = members.iter().filter_map(|id| self.single(*id));
                raw.next_hops.extend(next_hops.take(MAX_MEMBERS));
            }
            None => {}
        }
    }

    fn single(&self, id: u32) -> Option<NextHop> {
        match self.0.get(&id)? {
            NextHopObject::Single(next_hop) => Some(*next_hop),
            NextHopObject::Group(_) => None,
        }
    }
}

const RTM_GETNEXTHOP: u16 = 106;
/// The length of `struct nhmsg`.
const NHMSG_LEN: usize = 8;
/// A workload can make thousands of routes refer to one group with thousands of members.
const MAX_MEMBERS: usize = 32;
