//! `swarm-bin ipam …`

use std::net::IpAddr;

use swarm_api::{AuditView, ExplanationView};

use super::{ClientError, OutputArgs};
use crate::api::{Client, encode};

/// Audits and explains address allocation
#[derive(Clone, Debug, clap::Subcommand)]
pub enum IpamCommand {
    /// Checks that every address, VXLAN ID and published port has exactly one owner
    #[command(after_help = "\
Compares the allocator's records with all nodes, networks, services and tasks. It is read-only and works on any manager.

  an address is used, but not allocated to its user                        finding
  an address is allocated, but not used                                    finding
  two networks have the same VXLAN ID, two services the same port          finding
  a node's host has a route that overlaps with a network's subnet          warning

A finding is a bug in swarm-bin, so please report it with the output of --json. A warning means that the network's tasks
cannot reach the destinations behind that route; move either the network or the host to a different subnet.

The exit code is 1 if there are findings.

Examples:
  swarm-bin ipam audit
  swarm-bin -H unix:///tmp/a.sock ipam audit --json")]
    Audit {
        /// The format of the output.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Shows the owner of an address, or why it is not available
    #[command(after_help = "\
A released address is in quarantine until all nodes have removed it from their tables, or until a timeout.

Examples:
  swarm-bin ipam explain 10.0.1.5
  swarm-bin ipam explain 172.18.0.9     # outside the overlay networks: shows which node uses it")]
    Explain {
        /// The format of the output.
        #[command(flatten)]
        output: OutputArgs,
        /// An IPv4 or IPv6 address
        address: IpAddr,
    },
}

impl IpamCommand {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    ///
    /// The daemon is unreachable, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        match self {
            Self::Audit { output } => {
                let audit: AuditView = client.get_as("/ipam/audit").await?;
                output.print(&audit, format_audit);
                match audit.findings.len() {
                    0 => Ok(()),
                    count => Err(ClientError::Inconsistent { count }),
                }
            }
            Self::Explain { output, address } => {
                let path = format!("/ipam/explain?address={}", encode(&address.to_string()));
                let explanation: ExplanationView = client.get_as(&path).await?;
                output.print(&explanation, |answer| answer.text.clone());
                Ok(())
            }
        }
    }
}

fn format_audit(audit: &AuditView) -> String {
    let findings = &audit.findings;
    let verdict = match findings.len() {
        0 => "no conflicts".to_owned(),
        count => format_count(count, "conflict"),
    };
    let mut lines = vec![format!(
        "{}, {}, {}, {}, {}: {verdict}",
        format_count(audit.networks, "network"),
        format_count(audit.subnets, "subnet"),
        format_count(audit.addresses, "address"),
        format_count(audit.vnis, "VXLAN id"),
        format_count(audit.ports, "published port"),
    )];

    for finding in findings {
        lines.push(format!("conflict: {finding}"));
    }
    for warning in &audit.warnings {
        lines.push(format!("warning: {warning}"));
    }
    lines.join("\n")
}

/// Returns `1 subnet` or `2 subnets`.
fn format_count(count: usize, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ if noun.ends_with("ss") => format!("{count} {noun}es"),
        _ => format!("{count} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn the_text_has_counts_findings_and_warnings() {
        let mut audit = serde_json::json!({"Networks": 2, "Subnets": 3, "Addresses": 1, "Vnis": 3, "Ports": 1,
            "Findings": [], "Warnings": ["node node02 reaches 10.0.1.0/24"]});
        assert_eq!(
            format_audit(&from_value(audit.clone()).unwrap()),
            "2 networks, 3 subnets, 1 address, 3 VXLAN ids, 1 published port: no conflicts\n\
             warning: node node02 reaches 10.0.1.0/24"
        );
        audit["Addresses"] = 7.into();
        audit["Findings"] = serde_json::json!(["10.0.1.5 is assigned twice"]);
        let text = format_audit(&from_value(audit.clone()).unwrap());
        assert!(
            text.contains("7 addresses") && text.contains(": 1 conflict"),
            "{text}"
        );
        assert!(
            text.contains("\nconflict: 10.0.1.5 is assigned twice\n"),
            "{text}"
        );
    }
}
