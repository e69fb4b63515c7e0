//! Derives the rules of an audit from those that would enforce it.
//!
//! The same code builds both. An audit's chains then get names of their own, accept wherever they would
//! have denied, and run right after the enforcing ones. So they see only what the enforced policy has
//! let through, and can neither block a packet nor rescue one.

use overlay_linux::nft::{ElementData, SetData, Statement, Table, Verdict, VerdictMapRef};

use crate::model::topology::Mode;

/// Adds what `build` creates, either unchanged or as an audit.
pub(super) fn add_in_mode(table: &mut Table, mode: Mode, build: impl FnOnce(&mut Table)) {
    if mode == Mode::Enforce {
        build(table);
        return;
    }
    let mut enforcing = Table::default();
    build(&mut enforcing);

    for (mut name, mut chain) in enforcing.chains {
        if let Some(base) = &mut chain.base {
            base.priority += 1;
        }
        for statement in chain.rules.iter_mut().flat_map(|rule| &mut rule.statements) {
            convert_statement(statement);
        }
        rename(&mut name);
        table.chain(name, chain);
    }

    // Verdict maps depend on the policy. Other sets keep their names, so the counters outlive the audit.
    for (mut name, mut set) in enforcing.sets {
        if set.data == SetData::Verdicts {
            rename(&mut name);
        }
        for element in set.elements.values_mut() {
            if let ElementData::Verdict(verdict) = element {
                convert_verdict(verdict);
            }
        }

        table.extend_set(name, set);
    }
}

/// The name for a plain set whose elements depend on the policy, and which the modes therefore cannot share.
pub(super) fn set_name(name: &str, mode: Mode) -> String {
    let mut name = name.to_owned();
    if mode == Mode::Audit {
        rename(&mut name);
    }
    name
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "policies use no other statement with a verdict"
)]
fn convert_statement(statement: &mut Statement) {
    match statement {
        Statement::Reject(_) => *statement = Statement::Verdict(Verdict::Accept),
        Statement::Verdict(verdict) => convert_verdict(verdict),
        Statement::VerdictMap { map, .. } => match map {
            VerdictMapRef::Named(name) => rename(name),
            VerdictMapRef::Anonymous(verdicts) => verdicts.values_mut().for_each(convert_verdict),
        },
        _ => {}
    }
}

fn convert_verdict(verdict: &mut Verdict) {
    if let Verdict::Goto(chain) | Verdict::Jump(chain) = verdict {
        rename(chain);
    } else if *verdict == Verdict::Drop {
        *verdict = Verdict::Accept;
    }
}

fn rename(name: &mut String) {
    name.insert_str(0, "audit-");
}
