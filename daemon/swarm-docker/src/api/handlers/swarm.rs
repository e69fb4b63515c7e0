//! Handlers for `/swarm`.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use ipnet::IpNet;
use swarm_api::{InitBody, JoinBody, SwarmView, UnlockKeyBody};
use swarm_node::unstable::security::{JoinToken, UnlockKey};
use swarm_node::unstable::{InitRequest, JoinRequest};
use swarm_state::object::Cluster;
use swarm_state::spec::{Availability, Nanos, SwarmSpec};
use swarm_state::{Operation, RequestError, RequestErrorKind};

use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};
use crate::api::extract::{Body, Params, Spec};
use crate::api::view::swarm_with_tokens;

/// `docker swarm init`. Returns this node's ID.
pub(crate) async fn init(
    State(app): State<AppState>,
    headers: HeaderMap,
    params: Params,
    Spec(body): Spec<InitBody>,
) -> Result<Json<String>, ApiError> {
    let mut request = init_request(body)?;
    request.replace = params.flag("replace");
    if request.replace && !request.force_new_cluster {
        return Err(ApiError::bad_request("replace needs ForceNewCluster"));
    }

    match app.node.raw().init_with(request).await {
        Ok(node_id) => Ok(Json(node_id.to_string())),
        Err(error) => Err(without_repeated_advice(error.into(), &headers)),
    }
}

/// Strips the advice that the Docker CLI appends on its own, so that users don't see it twice.
fn without_repeated_advice(mut error: ApiError, headers: &HeaderMap) -> ApiError {
    let agent = headers.get(header::USER_AGENT);
    if agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Docker-Client/"))
        && let Some(reason) = error
            .message
            .strip_suffix(" - specify one with --advertise-addr")
    {
        error.message = reason.to_owned();
    }
    error
}

/// `docker swarm join`.
pub(crate) async fn join(
    State(app): State<AppState>,
    Body(body): Body<JoinBody>,
) -> Result<StatusCode, ApiError> {
    check_availability(&body.availability)?;

    let request = JoinRequest {
        listen_addr: body.listen_addr,
        advertise_addr: body.advertise_addr,
        data_path_addr: body.data_path_addr,
        remote_addrs: body.remote_addrs,
        token: body.join_token,
        availability: body.availability,
    };
    app.node.raw().join_with(request).await?;
    Ok(StatusCode::OK)
}

/// `docker swarm leave`.
pub(crate) async fn leave(
    State(app): State<AppState>,
    params: Params,
) -> Result<StatusCode, ApiError> {
    app.node.raw().leave(params.flag("force")).await?;
    app.containers.look_at_all(&app.containers.all()).await;
    Ok(StatusCode::OK)
}

/// `GET /swarm`: the settings of the swarm and its join tokens.
pub(crate) async fn inspect(State(app): State<AppState>) -> Result<Json<SwarmView>, ApiError> {
    Ok(Json(swarm_with_tokens(&cluster(&app)?)))
}

/// `docker swarm update`, `docker swarm join-token --rotate`.
pub(crate) async fn update(
    State(app): State<AppState>,
    params: Params,
    Spec(mut spec): Spec<SwarmSpec>,
) -> Result<StatusCode, ApiError> {
    let version = params.version("swarm")?;
    let cluster = cluster(&app)?;
    check_spec(&spec)?;

    let mut tokens = None;
    if params.flag("rotateWorkerToken") {
        tokens.get_or_insert_with(|| cluster.tokens.clone()).worker = new_token(&cluster);
    }
    if params.flag("rotateManagerToken") {
        tokens.get_or_insert_with(|| cluster.tokens.clone()).manager = new_token(&cluster);
    }

    // docker-py sends no specification with a rotation. That must not reset the settings, and a
    // request for a new unlock key must not unlock the managers.
    let rotates_unlock_key = params.flag("rotateManagerUnlockKey");
    if (tokens.is_some() || rotates_unlock_key) && spec == SwarmSpec::default() {
        spec.clone_from(&cluster.spec);
    }

    if rotates_unlock_key && cluster.unlock_key.is_some() {
        spec.encryption_config.auto_lock_managers = true;
    }

    // Check this up front. Otherwise the rotation would fail after the update had already been committed.
    if rotates_unlock_key && !spec.encryption_config.auto_lock_managers {
        let text = "managers are not locked: there is no unlock key";
        return Err(RequestError::rpc(RequestErrorKind::FailedPrecondition, text).into());
    }

    app.propose(Operation::UpdateCluster {
        version,
        spec: Box::new(spec),
        tokens,
    })
    .await?;

    // Rotate after the update, because the same request may have enabled autolock.
    if rotates_unlock_key {
        app.propose(Operation::RotateUnlockKey {}).await?;
    }
    Ok(StatusCode::OK)
}

/// `docker swarm unlock-key`. The key is empty if managers are not locked.
pub(crate) async fn unlock_key(
    State(app): State<AppState>,
) -> Result<Json<UnlockKeyBody>, ApiError> {
    let key = cluster(&app)?
        .unlock_key
        .as_ref()
        .and_then(|key| UnlockKey::try_from(key).ok());
    Ok(Json(UnlockKeyBody {
        unlock_key: key.map(|key| key.to_string()).unwrap_or_default(),
        ..UnlockKeyBody::default()
    }))
}

/// `docker swarm unlock`.
pub(crate) async fn unlock(
    State(app): State<AppState>,
    Body(body): Body<UnlockKeyBody>,
) -> Result<StatusCode, ApiError> {
    app.node.raw().unlock(body.unlock_key).await?;
    Ok(StatusCode::OK)
}

fn cluster(app: &AppState) -> Result<Cluster, ApiError> {
    app.read(|state| state.cluster().cloned())?.ok_or_else(|| {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the swarm is not initialized yet; try again",
        )
    })
}

fn new_token(cluster: &Cluster) -> String {
    JoinToken::generate(&cluster.root_ca.certificate).to_string()
}

/// Fails if the specification contains settings that this daemon would ignore.
fn check_spec(spec: &SwarmSpec) -> Result<(), ApiError> {
    if !spec.ca_config.signing_ca_cert.is_empty() || !spec.ca_config.signing_ca_key.is_empty() {
        return Err(ApiError::unimplemented(OWN_CA));
    }

    let expiry = spec.ca_config.node_cert_expiry;
    if expiry != Nanos::default() && expiry < MIN_CERTIFICATE_EXPIRY {
        let text = "minimum certificate expiry time is 1h0m0s";
        return Err(RequestError::rpc(RequestErrorKind::InvalidArgument, text).into());
    }

    if spec.dispatcher.heartbeat_period < Nanos::default() {
        let text = "heartbeat time period cannot be a negative duration";
        return Err(RequestError::rpc(RequestErrorKind::InvalidArgument, text).into());
    }

    if spec.raft.keep_old_snapshots.is_some_and(|count| count > 0) {
        return Err(ApiError::unimplemented(
            "managers keep only the newest snapshot; use `swarm-bin backup` to save earlier states",
        ));
    }

    if !spec.ca_config.external_cas.is_empty() {
        return Err(ApiError::unimplemented(
            "external certificate authorities are not supported",
        ));
    }
    Ok(())
}

fn check_availability(text: &str) -> Result<(), ApiError> {
    match text.parse::<Availability>() {
        Ok(_) => Ok(()),
        Err(_) => Err(ApiError::bad_request(format!(
            "invalid Availability: \"{}\"",
            truncated(text)
        ))),
    }
}

fn init_request(body: InitBody) -> Result<InitRequest, ApiError> {
    let mut spec = body.spec;
    spec.encryption_config.auto_lock_managers |= body.auto_lock_managers;
    check_spec(&spec)?;
    check_availability(&body.availability)?;

    let default_pools = body.default_addr_pool.iter().map(|text| {
        text.parse::<IpNet>().map_err(|_| {
            let text = truncated(text);
            ApiError::bad_request(format!(
                "invalid default address pool: invalid CIDR address: {text}"
            ))
        })
    });
    let default_pools = default_pools.collect::<Result<_, _>>()?;

    // In both fields, 0 means the default.
    let Ok(data_path_port @ (0 | 1024..=49151)) = u16::try_from(body.data_path_port) else {
        return Err(ApiError::bad_request(
            "Datapath port must be between 1024 and 49151",
        ));
    };
    let Ok(subnet_size @ 0..=29) = u8::try_from(body.subnet_size) else {
        return Err(ApiError::bad_request(
            "subnet size must be between 1 and 29",
        ));
    };

    Ok(InitRequest {
        default_pools,
        data_path_port,
        subnet_size,
        listen_addr: body.listen_addr,
        advertise_addr: body.advertise_addr,
        data_path_addr: body.data_path_addr,
        availability: body.availability,
        spec,
        force_new_cluster: body.force_new_cluster,
        replace: false,
    })
}

/// One hour, as in Docker.
const MIN_CERTIFICATE_EXPIRY: Nanos = Nanos::from_secs(3600);

const OWN_CA: &str = "--ca-cert and --ca-key are not supported: the swarm creates its certificate authority itself. Use \"docker swarm ca --rotate\" without them";

#[cfg(test)]
mod tests {
    use super::*;

    fn request(json: &str) -> Result<InitRequest, ApiError> {
        init_request(serde_json::from_str(json).unwrap())
    }

    #[test]
    fn the_request_of_the_docker_command_is_accepted() {
        let json = r#"{"ListenAddr":"0.0.0.0:2377","AdvertiseAddr":"eth1","DataPathPort":0,"DefaultAddrPool":[],
            "SubnetSize":24,"Spec":{"Labels":null,"Orchestration":{},"TaskDefaults":{}}}"#;
        let request = request(json).unwrap();
        assert_eq!(
            (request.advertise_addr.as_str(), request.subnet_size),
            ("eth1", 24)
        );
    }

    #[test]
    fn invalid_and_unsupported_settings_are_refused() {
        for (json, status) in [
            (r#"{"DataPathPort":80}"#, 400),
            (r#"{"DataPathPort":65536000}"#, 400),
            (r#"{"SubnetSize":30}"#, 400),
            (r#"{"DefaultAddrPool":["10.0.0.0"]}"#, 400),
            (r#"{"Availability":"maybe"}"#, 400),
            (
                r#"{"Spec":{"CAConfig":{"SigningCACert":"-----BEGIN CERTIFICATE-----"}}}"#,
                501,
            ),
            (
                r#"{"Spec":{"CAConfig":{"NodeCertExpiry":60000000000}}}"#,
                400,
            ),
        ] {
            assert_eq!(request(json).unwrap_err().status, status, "{json}");
        }
    }
}
