//! The wait for a new attachment's addresses, from the leader or else from the node's reserve.

use std::time::Instant;

use super::attached::{Attached, Placement};
use super::context::{Context, unavailable};
use super::deadlines::{GRANT_TIMEOUT, SUBSTITUTE_DELAY};
use crate::{RequestError, RequestErrorKind};

/// Picks the id under which a new attachment asks for its addresses. `present` is the one that it replaces.
pub(super) fn select_id<S>(new: &mut Attached<S>, present: Option<&Attached<S>>, cx: &Context<S>) {
    let request = &mut new.request;
    if let Some(present) = present {
        // The managers end the grant that a request replaces, so name it only if its addresses are needed.
        request.replaces = present.hands_over_to(request).then(|| present.id());
    } else if let Some(assignment) = cx.own_assignment()
        && let Some(previous) = cx
            .grants
            .previous(assignment, request, |id| cx.users.contains_key(&id))
    {
        request.id = previous;
    }
}

/// Places the attachment if it has addresses by now, and returns whether it has.
///
/// # Errors
/// It will not get any.
pub(super) fn try_place<S>(
    new: &mut Attached<S>,
    present: Option<&Attached<S>>,
    (since, now): (Instant, Instant),
    cx: &mut Context<S>,
) -> Result<bool, RequestError> {
    // A grant with this id may be left over from the workload's previous run, so it has to match the request too.
    let grant = cx.grant(new.id());
    if grant.is_some_and(|grant| new.request.is_confirmed_by(grant)) {
        return Ok(place(new, cx));
    }

    let is_late = now >= since + GRANT_TIMEOUT;
    match cx.refusals.get(&new.id()) {
        Some(error) if error.kind != RequestErrorKind::Unavailable => return Err(error.clone()),
        Some(error) if is_late => return Err(ask_to_retry(error)),
        // The request is repeated after a transient rejection.
        Some(_) => return Ok(false),
        // A leader might reject the request, so the reserve is only used without one.
        None if !is_late && cx.has_leader(now) => return Ok(false),
        None => {}
    }

    if place(new, cx) || (now >= since + SUBSTITUTE_DELAY && substitute(new, present, cx)) {
        return Ok(true);
    }
    if !is_late {
        return Ok(false);
    }

    let name = &new.request.name;
    let network = &new.request.network;
    Err(unavailable(format!(
        "no leader of the swarm has given {name} an address, and this node has no suitable one in \
         reserve in network {network}; try again"
    )))
}

/// The times at which [`try_place`] may decide otherwise.
pub(super) fn deadlines(since: Instant) -> [Instant; 2] {
    [since + SUBSTITUTE_DELAY, since + GRANT_TIMEOUT]
}

fn place<S>(new: &mut Attached<S>, cx: &Context<S>) -> bool {
    let assignment = cx.assignment.as_deref();
    let placement = assignment.and_then(|assignment| Placement::find(assignment, new.id()));
    placement.map(|placement| new.place(placement)).is_some()
}

/// Moves the attachment to the best idle grant, which may be that of the attachment that it replaces.
fn substitute<S>(
    new: &mut Attached<S>,
    present: Option<&Attached<S>>,
    cx: &mut Context<S>,
) -> bool {
    let is_in_use =
        |id| cx.users.contains_key(&id) && present.is_none_or(|present| present.id() != id);
    let found = cx
        .own_assignment()
        .and_then(|assignment| cx.grants.substitute(assignment, &new.request, is_in_use));
    let Some(id) = found else {
        return false;
    };

    cx.grants.note_use(id, &new.request.name);
    new.request.id = id;
    new.request.replaces = None;
    place(new, cx)
}

fn ask_to_retry(error: &RequestError) -> RequestError {
    unavailable(format!("{}; try again", error.plain_message()))
        .for_docker(format!("{}; try again", error.message))
}
