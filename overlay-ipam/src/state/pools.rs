//! Pools, and prefixes that new subnets must not overlap.

use std::collections::BTreeSet;

use ipnet::IpNet;

use crate::{
    Command, IpVersion, Ipam, IpamError, OwnerKey, PoolSpec, addr_bits, state::ipam::check_pool,
};

impl Ipam {
    /// Finds the lowest subnet that is free at `at_ms` and does not overlap `avoid`, without
    /// reserving it. `prefix_len` defaults to the pool's.
    pub fn free_subnet(
        &self,
        at_ms: u64,
        ip_version: IpVersion,
        prefix_len: Option<u8>,
        avoid: &[IpNet],
    ) -> Option<IpNet> {
        let clock = self.clock_at(at_ms);
        self.subnet_pool_at(clock)
            .find_free(Some(ip_version), prefix_len, avoid)
    }

    /// The pools after a command that adds or disables one.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other commands do not change the pools"
    )]
    pub(crate) fn plan_pools(&self, command: &Command) -> Result<Vec<PoolSpec>, IpamError> {
        let mut pools = self.config.pools.clone();
        match command {
            Command::AddPool { pool } => {
                let pool = PoolSpec {
                    base: pool.base.trunc(),
                    ..*pool
                };

                // Adding the same pool again succeeds, so that the command can be retried.
                if pools.contains(&pool) {
                    return Ok(pools);
                }

                check_pool(&pool)?;
                if let Some(other) = pools
                    .iter()
                    .find(|other| addr_bits::overlap(other.base, pool.base))
                {
                    return Err(IpamError::PoolOverlap {
                        base: pool.base,
                        pool: other.base,
                    });
                }
                pools.push(pool);
            }
            Command::DisablePool { base } => pools.retain(|pool| pool.base.trunc() != base.trunc()),
            _ => {}
        }
        Ok(pools)
    }

    pub(crate) fn set_exclusions(&mut self, node: &OwnerKey, prefixes: &[IpNet]) {
        // Most nodes exclude the same prefixes, so the union rarely changes and the rebuild can usually be skipped.
        if self.count_exclusions(node, prefixes) {
            self.subnet_pool
                .set_exclusions(self.exclusion_counts.keys().copied());
        }
    }

    /// Replaces a node's exclusions without touching the subnet pool. Returns whether the union
    /// over all nodes changed, in which case the caller must update the pool.
    pub(crate) fn count_exclusions(&mut self, node: &OwnerKey, prefixes: &[IpNet]) -> bool {
        // A default route would exclude every subnet.
        let prefixes: BTreeSet<IpNet> = prefixes
            .iter()
            .map(IpNet::trunc)
            .filter(|prefix| prefix.prefix_len() > 0)
            .collect();

        // Add before removing, so that an unchanged prefix never drops to 0 and looks like a
        // change.
        let mut changed = false;
        for prefix in &prefixes {
            let count = self.exclusion_counts.entry(*prefix).or_default();
            changed |= *count == 0;
            *count += 1;
        }
        for prefix in self.exclusions.remove(node).unwrap_or_default() {
            let count = self.exclusion_counts.entry(prefix).or_default();
            *count -= 1;
            if *count == 0 {
                changed = true;
                self.exclusion_counts.remove(&prefix);
            }
        }

        if !prefixes.is_empty() {
            self.exclusions
                .insert(node.clone(), prefixes.into_iter().collect());
        }
        changed
    }

    /// The first excluded prefix that overlaps `net`, with a node that excludes it. Prefixes that
    /// overlap `grown_from`, the subnet that `net` replaces, are ignored.
    pub(crate) fn overlapping_exclusion(
        &self,
        net: IpNet,
        grown_from: Option<IpNet>,
    ) -> Option<(&OwnerKey, IpNet)> {
        let prefix = self.exclusion_counts.keys().find(|prefix| {
            let is_ignored = grown_from.is_some_and(|old| addr_bits::overlap(**prefix, old));
            addr_bits::overlap(**prefix, net) && !is_ignored
        })?;

        let (node, _) = self
            .exclusions
            .iter()
            .find(|(_, prefixes)| prefixes.contains(prefix))?;
        Some((node, *prefix))
    }
}
