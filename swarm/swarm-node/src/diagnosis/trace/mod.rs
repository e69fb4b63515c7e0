//! Follows one connection through the swarm, and names the step at which it fails.
//!
//! ```text
//!   source      who connects                            ◀── the managers' state
//!   names       what the name means                     ◀── a DNS query of the source
//!   path        what the address leads to: backends     ◀── the managers' state
//!   policy      what the labels allow                   ◀── the managers' state
//!   judge       tunnel, MTU, firewall, socket, reply    ◀── connections of the source, and what
//!                                                           the nodes have seen of them
//! ```
//!
//! The [`tracer`] sends the [`probe`]s, and the [`runner`] of each node runs them. The other modules
//! have no I/O.

mod denial;
pub(crate) mod destination;
pub(crate) mod judge;
pub(crate) mod names;
pub(crate) mod path;
mod policy;
pub(crate) mod probe;
pub(crate) mod remedies;
pub(crate) mod runner;
pub(crate) mod source;
mod spelling;
mod text;
pub(crate) mod tracer;
pub(crate) mod workload;

use serde::{Deserialize, Serialize};

/// The connection that [`RawNode::trace`](crate::node::RawNode::trace) follows.
///
/// ```
/// use swarm_node::unstable::diagnosis::TraceRequest;
///
/// let inside = TraceRequest::new("web", "db:5432");
/// let from_outside = TraceRequest::new("203.0.113.9", "node01:53/udp");
/// ```
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TraceRequest {
    /// A service, a task, an attachment, a node, or the address of a client.
    pub source: String,
    /// `NAME:PORT`, `ADDRESS:PORT` or `[IPV6]:PORT`, and `/udp` unless it is TCP.
    pub destination: String,
}

/// What has happened to a connection.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Trace {
    /// Where the probes were sent from, such as `web.1 on node01`.
    pub source: String,
    /// The destination of the request.
    pub destination: String,
    /// Whether all probed backends were reached. Otherwise the last step has failed.
    pub connected: bool,
    /// The steps in the order of the packet's way, up to the first one that has failed.
    pub steps: Vec<Step>,
}

/// One step of a [`Trace`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Step {
    /// What was examined.
    pub kind: StepKind,
    /// The host name of the node at which it happens; `None` if there are several, or none.
    pub node: Option<String>,
    /// Whether it works.
    pub outcome: Outcome,
    /// What should happen according to the swarm's state.
    pub configured: String,
    /// What a probe has seen.
    pub observed: String,
    /// What to do about a failure: one line of advice. If there is a second line, it is a command
    /// for a shell.
    pub remedy: Option<String>,
}

/// What a [`Step`] examines.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StepKind {
    /// The workload or host that sends the probes.
    Source,
    /// The resolution of the name.
    Dns,
    /// Whether both ends are in one network.
    Network,
    /// The virtual IP of a service.
    Vip,
    /// A port of a node.
    Port,
    /// The access policies of both ends.
    Policy,
    /// The tasks and attachments that get the connections.
    Backend,
    /// The VXLAN tunnels to the nodes of the backends.
    Tunnel,
    /// Whether packets of full size arrive.
    Mtu,
    /// Rules in the hosts and in the namespaces of both ends.
    Firewall,
    /// The listening sockets of the backends.
    Socket,
    /// The answer to the connection.
    Reply,
}

/// The result of a [`Step`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It works.
    Ok,
    /// It is the reason why the connection fails.
    Failed,
    /// It is not on the way, or no probe can show it.
    Skipped,
}

impl TraceRequest {
    /// A request with the arguments of `swarm-bin trace`.
    pub fn new(source: impl Into<String>, destination: impl Into<String>) -> Self {
        Self {
            source: source.into(),
            destination: destination.into(),
        }
    }
}

impl Trace {
    /// The step that has failed; `None` if the connection works.
    #[must_use]
    pub fn failure(&self) -> Option<&Step> {
        self.steps.iter().find(|step| step.has_failed())
    }
}

impl Step {
    /// A step that works. All its texts may quote nodes and tasks, so they are made safe to print.
    pub(crate) fn new(kind: StepKind, configured: &str) -> Self {
        Self {
            kind,
            node: None,
            outcome: Outcome::Ok,
            configured: text::printable(configured),
            observed: String::new(),
            remedy: None,
        }
    }

    pub(crate) fn seen(mut self, observed: &str) -> Self {
        self.observed = text::printable(observed);
        self
    }

    pub(crate) fn on(mut self, node: &str) -> Self {
        self.node = Some(node.to_owned());
        self
    }

    pub(crate) const fn skipped(mut self) -> Self {
        self.outcome = Outcome::Skipped;
        self
    }

    pub(crate) fn failed(mut self, remedy: Remedy) -> Self {
        let advice = text::printable(&remedy.advice);
        self.outcome = Outcome::Failed;
        self.remedy = Some(match remedy.command {
            Some(command) => format!("{advice}:\n{}", text::printable(&command)),
            None => advice,
        });
        self
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.outcome == Outcome::Failed
    }
}

/// What the operator can do about a failed step.
#[derive(Clone, Debug)]
pub(crate) struct Remedy {
    /// A sentence without a full stop.
    advice: String,
    command: Option<String>,
}

impl Remedy {
    pub(crate) fn advice(advice: impl Into<String>) -> Self {
        Self {
            advice: advice.into(),
            command: None,
        }
    }

    pub(crate) fn command(advice: impl Into<String>, command: impl Into<String>) -> Self {
        Self {
            advice: advice.into(),
            command: Some(command.into()),
        }
    }
}
