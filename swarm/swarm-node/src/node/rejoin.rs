//! `join` on a node that is a member already: finds its managers again, or follows a recovery.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::select_ok;
use swarm_state::{RequestError, RequestErrorKind, object::Epoch, spec::Availability};
use tokio::time::sleep;

use super::{
    RawNode, Subject, Transition,
    active::ActiveNode,
    advertise,
    join::{JoinError, join_error, manager_addresses},
};
use crate::{
    clock,
    config::JoinRequest,
    epoch::Successor,
    errors::{already_in_swarm, invalid_argument, unavailable},
    launch::parse_availability,
    rpc::{EnrollmentError, enrollment, messages::Location},
    security::JoinToken,
};

/// Where a member's request to join comes from.
///
/// A program repeats its original `join` at every start, possibly with a ticket from before a recovery. Unlike
/// an operator's command, that must not take the node back to the old epoch.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Invitation {
    /// A ticket of this epoch, whose issuer knew these other epochs to be alive.
    Ticket {
        epoch: Epoch,
        other_epochs: Vec<Epoch>,
    },
    /// A program with a join token, which does not tell its epoch.
    Token,
    /// `docker swarm join`.
    Operator,
}

impl RawNode {
    /// Joins a swarm. If no manager can be reached, returns an error and keeps trying in the background.
    /// A member of that swarm follows the given manager instead, even if it is of another epoch.
    ///
    /// # Errors
    /// Fails with Docker's message if the token is wrong, no manager responds, or the node is already in a
    /// swarm or joining one.
    #[cfg(feature = "unstable")]
    pub async fn join_with(&self, request: JoinRequest) -> Result<(), RequestError> {
        if self.active().is_some() {
            return self.rejoin(request, Invitation::Operator).await;
        }
        self.in_turn(Subject::Entry, async move |node| {
            let transition = node.begin_transition().await?;
            node.join_now(&transition, request).await
        })
        .await
    }

    /// Points a member at the request's managers. If the node enters another epoch or an operator has asked,
    /// this waits until the node has a session with a leader.
    pub(crate) async fn rejoin(
        &self,
        request: JoinRequest,
        invitation: Invitation,
    ) -> Result<(), RequestError> {
        let expects_leader = self
            .in_turn(Subject::Membership, async move |node| {
                let transition = node.begin_transition().await?;
                node.rejoin_now(&transition, &request, &invitation).await
            })
            .await?;
        if expects_leader {
            self.wait_for_return().await?;
        }
        Ok(())
    }

    async fn rejoin_now(
        &self,
        transition: &Transition,
        request: &JoinRequest,
        invitation: &Invitation,
    ) -> Result<bool, RequestError> {
        let node = self.require_active()?;
        let managers = manager_addresses(request, self.config().manager_port).await;
        let (Ok(managers), Ok(token)) = (managers, request.token.parse::<JoinToken>()) else {
            return Err(already_in_swarm());
        };

        // Usually a program is just repeating its `join` after a restart. That must succeed even if no manager
        // can be reached, so decide by the ticket's epoch before dialling anyone.
        if let Invitation::Ticket { epoch, .. } = invitation
            && stays(&node, *epoch, invitation)
        {
            node.worker.suggest_managers(managers);
            return Ok(false);
        }

        let (ca_pem, location) = match (
            locate(&node, &managers, &token, invitation).await,
            invitation,
        ) {
            (Ok(found), _) => found,
            (Err(_), Invitation::Operator) if node.worker.leader().has_session() => {
                return Err(already_in_swarm());
            }
            (Err(error), Invitation::Ticket { .. } | Invitation::Operator) => return Err(error),
            (Err(_), Invitation::Token) => {
                node.worker.suggest_managers(managers);
                return Ok(false);
            }
        };

        let epoch = location.statement.epoch();
        let stays = stays(&node, epoch, invitation);
        let credentials = node.credentials();
        match invitation {
            Invitation::Operator if stays && node.worker.leader().has_session() => {
                return Err(already_in_swarm());
            }
            Invitation::Operator => {
                self.check_same_options(&node, request, location.manager)
                    .await?
            }
            // A program's token may belong to a CA that has since been replaced because its key was stolen. The
            // thief could then pose as a recovered manager, so follow only one that has our current CA.
            Invitation::Token if !stays && ca_pem != credentials.identity.ca_pem() => {
                return Err(outdated());
            }
            Invitation::Ticket { .. } | Invitation::Token => {}
        }
        if stays {
            node.worker.suggest_managers(vec![location.manager]);
            return Ok(*invitation == Invitation::Operator);
        }

        let manager = location.manager;
        let target = node.addresses.target(manager);
        let identity =
            enrollment::request_readmission(target, &ca_pem, &credentials.identity, &token)
                .await
                .map_err(|error| failure(&node, manager, error))?;

        let successor = Successor {
            statement: location.statement,
            manager,
        };
        self.enter_epoch(transition, &node, successor, Arc::new(identity))
            .await?;
        Ok(true)
    }

    async fn check_same_options(
        &self,
        node: &ActiveNode,
        request: &JoinRequest,
        manager: SocketAddr,
    ) -> Result<(), RequestError> {
        let mut is_same = parse_availability(&request.availability)? == Availability::default();

        let options = advertise::AddressOptions::from(request);
        if !options.are_default() {
            let wanted =
                advertise::resolve(options, self.config().manager_port, Some(manager.ip())).await?;
            is_same &= wanted.addresses == node.addresses;
        }

        if !is_same {
            let text = "a member keeps its addresses and its availability when it joins again; leave out those options";
            return Err(invalid_argument(text));
        }
        Ok(())
    }

    async fn wait_for_return(&self) -> Result<(), RequestError> {
        let start = clock::instant();
        loop {
            let standing_changed = self.standing_changed();
            let worker = &self.require_active()?.worker;
            let contact_changed = worker.contact_changed();

            if worker.has_returned() && worker.leader().has_session() {
                return Ok(());
            }
            if let Some(finding) = worker.return_failure() {
                return Err(RequestError::new(
                    RequestErrorKind::FailedPrecondition,
                    format!("the node has joined and need not leave, but {finding}"),
                ));
            }

            let silence = worker.leader().progress.silence().min(start.elapsed());
            let Some(time_left) = RETURN_TIMEOUT.checked_sub(silence) else {
                return Err(unavailable(
                    "this node follows that manager, but has no session with a leader yet",
                ));
            };
            tokio::select! {
                () = standing_changed => {}
                () = contact_changed => {}
                () = sleep(time_left) => {}
            }
        }
    }
}

/// Whether the node needs nothing from a manager of `epoch` but, perhaps, its address.
fn stays(node: &ActiveNode, epoch: Epoch, invitation: &Invitation) -> bool {
    let epochs = node.credentials().epochs;
    if epoch == epochs.own() {
        return node.manager.is_some() || node.worker.has_returned();
    }

    // Going back to a past epoch must be deliberate, and not caused by a program's old ticket. A ticket that
    // lists our current epoch was issued after that began, so it cannot be the old one.
    let is_deliberate = match invitation {
        Invitation::Ticket { other_epochs, .. } => other_epochs.contains(&epochs.own()),
        Invitation::Token => false,
        Invitation::Operator => true,
    };
    epochs.stored.is_past(epoch) && !is_deliberate
}

/// Returns the root certificate and the location of the first manager that answers.
async fn locate(
    node: &ActiveNode,
    managers: &[SocketAddr],
    token: &JoinToken,
    invitation: &Invitation,
) -> Result<(String, Location), RequestError> {
    if managers.is_empty() {
        return Err(already_in_swarm());
    }

    let attempts = managers.iter().copied().map(|addr| {
        Box::pin(async move {
            let failed = |error| failure(node, addr, error);
            let ca_pem = enrollment::fetch_root_ca(addr, token)
                .await
                .map_err(failed)?;
            let location = enrollment::locate(addr, &ca_pem).await.map_err(failed)?;
            if location.cluster != Some(node.cluster_id) {
                return Err(already_in_swarm());
            }

            // A ticket's addresses may include managers that have since moved to another epoch, perhaps this
            // very node. Only a manager of the ticket's own epoch counts.
            if let Invitation::Ticket { epoch, .. } = invitation
                && *epoch != location.statement.epoch()
            {
                return Err(outdated());
            }
            Ok((ca_pem, location))
        })
    });
    select_ok(attempts).await.map(|(found, _)| found)
}

fn failure(node: &ActiveNode, manager: SocketAddr, error: EnrollmentError) -> RequestError {
    match join_error(manager, node.addresses.control.local, error) {
        JoinError::Unreachable { .. } | JoinError::Busy => {
            unavailable(format!("the manager at {manager} does not answer"))
        }
        JoinError::Rejected(error) | JoinError::Failed(error) => error,
    }
}

fn outdated() -> RequestError {
    invalid_argument("the cluster has been recovered; get a new ticket from its manager")
}

const RETURN_TIMEOUT: Duration = Duration::from_secs(60);
