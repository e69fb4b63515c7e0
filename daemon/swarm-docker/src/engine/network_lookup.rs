//! Decides which network a request means by a name, an ID or an ID prefix.
//!
//! The engine and the swarm each know only their own networks, and each would take a name of the other for the
//! start of one of its IDs. So a name counts for more than an ID prefix, whoever has it, and a name that both have is
//! refused unless only one of the two networks suits the request.

use std::time::Duration;

use axum::http::StatusCode;
use swarm_api::NetworkView;
use tokio::time::timeout;

use super::client::unless_not_found;
use super::instances::is_instance;
use super::lookup::{QUERY_TIMEOUT, SHORT_ID_LEN, check_engine_is_found};
use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};
use crate::api::handlers::networks::lookup::{
    LEADER_TIMEOUT, ask_leader, find_own, is_exactly, is_predefined, not_in_swarm,
};

/// What a request wants of a network.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Purpose {
    Inspect,
    /// To inspect it with `scope=local`.
    InspectLocal,
    /// To remove it, or to take a container out of it.
    Remove,
    /// To put a standalone container into it.
    Join,
    /// Anything that only a network of the swarm can do, such as to carry a service.
    UseInSwarm,
}

/// The network that a term means.
pub(super) enum Meaning {
    /// A local network of the engine.
    OfEngine(NetworkView),
    /// One that our handlers know: a network of the swarm, or the gateway bridge.
    Own(NetworkView),
    /// An attachable overlay network that this worker does not use.
    OfLeader(NetworkView),
    /// None that this node knows. The swarm may still have one with this name.
    Unknown,
}

/// Finds the network that `term` means. Only a short ID prefix needs the leader.
///
/// # Errors
/// The term is ambiguous or means a network that does not suit `purpose`, or somebody who has a say does not answer.
pub(super) async fn resolve(
    app: &AppState,
    term: &str,
    purpose: Purpose,
) -> Result<Meaning, ApiError> {
    let own = find_own(app, term);
    if is_clear_without_engine(own.as_ref(), term, purpose) {
        return Ok(own.map_or(Meaning::Unknown, Meaning::Own));
    }

    let is_own_likely = own
        .as_ref()
        .is_some_and(|own| own.name == term || term.len() >= SHORT_ID_LEN);
    let local = if is_own_likely {
        find_rival(app, term, purpose).await
    } else {
        find_local(app, term, Duration::MAX).await
    };

    // The engine also fails if several of its IDs begin with the term, which a name in the swarm would settle.
    let is_guess = match &local {
        _ if is_own_likely => false,
        Ok(Some(local)) => !is_exactly(local, term) && term.len() < SHORT_ID_LEN,
        Ok(None) => own.is_some(),
        Err(_) => true,
    };
    if is_guess {
        match find_unheard_of(app, term, purpose).await {
            Ok(Some(meaning)) => return Ok(meaning),
            Ok(None) => {}
            Err(error) if error.is_inconclusive() => return Err(local.err().unwrap_or(error)),
            Err(error) => return Err(error),
        }
    }

    choose(own, local?, term, purpose)
}

/// Whether `term` has to be taken for the name of a network, rather than for an ID prefix.
pub(super) async fn may_be_name(app: &AppState, term: &str) -> bool {
    match resolve(app, term, Purpose::Inspect).await {
        Ok(Meaning::OfEngine(network) | Meaning::Own(network) | Meaning::OfLeader(network)) => {
            network.name == term
        }
        Ok(Meaning::Unknown) => false,
        Err(_) => true,
    }
}

/// Whether an engine network is local to this host. The engine may be in a swarm of its own, whose networks would
/// otherwise be mistaken for ours.
pub(super) fn is_local(network: &NetworkView) -> bool {
    network.scope != "swarm"
}

/// Gives a manager the time to apply what has been committed, in case another one has just created a network.
pub(super) async fn wait_for_latest_state(app: &AppState) {
    // Without a quorum, no network can be created, so its state will do.
    if app.is_manager() {
        let _ = timeout(LEADER_TIMEOUT, app.node.raw().read_barrier()).await;
    }
}

fn is_clear_without_engine(own: Option<&NetworkView>, term: &str, purpose: Purpose) -> bool {
    let Some(own) = own else {
        return purpose == Purpose::UseInSwarm;
    };

    // Our gateway bridge hides the one that Docker's own swarm has left.
    let has_precedence = purpose == Purpose::UseInSwarm || (is_local(own) && !is_predefined(term));
    own.id == term || (own.name == term && has_precedence)
}

/// Finds the local network that competes with one of the swarm. Requests about the swarm have to work while the
/// engine is down, so its silence only counts if a container needs it anyway.
async fn find_rival(
    app: &AppState,
    term: &str,
    purpose: Purpose,
) -> Result<Option<NetworkView>, ApiError> {
    // What changes something waits for an engine that is merely slow.
    let limit = match purpose {
        Purpose::Remove | Purpose::Join => Duration::MAX,
        Purpose::Inspect | Purpose::InspectLocal | Purpose::UseInSwarm => QUERY_TIMEOUT,
    };

    match find_local(app, term, limit).await {
        Err(error) if purpose != Purpose::Join || !error.is_inconclusive() => Ok(None),
        found => found,
    }
}

async fn find_local(
    app: &AppState,
    term: &str,
    limit: Duration,
) -> Result<Option<NetworkView>, ApiError> {
    let Some(engine) = app.engine() else {
        check_engine_is_found(app)?;
        return Ok(None);
    };

    let found = unless_not_found(engine.within(limit, engine.network(term)).await)?;
    Ok(found.filter(is_local))
}

/// Looks for a network of the swarm that has the name or ID `term`, and that this node has not heard of.
async fn find_unheard_of(
    app: &AppState,
    term: &str,
    purpose: Purpose,
) -> Result<Option<Meaning>, ApiError> {
    let shown = truncated(term);
    match ask_leader(app, term).await {
        Ok(Some(network)) => return Ok(Some(Meaning::OfLeader(network))),
        Ok(None) => {}

        // The network is not attachable, and a worker learns nothing else about those.
        Err(error) if error.status == StatusCode::FORBIDDEN => {
            if purpose == Purpose::Join {
                return Err(error);
            }
            return Err(ApiError::not_found(format!("network {shown} not found")));
        }
        Err(_) => {
            let text = format!(
                "{shown} begins the ID of a network, but may be the name of another one, and the swarm's \
                 leader does not answer; use a name, or {SHORT_ID_LEN} digits of the ID"
            );
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text));
        }
    }

    wait_for_latest_state(app).await;
    let own = find_own(app, term).filter(|own| is_exactly(own, term));
    Ok(own.map(Meaning::Own))
}

/// Chooses between the best match of either side.
fn choose(
    own: Option<NetworkView>,
    local: Option<NetworkView>,
    term: &str,
    purpose: Purpose,
) -> Result<Meaning, ApiError> {
    let Some(local) = local else {
        return Ok(own.map_or(Meaning::Unknown, Meaning::Own));
    };
    if let Some(own) = own
        && !prefers_local(&own, &local, term, purpose)?
    {
        return Ok(Meaning::Own(own));
    }

    if purpose == Purpose::UseInSwarm {
        return Err(not_in_swarm(term));
    }
    Ok(Meaning::OfEngine(local))
}

fn prefers_local(
    own: &NetworkView,
    local: &NetworkView,
    term: &str,
    purpose: Purpose,
) -> Result<bool, ApiError> {
    // Our `bridge`, `host` and `none` only stand in for those of the engine.
    if is_predefined(&own.name) {
        return Ok(true);
    }

    if own.name == local.name && leads_to(local, own) {
        return Ok(purpose == Purpose::InspectLocal);
    }

    let matched_by = match (own.name == term, is_exactly(local, term)) {
        (true, false) => return Ok(false),
        (false, true) => return Ok(true),
        (false, false) if purpose == Purpose::UseInSwarm => return Ok(false),
        (false, false) => "ID prefix",
        (true, true) => "name",
    };
    if purpose == Purpose::InspectLocal || (purpose == Purpose::Join && !own.attachable) {
        return Ok(true);
    }

    Err(ApiError::bad_request(format!(
        "network {term} is ambiguous (2 matches found based on {matched_by}); use {:.12} for the local \
         network, or {} for that of the swarm",
        local.id, own.id
    )))
}

/// Whether an engine network is merely the way into the swarm's network of the same name.
fn leads_to(local: &NetworkView, own: &NetworkView) -> bool {
    if own.driver != "overlay" {
        return is_instance(local);
    }

    // Podman has such a network for our plugin, whose option can choose another one in the swarm.
    let target = local.options.get("network").unwrap_or(&local.name);
    local.driver == "overlay" && *target == own.name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_counts_for_more_than_an_id_prefix_on_either_side() {
        for purpose in [
            Purpose::Inspect,
            Purpose::InspectLocal,
            Purpose::Remove,
            Purpose::Join,
        ] {
            let chosen = |own, local| chosen(own, local, purpose);
            assert_eq!(chosen(overlay("db", "x1"), bridge("lan", "db2")), "x1");
            assert_eq!(chosen(overlay("app", "db1"), bridge("db", "a2")), "a2");
        }

        let for_service = chosen(
            overlay("app", "db1"),
            bridge("db", "a2"),
            Purpose::UseInSwarm,
        );
        assert!(for_service.contains("cannot be used with services"));
    }

    #[test]
    fn a_shared_name_is_refused_unless_only_one_network_suits_the_request() {
        let local = || bridge("db", "a2");
        for purpose in [Purpose::Inspect, Purpose::Remove, Purpose::Join] {
            assert_eq!(
                chosen(overlay("db", "x1"), local(), purpose),
                "network db is ambiguous (2 matches found based on name); use a2 for the local \
                 network, or x1 for that of the swarm"
            );
        }
        assert_eq!(
            chosen(overlay("db", "x1"), local(), Purpose::InspectLocal),
            "a2"
        );

        let of_stack = NetworkView {
            attachable: false,
            ..overlay("db", "x1")
        };
        assert_eq!(chosen(of_stack, local(), Purpose::Join), "a2");
    }

    #[test]
    fn podmans_network_for_our_plugin_is_no_rival_of_its_overlay() {
        let mut of_plugin = bridge("db", "a2");
        of_plugin.driver = "overlay".to_owned();
        let chosen = |local| chosen(overlay("db", "x1"), local, Purpose::Join);
        assert_eq!(chosen(of_plugin.clone()), "x1");

        of_plugin.options.insert("network".into(), "other".into());
        assert!(chosen(of_plugin).contains("is ambiguous"));
    }

    #[test]
    fn a_prefix_that_both_sides_have_is_refused() {
        let error = chosen(overlay("app", "db1"), bridge("lan", "db2"), Purpose::Remove);
        assert!(error.contains("2 matches found based on ID prefix"));
    }

    /// The ID of the network that `db` means, or the error.
    fn chosen(own: NetworkView, local: NetworkView, purpose: Purpose) -> String {
        match choose(Some(own), Some(local), "db", purpose) {
            Ok(Meaning::Own(network) | Meaning::OfEngine(network)) => network.id,
            Ok(Meaning::OfLeader(_) | Meaning::Unknown) => String::new(),
            Err(error) => error.message,
        }
    }

    fn overlay(name: &str, id: &str) -> NetworkView {
        NetworkView {
            scope: "swarm".to_owned(),
            driver: "overlay".to_owned(),
            attachable: true,
            ..bridge(name, id)
        }
    }

    fn bridge(name: &str, id: &str) -> NetworkView {
        NetworkView::local(
            name,
            "bridge",
            id.to_owned(),
            swarm_state::Timestamp::default(),
        )
    }
}
