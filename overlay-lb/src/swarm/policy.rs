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
    /// Up to 32 tasks have one slot each. The shares of up to 256 differ by at most 1/16.
    #[default]
    PerConnection,
    /// All connections from one address reach the same task, on every node. The data plane hashes
    /// the client's address into a Maglev table.
    ///
    /// Going from n to n + 1 tasks moves about 1/(n + 1) of the clients. The table has 1,024 slots
    /// for up to 512 tasks. It grows so that each task has slots; a table of another length moves
    /// nearly all clients.
    ClientAddress,
}

impl ServicePolicy {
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

        let len = self.table_len(tasks.len());
        let positions = match self {
            Self::PerConnection => (0..len).map(|slot| slot * tasks.len() / len).collect(),
            Self::ClientAddress => maglev_positions(tasks, len),
        };

        positions
            .into_iter()
            .filter_map(|position| tasks.get(position))
            .map(|(_, content)| content.clone())
            .collect()
    }

    /// All lengths that a table with tasks can have. There are few, so that a data plane can keep
    /// one rule for each and changes only table entries when tasks come and go.
    pub fn table_lens(self) -> impl Iterator<Item = usize> {
        let exact = match self {
            Self::PerConnection => MAX_EXACT_LEN,
            Self::ClientAddress => 0,
        };
        (1..=exact).chain(LARGE_LENS)
    }

    fn table_len(self, tasks: usize) -> usize {
        let wanted = match self {
            Self::PerConnection if tasks <= MAX_EXACT_LEN => return tasks,
            // 16 slots for each task keep the shares even. But a change rewrites about half of the
            // table, so it grows beyond 4,096 only when tasks would otherwise lack slots.
            Self::PerConnection => (tasks * 16).min(4096).max(tasks * 2),
            Self::ClientAddress => tasks * 2,
        };

        let [.., longest] = LARGE_LENS;
        LARGE_LENS
            .into_iter()
            .find(|len| *len >= wanted)
            .unwrap_or(longest)
    }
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

/// Up to this number of tasks, a table of [`ServicePolicy::PerConnection`] has one slot for each.
const MAX_EXACT_LEN: usize = 32;
/// Powers of two, as the Maglev builder needs. The last one has a slot for each address of a /14.
const LARGE_LENS: [usize; 6] = [1024, 2048, 4096, 16_384, 65_536, 262_144];
