//! Builds a service's slot table. We decide which task occupies each slot, and the data plane picks
//! a slot for each new flow by hash or round robin.

use alloc::vec::Vec;

use crate::maglev::{Owner, TableBuilder, key_of};

/// How a service distributes new flows among its tasks, at its VIPs and its published ports.
///
/// ```
/// use overlay_lb::swarm::ServicePolicy;
///
/// let tasks = [("task-1", 'a'), ("task-2", 'b')];
/// assert_eq!(ServicePolicy::PerConnection.slots(&tasks), ['a', 'b']);
/// assert_eq!(ServicePolicy::ClientAddress.slots(&tasks).len(), 1024);
/// ```
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum ServicePolicy {
    /// Balances each connection independently. VIPs use round robin, and published ports hash the
    /// client's address and port.
    ///
    /// Each task has one slot.
    #[default]
    PerConnection,
    /// All connections from one address reach the same task, on every node. The data plane hashes
    /// the client's address into a Maglev table.
    ///
    /// Scaling from n to n + 1 tasks moves about 1/(n + 1) of the clients. The table has 1,024
    /// slots for up to 512 tasks and grows in steps beyond that; each resize moves nearly all
    /// clients.
    ClientAddress,

    /// Like [`PerConnection`](Self::PerConnection), but uses only the local node's tasks while any
    /// of them is ready. See [`View::seen_from`](super::View::seen_from).
    PreferLocal,
}

impl ServicePolicy {
    /// The possible table sizes for [`ClientAddress`](Self::ClientAddress). There are only a few,
    /// so that a data plane can keep one rule per size. The largest has a slot for every address in
    /// a /14.
    pub const CLIENT_ADDRESS_LENS: [usize; 6] = [1024, 2048, 4096, 16_384, 65_536, 262_144];

    /// Builds the slot table, which is empty if there are no tasks.
    ///
    /// `tasks` pairs each task's id with the value to put in its slots. With
    /// [`ClientAddress`](Self::ClientAddress), the assignment depends only on the ids, so it is the
    /// same on every node and for every port of the service.
    #[must_use]
    pub fn slots<T: Clone>(self, tasks: &[(&str, T)]) -> Vec<T> {
        if tasks.is_empty() {
            return Vec::new();
        }

        let positions = match self {
            Self::PerConnection | Self::PreferLocal => (0..tasks.len()).collect(),
            Self::ClientAddress => maglev_positions(tasks, maglev_len(tasks.len())),
        };
        positions
            .into_iter()
            .filter_map(|position| tasks.get(position))
            .map(|(_, content)| content.clone())
            .collect()
    }
}

/// The smallest table size with at least two slots per task.
fn maglev_len(tasks: usize) -> usize {
    let lens = ServicePolicy::CLIENT_ADDRESS_LENS;
    let [.., longest] = lens;
    let fitting = lens.into_iter().find(|len| *len >= tasks * 2);
    fitting.unwrap_or(longest)
}

/// For each slot, the position of its task in `tasks`.
fn maglev_positions<T>(tasks: &[(&str, T)], len: usize) -> Vec<usize> {
    // The builder breaks ties by the owners' numbers, so they must not depend on the caller's order.
    let mut by_id: Vec<(&str, usize)> = tasks.iter().map(|(id, _)| *id).zip(0..).collect();
    by_id.sort_unstable();

    let owners = (0..).zip(&by_id).map(|(number, (id, _))| Owner {
        id: number,
        key: key_of(id.as_bytes()),
        weight: 1,
    });
    TableBuilder::new(len)
        .build(owners)
        .iter()
        .filter_map(|number| by_id.get(*number as usize))
        .map(|(_, position)| *position)
        .collect()
}
