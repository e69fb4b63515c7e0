//! What a node needs to join a cluster.

use std::{fmt, net::SocketAddr, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use swarm_state::{ClusterId, object::Epoch};

use crate::{
    model::{ParseError, Role},
    node::Invitation,
    security::JoinToken,
};

/// An invitation to a cluster: the addresses of its managers and a secret token. Anyone who has it can
/// join, so treat it like a password. `Debug` hides the token, but `Display` and serde write it out.
///
/// [`Cluster::ticket`](crate::Cluster::ticket) creates one, which you pass to other hosts as a string. To
/// join a cluster that `swarm-bin` manages, write `TOKEN@ADDRESS:PORT` with its join token.
///
/// ```
/// use swarm_node::Ticket;
///
/// # let token = format!("SWMTKN-1-{:050}-{:025}", 1, 2);
/// let ticket: Ticket = format!("{token}@192.0.2.1:2377,192.0.2.2:2377").parse()?;
/// # Ok::<(), swarm_node::ParseError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Ticket {
    pub(super) token: JoinToken,
    pub(super) managers: Vec<SocketAddr>,
    /// Missing in a ticket that was written by hand.
    pub(super) issued_for: Option<(Role, ClusterId)>,
    pub(super) epoch: Epoch,
    /// The other epochs that the issuer knew to be alive.
    pub(super) other_epochs: Vec<Epoch>,
}

impl Ticket {
    pub(super) fn invitation(&self) -> Invitation {
        match self.issued_for {
            Some(_) => Invitation::Ticket {
                epoch: self.epoch,
                other_epochs: self.other_epochs.clone(),
            },
            None => Invitation::Token,
        }
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let managers: Vec<String> = self.managers.iter().map(ToString::to_string).collect();
        write!(f, "{}@{}", self.token, managers.join(","))?;

        if let Some((role, cluster)) = self.issued_for {
            write!(f, "/{role}/{cluster}")?;
        }
        if self.epoch != Epoch::default() || !self.other_epochs.is_empty() {
            for epoch in std::iter::once(&self.epoch).chain(&self.other_epochs) {
                write!(f, "/{epoch}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for Ticket {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        // Tickets are often read from files, which end with a newline.
        parse(text.trim()).ok_or(ParseError {
            expected: "a ticket from `Cluster::ticket`, or TOKEN@ADDRESS:PORT",
        })
    }
}

impl Serialize for Ticket {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Ticket {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

fn parse(text: &str) -> Option<Ticket> {
    let (token, rest) = text.split_once('@')?;
    let mut parts = rest.split('/');

    let managers = parts.next()?.split(',').map(|addr| addr.parse().ok());
    let issued_for = match (parts.next(), parts.next()) {
        (None, _) => None,
        (Some("worker"), Some(cluster)) => Some((Role::Worker, cluster.parse().ok()?)),
        (Some("manager"), Some(cluster)) => Some((Role::Manager, cluster.parse().ok()?)),
        (Some(_), _) => return None,
    };

    let mut epochs = parts.map(|epoch| epoch.parse().ok());

    Some(Ticket {
        token: token.parse().ok()?,
        managers: managers.collect::<Option<_>>()?,
        issued_for,
        epoch: epochs.next().unwrap_or(Some(Epoch::default()))?,
        other_epochs: epochs.collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_round_trip_and_hide_their_secret() {
        let token = format!("SWMTKN-1-{:050}-{:025}", 1, 987_654_321);
        let cluster = ClusterId::from_random([7; 16]);

        for text in [
            format!("{token}@192.0.2.1:2377"),
            format!("{token}@192.0.2.1:2377,[2001:db8::1]:2377/manager/{cluster}"),
            format!("{token}@192.0.2.1:2377/worker/{cluster}/0/1f"),
        ] {
            let ticket: Ticket = format!("{text}\n").parse().unwrap();
            assert_eq!(ticket.to_string(), text);
            assert!(!format!("{ticket:?}").contains("987654321"));

            let ticket: Ticket = serde_json::from_value(text.as_str().into()).unwrap();
            assert_eq!(serde_json::to_value(ticket).unwrap(), text);
        }

        for rest in ["", "@", "@host:2377", "@192.0.2.1:2377/worker"] {
            let error = format!("{token}{rest}").parse::<Ticket>().unwrap_err();
            assert!(!error.to_string().contains("987654321"));

            let decoded = serde_json::from_value::<Ticket>(format!("{token}{rest}").into());
            assert_eq!(decoded.unwrap_err().to_string(), error.to_string());
        }
    }
}
