//! The nf_tables rules in the host's namespace, updated incrementally where possible.

use overlay_linux::{
    firewall::Firewall,
    nft::{self, ForeignChanges, Nft, NftError, Ruleset},
};

use crate::{
    DataPlaneFailure, FailedObject, Report,
    kernel::{
        firewalld,
        link_indexes::LinkIndexes,
        routing_mesh::{self, input_rules::Admission},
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
    /// Whether another program may have changed our tables.
    is_distrusted: bool,
    /// How often all rules were compared with the kernel.
    #[cfg(test)]
    pub(crate) comparisons: usize,
    /// Whether another program may have changed the host's firewall since it was read.
    is_firewall_outdated: bool,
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

    /// Makes the next [`sync`](Self::sync) do that if another program has changed our tables.
    pub(crate) const fn distrust(&mut self) {
        self.is_distrusted = true;
    }

    /// Makes the next [`sync`](Self::sync) read the host's firewall if that has changed. Call this before anything
    /// else reads it, because only later changes cause another pass.
    pub(crate) fn note_firewall_changes(&mut self) {
        if let Some(nft) = &mut self.nft {
            let changes = nft.take_foreign_changes();
            self.is_firewall_outdated |= is_affected(self.fragments.firewall.as_ref(), &changes);
        }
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

    /// Whether our tables are untouched since our last transaction.
    pub(crate) fn are_unchanged(&mut self) -> bool {
        let Some(nft) = &mut self.nft else {
            return false;
        };
        nft.is_unchanged().unwrap_or(false)
    }

    /// Whether the host's firewall may have changed since [that was noted](Self::note_firewall_changes).
    pub(crate) fn has_firewall_changed(&mut self) -> bool {
        let firewall = self.fragments.firewall.as_ref();
        self.nft
            .as_mut()
            .is_none_or(|nft| is_affected(firewall, nft.foreign_changes()))
    }

    /// Applies the rules for `state` in one transaction and returns whether that succeeded. The
    /// links that they refer to must already exist.
    pub(crate) fn sync(
        &mut self,
        state: &DesiredState,
        indexes: &LinkIndexes,
        report: &mut Report,
    ) -> bool {
        let outcome = match self.update(state, indexes) {
            Some(changes) => Ok(changes),
            None => self.reconcile(state, report),
        };

        match outcome {
            Ok(changes) => {
                report.changes += changes;
                report.failures.extend(self.firewall_failure.clone());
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

        let mut changes = 0;
        let (from, to) = self.fragments.update(&applied, state, indexes);
        if from != to || is_distrusted {
            changes += self.update_tables(&from, &to)?;
        }
        if self.is_firewall_outdated {
            changes += self.follow_firewall(state, indexes)?;
        }

        self.applied = Some(state.clone());
        Some(changes)
    }

    /// Reads the host's firewall and applies what depends on it, without reading our own tables.
    fn follow_firewall(&mut self, state: &DesiredState, indexes: &LinkIndexes) -> Option<usize> {
        self.read_firewall();
        let (from, to) = self.fragments.follow_firewall(state, indexes);
        let changes = self.update_tables(&from, &to)?;
        self.has_repaired_ports |= changes > 0;

        let mut nft = self.nft.take()?;
        let accepting = self.open_firewall(&mut nft);
        self.nft = Some(nft);
        Some(changes + accepting)
    }

    fn update_tables(&mut self, from: &Ruleset, to: &Ruleset) -> Option<usize> {
        match self.nft.as_mut()?.update_tables(from, to) {
            Ok(report) => Some(report.ops.len()),
            Err(error) => {
                tracing::debug!(%error, "all rules have to be compared");
                None
            }
        }
    }

    /// Compares all our rules with the kernel, including those in the host's firewall, and returns
    /// the number of changes made.
    fn reconcile(&mut self, state: &DesiredState, report: &mut Report) -> Result<usize, NftError> {
        #[cfg(test)]
        {
            self.comparisons += 1;
        }

        // Subscribe first, so that no change of the firewall falls between reading and watching it.
        let mut nft = match self.nft.take() {
            Some(nft) => nft,
            None => Nft::open()?.with_protection().with_watch()?,
        };
        self.read_firewall();

        // If another program has just deleted a link, its chain would fail the whole transaction.
        let indexes = LinkIndexes::read(&state.topology);
        let rebuilt = self.fragments.rebuild(state, &indexes);
        let is_complete = rebuilt.is_ok();
        if let Err(error) = rebuilt {
            let part = "cannot finish the checksums of workloads, so their frames are dropped";
            let failure = DataPlaneFailure::of_host(error).in_part(part);
            report.failures.push(failure);
        }

        let applied = self.apply(&mut nft, state, &indexes)?;
        self.has_repaired_ports |= applied
            .tables
            .iter()
            .any(|table| table.name == routing_mesh::TABLE);
        let accepting = self.open_firewall(&mut nft);

        self.nft = Some(nft);
        self.applied = is_complete.then(|| state.clone());
        Ok(applied.ops.len() + accepting)
    }

    /// Applies all fragments to our own tables.
    fn apply(
        &mut self,
        nft: &mut Nft,
        state: &DesiredState,
        indexes: &LinkIndexes,
    ) -> Result<nft::Report, NftError> {
        let error = match nft.reconcile(&self.fragments.to_ruleset(state)) {
            Ok(applied) => return Ok(applied),
            Err(error) => error,
        };

        // Rules that we have not written must not keep all the others from being applied.
        self.fragments.admission = Admission::Nobody;
        self.fragments.follow_firewall(state, indexes);
        let applied = nft.reconcile(&self.fragments.to_ruleset(state))?;

        let part = "cannot apply the firewall's input rules to published ports, which therefore stay closed";
        self.firewall_failure =
            Some(DataPlaneFailure::new(FailedObject::OtherProgram, error).in_part(part));
        Ok(applied)
    }

    /// Lets the traffic of workloads through the host's firewall, and returns the number of changes. Our own tables
    /// are in place even if this fails, so we remember the failure and report it with every pass.
    fn open_firewall(&mut self, nft: &mut Nft) -> usize {
        let mut changes = 0;
        let mut failure = None;
        match nft.accept_forwarding(&firewalld::DEVICES) {
            Ok(accepted) => changes = accepted.ops.len(),
            Err(error) => failure = Some(DataPlaneFailure::new(FailedObject::OtherProgram, error)),
        }
        if let Err(error) = self.zone.join(nft) {
            failure = Some(DataPlaneFailure::new(FailedObject::OtherProgram, error));
        }

        let part = "the host's firewall may drop traffic of workloads";
        if let Some(failure) = failure {
            self.firewall_failure = Some(failure.in_part(part));
        }
        changes
    }

    /// Keeps the previous rules if this fails.
    fn read_firewall(&mut self) {
        self.is_firewall_outdated = false;
        self.firewall_failure = None;
        self.fragments.admission = Admission::ByTranslation;

        match Firewall::read() {
            Ok(mut firewall) => {
                firewall.read_input_sets();
                self.fragments.firewall = Some(firewall);
            }
            Err(error) => {
                let part =
                    "cannot read the host's firewall, whose input rules apply to published ports";
                self.firewall_failure =
                    Some(DataPlaneFailure::new(FailedObject::OtherProgram, error).in_part(part));
            }
        }
    }
}

fn is_affected(firewall: Option<&Firewall>, changes: &ForeignChanges) -> bool {
    firewall.is_none_or(|firewall| firewall.is_affected_by(changes))
}
