//! The nf_tables rules in the host's namespace, updated incrementally where possible.

use overlay_linux::{
    firewall::Firewall,
    nft::{self, Nft, NftError},
};

use crate::{
    DataPlaneFailure, FailedObject, Report,
    kernel::{
        firewalld,
        link_indexes::LinkIndexes,
        routing_mesh::{
            self, forward_chains,
            input_rules::{self, Admission},
        },
        rule_fragments::RuleFragments,
    },
    model::topology::DesiredState,
};

/// Applies the host's rules and caches what was applied.
#[derive(Debug, Default)]
pub(crate) struct HostRules {
    nft: Option<Nft>,
    fragments: RuleFragments,
    /// The state whose rules the kernel has. `None` if they have to be read.
    applied: Option<DesiredState>,
    /// Whether another program may have changed the ruleset.
    is_distrusted: bool,
    /// How often all rules were compared with the kernel.
    #[cfg(test)]
    pub(crate) comparisons: usize,
    /// The host's firewall, as it was last read.
    firewall: Option<Firewall>,
    /// Why the host's firewall could not be read, or opened for the traffic of workloads.
    firewall_failure: Option<DataPlaneFailure>,
    zone: firewalld::Zone,
    /// Whether a full comparison had to change the rules for published ports.
    has_repaired_ports: bool,
}

impl HostRules {
    /// Makes the next [`sync`](Self::sync) compare all rules with the kernel.
    pub(crate) fn forget(&mut self) {
        self.applied = None;
    }

    /// Makes the next [`sync`](Self::sync) do that if another program has changed any rule.
    pub(crate) const fn distrust(&mut self) {
        self.is_distrusted = true;
    }

    #[cfg(test)]
    pub(crate) const fn built_fragments(&self) -> usize {
        self.fragments.built
    }

    /// Whether the rules of published ports had to be repaired since the last call.
    pub(crate) fn take_has_repaired_ports(&mut self) -> bool {
        std::mem::take(&mut self.has_repaired_ports)
    }

    /// The only socket that may change the host's tables, once they have been applied.
    pub(crate) const fn socket(&mut self) -> Option<&mut Nft> {
        self.nft.as_mut()
    }

    /// Whether the host's firewall could not be read or opened, which only a full comparison tries again.
    pub(crate) const fn has_firewall_failure(&self) -> bool {
        self.firewall_failure.is_some()
    }

    /// Whether the ruleset is untouched since our last transaction.
    pub(crate) fn are_unchanged(&mut self) -> bool {
        let Some(nft) = &mut self.nft else {
            return false;
        };
        nft.is_unchanged().unwrap_or(false)
    }

    /// Applies the rules for `state` in one transaction and returns whether that succeeded. The
    /// links that they refer to must already exist.
    pub(crate) fn sync(
        &mut self,
        state: &DesiredState,
        indexes: &LinkIndexes,
        report: &mut Report,
    ) -> bool {
        let mut is_complete = true;
        let outcome = match self.update(state, indexes) {
            Some(changes) => Ok(changes),
            None => {
                // If another program has just deleted a link, its chain would fail the whole transaction.
                let indexes = LinkIndexes::read(&state.topology);
                if let Err(error) = self.fragments.rebuild(state, &indexes) {
                    let part =
                        "cannot finish the checksums of workloads, so their frames are dropped";
                    report
                        .failures
                        .push(DataPlaneFailure::of_host(error).in_part(part));
                    is_complete = false;
                }
                self.reconcile(state)
            }
        };

        match outcome {
            Ok(changes) => {
                report.changes += changes;
                report.failures.extend(self.firewall_failure.clone());
                self.applied = is_complete.then(|| state.clone());
                true
            }
            Err(error) => {
                report.add_failure(FailedObject::Host, error);
                false
            }
        }
    }

    /// Applies the difference from the cached rules. Returns the number of changes, or `None` if a
    /// full comparison is needed instead.
    fn update(&mut self, state: &DesiredState, indexes: &LinkIndexes) -> Option<usize> {
        let is_distrusted = std::mem::take(&mut self.is_distrusted);
        let applied = self.applied.take()?;

        // The chains that follow the host's firewall exist for each IP version, and are in no fragment.
        if applied.topology.gateway != state.topology.gateway {
            return None;
        }

        let (from, to) = self.fragments.update(&applied, state, indexes);
        if from == to && !is_distrusted {
            return Some(0);
        }
        match self.nft.as_mut()?.update_tables(&from, &to) {
            Ok(report) => Some(report.ops.len()),
            Err(error) => {
                tracing::debug!(%error, "all rules have to be compared");
                None
            }
        }
    }

    /// Compares all our rules with the kernel, including those in the host's firewall, and returns
    /// the number of changes made.
    fn reconcile(&mut self, desired: &DesiredState) -> Result<usize, NftError> {
        #[cfg(test)]
        {
            self.comparisons += 1;
        }

        let mut nft = match self.nft.take() {
            Some(nft) => nft,
            None => Nft::open()?.with_protection(),
        };
        let mut apply = |admission| self.apply(&mut nft, desired, admission);
        let applied = match apply(Admission::ByTranslation) {
            // Rules that we have not written must not keep all the others from being applied.
            Err(error) if !matches!(error, NftError::Busy { .. }) => {
                let applied = apply(Admission::Nobody)?;
                let part = "cannot apply the firewall's input rules to published ports, which therefore stay closed";
                self.firewall_failure =
                    Some(DataPlaneFailure::new(FailedObject::OtherProgram, error).in_part(part));
                applied
            }
            outcome => outcome?,
        };
        let mut changes = applied.ops.len();
        self.has_repaired_ports |= applied
            .tables
            .iter()
            .any(|table| table.name == routing_mesh::TABLE);

        // Our own tables are in place even if this fails, so remember the failure and report it
        // with every pass instead of failing this one.
        let mut failure = None;
        match nft.accept_forwarding(&firewalld::DEVICES) {
            Ok(accepted) => changes += accepted.ops.len(),
            Err(error) => failure = Some(DataPlaneFailure::new(FailedObject::OtherProgram, error)),
        }
        if let Err(error) = self.zone.join(&mut nft) {
            failure = Some(DataPlaneFailure::new(FailedObject::OtherProgram, error));
        }
        let part = "the host's firewall may drop traffic of workloads";
        if let Some(failure) = failure {
            self.firewall_failure = Some(failure.in_part(part));
        }

        self.nft = Some(nft);
        Ok(changes)
    }

    /// Applies all rules, together with the chains that depend on the host's firewall.
    fn apply(
        &mut self,
        nft: &mut Nft,
        desired: &DesiredState,
        admission: Admission,
    ) -> Result<nft::Report, NftError> {
        nft.reconcile_with(|| {
            self.firewall_failure = self.read_firewall().err();
            let firewall = self.firewall.as_ref();

            let mut ruleset = self.fragments.to_ruleset(desired);
            let gateway = desired.topology.gateway;
            input_rules::add_chains(&mut ruleset, firewall, gateway, admission);
            forward_chains::add_base_chains(&mut ruleset, firewall, gateway);
            ruleset
        })
    }

    /// Keeps the previous rules if this fails.
    fn read_firewall(&mut self) -> Result<(), DataPlaneFailure> {
        let part = "cannot read the host's firewall, whose input rules apply to published ports";
        let mut firewall = Firewall::read().map_err(|error| {
            DataPlaneFailure::new(FailedObject::OtherProgram, error).in_part(part)
        })?;

        firewall.read_input_sets();
        self.firewall = Some(firewall);
        Ok(())
    }
}
