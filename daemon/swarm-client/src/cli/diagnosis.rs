//! The part of `swarm-bin doctor` that checks a swarm.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use swarm_node::diagnosis::{Diagnosis, Link, LinkState, NodeDiagnosis};
use swarm_node::unstable::diagnosis::LocalReport;
use swarm_node::{Cause, Finding, Severity};
use swarm_state::election::election_and;
use tokio::time::{sleep, timeout};

use crate::api::{ApiError, Client, with_own_commands};
use crate::clock;
use crate::daemon_address::DaemonAddress;

/// Timeout for the local daemon's own report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the whole check, chosen so that the command finishes within 10 s.
const TIMEOUT: Duration = Duration::from_millis(9500);
/// How long an incomplete check is retried, to ride out a daemon restart or a leader election.
const RETRY_TIME: Duration = election_and(Duration::from_secs(1));
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The number of findings printed per cause. The rest are only counted.
const MAX_PER_CAUSE: usize = 8;
/// The number of nodes named per finding. The rest are only counted.
const MAX_NAMES: usize = 4;

/// A node checks four tunnels before it responds, and the rest sequentially afterwards.
const MAX_NODES_AT_ONCE: usize = 5;
const SECONDS_PER_TUNNEL: usize = 2;
const SECONDS_TO_CONFIRM: usize = 10;

/// The result of checking a swarm. Its `Display` output is the report that the operator reads.
#[derive(Clone, Debug)]
pub struct SwarmCheck {
    nodes: Vec<NodeDiagnosis>,
    /// The local node's report, if that is all there is.
    local: Option<LocalReport>,
    /// The findings of the swarm and of all nodes.
    findings: Vec<Reported>,
    /// Set if the swarm could not be checked, in which case the findings cover only the local node, if any.
    error: Option<String>,
}

/// A finding, with the node that has made it.
#[derive(Clone, Debug, Serialize)]
struct Reported {
    node: Option<String>,
    #[serde(flatten)]
    finding: Finding,
}

impl SwarmCheck {
    /// Checks the daemon's swarm, or only its own node if there is no leader. This takes at most 10 s.
    ///
    /// Returns `None` if the daemon is not in a swarm, or if the default socket is selected and does not exist.
    pub async fn run(client: &Client) -> Option<Self> {
        let start = clock::now();

        // Fetch the local report first. It needs no leader, so there is something to show if the swarm-wide diagnosis
        // fails.
        let Ok(report) = timeout(REPORT_TIMEOUT, client.get_as("/diagnosis/node")).await else {
            let error = "the daemon does not answer; read its log, and restart it";
            return Some(Self::without_daemon(error));
        };
        let report: LocalReport = match report {
            Ok(report) => report,
            Err(error) if is_no_node(&error) => return None,
            Err(error) => return Some(Self::without_daemon(&error.to_string())),
        };
        if report.state == "inactive" {
            return None;
        }

        loop {
            let remaining = TIMEOUT.saturating_sub(clock::now() - start);
            let check = match timeout(remaining, client.get_as("/diagnosis")).await {
                Ok(Ok(diagnosis)) => Self::of_swarm(diagnosis),
                Ok(Err(ApiError::Refused { message, .. })) => {
                    Self::of_node(report.clone(), message)
                }
                Ok(Err(error)) => Self::of_node(report.clone(), error.to_string()),
                Err(_) => Self::of_node(report.clone(), "the leader does not answer".to_owned()),
            };

            if !check.is_incomplete() || clock::now() - start > RETRY_TIME {
                return Some(check);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Whether the whole swarm was checked, and has no problem. It may have notes.
    pub fn is_healthy(&self) -> bool {
        self.error.is_none() && self.findings.iter().all(is_note)
    }

    /// An object with `healthy`, `error`, `findings` and `nodes`.
    pub fn to_json(&self) -> Value {
        let nodes = match &self.local {
            Some(report) => json!([{"name": THIS_NODE, "report": report}]),
            None => json!(self.nodes),
        };
        json!({
            "healthy": self.is_healthy(),
            "error": self.error,
            "findings": self.findings,
            "nodes": nodes,
        })
    }

    fn of_swarm(mut diagnosis: Diagnosis) -> Self {
        let mut findings = adopt(&mut diagnosis.cluster_findings, None);
        for node in &mut diagnosis.nodes {
            if let Some(report) = &mut node.report {
                findings.extend(adopt(&mut report.findings, Some(&node.name)));
            }
        }

        Self {
            nodes: diagnosis.nodes,
            local: None,
            findings,
            error: None,
        }
    }

    fn of_node(mut local: LocalReport, error: String) -> Self {
        Self {
            nodes: Vec::new(),
            findings: adopt(&mut local.report.findings, Some(THIS_NODE)),
            local: Some(local),
            error: Some(error),
        }
    }

    fn without_daemon(error: &str) -> Self {
        Self {
            nodes: Vec::new(),
            local: None,
            findings: Vec::new(),
            error: Some(error.to_owned()),
        }
    }

    fn is_incomplete(&self) -> bool {
        self.error.is_some()
            || self
                .findings
                .iter()
                .any(|reported| reported.finding.cause == Cause::SilentNode)
    }

    fn write_checks(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(error) = &self.error {
            return writeln!(f, "Checked only this node: {error}");
        }

        let reports = Vec::from_iter(self.nodes.iter().flat_map(|node| &node.report));
        writeln!(
            f,
            "Nodes:    {} of {} answer",
            reports.len(),
            self.nodes.len()
        )?;

        let links = Vec::from_iter(reports.iter().flat_map(|report| &report.links));
        let up = Vec::from_iter(links.iter().filter(|link| link.state == LinkState::Up));
        write!(f, "Tunnels:  {} of {} answer probes", up.len(), links.len())?;

        let unknown = links.iter().filter(|link| link.state == LinkState::Unknown);
        let not_probed = unknown.count();
        if not_probed > 0 {
            write!(f, ", {not_probed} not probed yet")?;
        }

        let mtus = up.iter().filter_map(|link| link.mtu);
        let round_trips = up.iter().map(|link| link.round_trip_us.unwrap_or(0));
        if let Some((mtu, slowest)) = mtus.min().zip(round_trips.max()) {
            let slowest = Duration::from_micros(slowest);
            write!(f, "; smallest MTU {mtu}, longest round trip {slowest:.1?}")?;
        }

        let results = Vec::from_iter(links.iter().filter_map(|link| link.passes_traffic));
        let passed = results.iter().filter(|has_passed| **has_passed).count();
        write!(
            f,
            "\nTraffic:  {passed} of {} tunnels passed their last sample of TCP and UDP packets",
            links.len()
        )?;
        if results.len() < links.len() {
            write!(f, ", {} not sampled", links.len() - results.len())?;
        }

        self.write_fast_path(f)?;
        writeln!(
            f,
            "\nChecked:  ports and lost traffic between nodes, host settings, listening sockets, quorum, replicas, free addresses"
        )?;
        writeln!(
            f,
            "Untested: DNS, applications, and traffic to and from other machines; use trace for those"
        )
    }

    /// Counts the nodes whose fast path is active, and names those that say more than that.
    fn write_fast_path(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut active = 0;
        let mut remarks: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for node in &self.nodes {
            let status = node
                .report
                .as_ref()
                .and_then(|report| report.fast_path.as_deref())
                .unwrap_or_default();
            active += usize::from(status.starts_with("active"));
            if !matches!(status, "" | "active") {
                remarks.entry(status).or_default().push(&node.name);
            }
        }

        // No node uses it, and none was told to.
        if active == 0 && remarks.is_empty() {
            return Ok(());
        }

        write!(
            f,
            "\neBPF:     the fast path is active on {active} of {} nodes",
            self.nodes.len()
        )?;
        for (status, mut names) in remarks.into_iter().take(MAX_PER_CAUSE) {
            let others = if names.len() > MAX_NAMES {
                " and others"
            } else {
                ""
            };
            names.truncate(MAX_NAMES);
            write!(f, "\n          {}{others}: {status}", names.join(", "))?;
        }
        Ok(())
    }

    /// Writes each distinct problem once, with the nodes that report it. Problems sort before notes.
    fn write_findings(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut causes: BTreeMap<_, BTreeMap<&str, Vec<&Reported>>> = BTreeMap::new();
        for reported in &self.findings {
            let cause = (is_note(reported), reported.finding.cause);
            let problems = causes.entry(cause).or_default();
            problems
                .entry(&reported.finding.problem)
                .or_default()
                .push(reported);
        }

        for ((is_note, _), problems) in causes {
            // Show the longest message first, because it lists the most objects. If one node is cut off, that is its
            // own report, while each of the others mentions only that node.
            let mut problems = Vec::from_iter(problems);
            problems.sort_by_key(|(problem, _)| std::cmp::Reverse(problem.len()));

            let label = if is_note { "NOTE" } else { "PROBLEM" };
            for (problem, findings) in problems.iter().take(MAX_PER_CAUSE) {
                writeln!(f, "\n{label} ({}): {problem}", reporters(findings))?;

                // The two ends of a tunnel see the same problem, but each has its own evidence.
                let mut remedies =
                    Vec::from_iter(findings.iter().map(|reported| &reported.finding.remedy));
                remedies.dedup();
                for remedy in remedies.iter().take(2) {
                    writeln!(f, "  Remedy: {remedy}")?;
                }
            }
            if problems.len() > MAX_PER_CAUSE {
                let others = problems.len() - MAX_PER_CAUSE;
                writeln!(f, "\n{others} more of this kind; --json lists them")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for SwarmCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(error) = &self.error
            && self.local.is_none()
        {
            return write!(
                f,
                "PROBLEM: {error}\n\nNo swarm was checked. Run doctor on another node, or check this computer with --computer."
            );
        }

        self.write_checks(f)?;
        self.write_findings(f)?;

        if self.is_healthy() && self.nodes.len() > MAX_NODES_AT_ONCE {
            let seconds = SECONDS_PER_TUNNEL * self.nodes.len() + SECONDS_TO_CONFIRM;
            writeln!(
                f,
                "\nThe nodes keep checking their unused tunnels for about {seconds} s. A later run includes the results."
            )?;
        }

        let has_lost_probes = self
            .nodes
            .iter()
            .flat_map(|node| &node.report)
            .flat_map(|report| &report.links)
            .any(Link::has_lost_probes);

        f.write_str(if !self.is_healthy() {
            "\nThe swarm needs attention."
        } else if has_lost_probes {
            "\nSome tunnels have just lost probes, which may be temporary. Run doctor again in 20 s."
        } else {
            "\nThe swarm is healthy."
        })
    }
}

/// Whether the error means that there is no daemon to check, as opposed to one that has failed.
fn is_no_node(error: &ApiError) -> bool {
    if let ApiError::Unreachable { host, source } = error {
        return *host == DaemonAddress::default() && source.kind() == io::ErrorKind::NotFound;
    }

    // Docker's own daemon does not have this endpoint.
    error.is_not_found()
}

/// Rewrites the remedies for our own commands, and returns the findings with their node.
fn adopt(findings: &mut [Finding], node: Option<&str>) -> Vec<Reported> {
    let mut reported = Vec::new();
    for finding in findings {
        finding.remedy = with_own_commands(&finding.remedy);
        reported.push(Reported {
            node: node.map(str::to_owned),
            finding: finding.clone(),
        });
    }
    reported
}

fn is_note(reported: &Reported) -> bool {
    reported.finding.severity == Severity::Note
}

fn reporters(findings: &[&Reported]) -> String {
    let names = findings.iter().map(|finding| finding.node.as_deref());
    let names = Vec::from_iter(names.take(MAX_NAMES).map(|name| name.unwrap_or("swarm")));

    match findings.len() - names.len() {
        0 => names.join(", "),
        others => format!("{} and {others} more", names.join(", ")),
    }
}

const THIS_NODE: &str = "this node";

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn a_hundred_nodes_give_a_short_text() {
        let nodes = (0..100).map(|i| {
            let findings = [
                finding("silent_node", "problem", "the same"),
                finding("empty_volume", "problem", &format!("port {i}")),
            ];
            let report = json!({"findings": findings, "links": []});
            json!({"id": format!("{i:025}"), "name": format!("n{i}"), "report": report})
        });
        let diagnosis = json!({"nodes": Vec::from_iter(nodes), "swarm_findings": []});
        let check = SwarmCheck::of_swarm(from_value(diagnosis).unwrap());

        let text = check.to_string();
        assert!(
            text.contains("PROBLEM (n0, n1, n2, n3 and 96 more): the same"),
            "{text}"
        );
        assert!(
            text.contains("92 more of this kind") && text.lines().count() < 40,
            "{text}"
        );
        assert!(!check.is_healthy());
    }

    #[test]
    fn a_large_swarm_says_when_its_unused_tunnels_will_have_been_checked() {
        let text = |count| {
            let report = json!({"findings": [], "links": []});
            let nodes = (0..count)
                .map(|i| json!({"id": format!("{i:025}"), "name": "n", "report": report}));
            let diagnosis = json!({"nodes": Vec::from_iter(nodes), "swarm_findings": []});
            SwarmCheck::of_swarm(from_value(diagnosis).unwrap()).to_string()
        };
        assert!(!text(5).contains("unused tunnels"));
        assert!(text(20).contains("for about 50 s"));
    }

    #[test]
    fn notes_are_healthy_but_a_missing_leader_is_not() {
        let note = finding("empty_volume", "note", "old key");
        let diagnosis = json!({"nodes": [], "swarm_findings": [note]});
        let check = SwarmCheck::of_swarm(from_value(diagnosis).unwrap());
        assert!(check.to_string().contains("Remedy: Run `swarm-bin info`"));
        assert!(check.is_healthy() && check.to_string().contains("NOTE (swarm): old key"));

        let local = from_value(json!({"state": "active", "findings": [], "links": []})).unwrap();
        assert!(!SwarmCheck::of_node(local, "no leader".into()).is_healthy());
    }

    fn finding(cause: &str, severity: &str, problem: &str) -> Value {
        json!({
            "cause": cause, "severity": severity, "object": "", "problem": problem,
            "remedy": "Run `docker info`",
        })
    }
}
