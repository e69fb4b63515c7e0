//! The steps that a trace can suggest, for programs that have a command line.

use std::net::IpAddr;

use swarm_state::spec::{PortConfig, Protocol};

/// A step for the operator. Its texts are not yet [quoted](overlay_linux::shell!) for a shell.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Command<'a> {
    /// Shows the findings of all nodes.
    Diagnose,
    /// Traces another connection.
    Trace {
        source: &'a str,
        destination: &'a str,
    },
    /// Shows who has or had an address.
    ExplainAddress(IpAddr),
    /// Lists a node's attachments.
    ListAttachments,
    /// Lists the nodes.
    ListNodes,
    /// Lists the services.
    ListServices,
    /// Lists the tasks of a service.
    ListTasks(&'a str),
    /// Shows the errors of the tasks of a service.
    ShowTaskErrors(&'a str),
    /// Shows the latest output of a service.
    ShowLogs(&'a str),
    /// Scales a service to one replica.
    StartTask(&'a str),
    /// Creates an overlay network with this name.
    CreateNetwork(&'a str),
    /// Adds a service to a network.
    Connect { service: &'a str, network: &'a str },
    /// Sets a label, given as `KEY=VALUE`.
    AddLabel { service: &'a str, label: &'a str },
    /// Removes the label with this key.
    RemoveLabel { service: &'a str, label: &'a str },
    /// Sets an environment variable, given as `NAME=VALUE`.
    SetVariable { service: &'a str, variable: &'a str },
    /// Replaces all arguments, which are separated by spaces.
    SetArguments {
        service: &'a str,
        arguments: &'a str,
    },
    /// Publishes a port under its own number.
    Publish {
        service: &'a str,
        port: u16,
        protocol: Protocol,
    },
    /// Gives a published port another target.
    ChangeTarget {
        service: &'a str,
        port: &'a PortConfig,
        target: u16,
    },
}
