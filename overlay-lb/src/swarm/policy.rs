//! The slot tables that a data plane gets. It hashes a new flow to a slot, or takes the slots in
//! turn; which task is in which slot is decided here.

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
    /// Each connection may reach another task. A VIP takes the tasks in turn. A published port
    /// hashes the client's address and port.
    ///
    /// Each task has one slot.
    #[default]
    PerConnection,
    /// All connections from one address reach the same task, on every node. The data plane hashes
    /// the client's address into a Maglev table.
    ///
    /// Going from n to n + 1 tasks moves about 1/(n + 1) of the clients. The table has 1,024 slots
    /// for up to 512 tasks. It grows so that each task has slots; a table of another length moves
    /// nearly all clients.
    ClientAddress,

    /// Like [`PerConnection`](Self::PerConnection), but only among the tasks on the node that selects
    /// one, as long as any of them is ready. See [`View::seen_from`](super::View::seen_from).
    PreferLocal,
}

impl ServicePolicy {
    /// The lengths that a table of [`ClientAddress`](Self::ClientAddress) can have. There are few, so
    /// that a data plane can keep one rule for each. The last one has a slot for each address of a /14.
    pub const CLIENT_ADDRESS_LENS: [usize; 6] = [1024, 2048, 4096, 16_384, 65_536, 262_144];

    /// The table for a data plane that selects a slot by hash. It is empty without tasks.
    ///
    /// Each task is its id and what its slots shall contain. With
    /// [`ClientAddress`](Self::ClientAddress) only the ids decide which slots a task gets, so all
    /// nodes agree, and so do all ports of a service.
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

/// The shortest table with two slots for each task.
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
