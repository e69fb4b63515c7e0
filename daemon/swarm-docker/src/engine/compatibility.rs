//! Keeps a request from changing its meaning on the way to an older engine.
//!
//! We announce the newest API version whatever the engine's is, which switches off the clients' own checks. So before
//! a request is handled, it is either put into the engine's terms or refused.

use axum::body::Body;
use axum::extract::{FromRequestParts as _, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use serde_json::Value;
use swarm_api::Image;

use super::newer_options::NewerOption;
use super::{Engine, with_params};
use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::{BODY_LIMIT, Params, read_body};
use crate::api::filters::Filters;
use crate::api::handlers::unsupported;
use crate::api::version::ApiVersion;

/// The layer around all routes that can reach the engine.
pub(crate) async fn keep_meaning(
    State(app): State<AppState>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    if let Some(engine) = app.engine()
        && let Some(gap) = VersionGap::new(engine, &request)
    {
        request = gap.check_options(request).await?;
        request = gap.translate(request).await?;
    }
    Ok(next.run(request).await)
}

/// The API versions that a client uses and the engine lacks.
struct VersionGap {
    engine: Engine,
    of_engine: ApiVersion,
    /// `None` means the newest version.
    of_client: Option<ApiVersion>,
    /// The request's method and path.
    route: String,
}

impl VersionGap {
    /// `None` if the engine has never answered, in which case nothing is forwarded to it.
    fn new(engine: Engine, request: &Request) -> Option<Self> {
        let mut of_engine = engine.api_version()?;

        // Podman announces later versions so that new clients accept it, without behaving as they specify.
        if engine.is_podman() {
            of_engine = of_engine.min(ApiVersion(1, 41));
        }
        Some(Self {
            engine,
            of_engine,
            of_client: request.extensions().get().copied(),
            route: format!("{} {}", request.method(), request.uri().path()),
        })
    }

    fn contains(&self, version: ApiVersion) -> bool {
        self.of_engine < version && self.of_client.is_none_or(|client| version <= client)
    }

    fn lacks(&self, option: &NewerOption) -> bool {
        let podman = self.engine.podman_version();
        self.contains(option.since) && !podman.is_some_and(|version| option.is_in_podman(version))
    }

    async fn check_options(&self, request: Request) -> Result<Request, ApiError> {
        let missing =
            Vec::from_iter(NewerOption::of(&self.route).filter(|option| self.lacks(option)));
        let (parts, mut body) = request.into_parts();

        // It is up to the handler whether it accepts an empty or malformed body.
        let mut json = Value::Null;
        if missing.iter().any(|option| option.is_in_body()) {
            let bytes = read_body(&parts, body, BODY_LIMIT).await?;
            json = serde_json::from_slice(&bytes).unwrap_or_default();
            body = Body::from(bytes);
        }

        // The engine never sees the settings of an overlay network.
        let is_ours = self.route == "POST /networks/create"
            && json.get("Driver").is_some_and(|driver| driver == "overlay");
        let query = parts.uri.query().unwrap_or_default();
        if !is_ours && let Some(option) = missing.iter().find(|option| option.is_used(query, &json))
        {
            unsupported::drain(body).await;
            return Err(ApiError::bad_request(format!(
                "{} is not supported by {}, which would ignore it; leave it out, or use a Docker with API {} or later",
                option.name(),
                self.engine.name_and_version(),
                option.since
            )));
        }
        Ok(Request::from_parts(parts, body))
    }

    async fn translate(&self, request: Request) -> Result<Request, ApiError> {
        let (mut parts, body) = request.into_parts();
        let params = Params::from_request_parts(&mut parts, &()).await?;
        let request = Request::from_parts(parts, body);

        let reserved_space = params.text("reserved-space");
        Ok(match self.route.as_str() {
            "POST /volumes/prune" if self.engine.podman_version() >= Some(6) => {
                let filters = filters_for_podman_6(params.filters(PRUNE_FILTERS)?, self.of_client)?;
                with_params(request, &[("filters", &filters)])
            }
            "POST /volumes/prune" if self.contains(ApiVersion(1, 42)) => {
                self.prune_all_volumes(request, &params)?
            }
            "POST /build/prune"
                if self.contains(ApiVersion(1, 48)) && !reserved_space.is_empty() =>
            {
                with_params(request, &[("keep-storage", reserved_space)])
            }
            _ if params.flag("force") && self.would_remove_containers().await? => {
                with_params(request, &[("force", "")])
            }
            _ => request,
        })
    }

    /// To Podman, forcing the removal of an image also means removing the containers that use it.
    async fn would_remove_containers(&self) -> Result<bool, ApiError> {
        let name = self.route.strip_prefix("DELETE /images/");
        let Some(name) = name.filter(|_| self.engine.is_podman()) else {
            return Ok(false);
        };

        let image: Image = self.engine.get(&format!("/images/{name}/json")).await?;
        let digest = image.id.trim_start_matches("sha256:");
        let containers = self.engine.containers().await?;
        Ok(containers
            .iter()
            .any(|container| container.image_id.ends_with(digest)))
    }

    /// Since API 1.42, a prune spares the named volumes unless it has the filter `all`. Before, it never did.
    fn prune_all_volumes(
        &self,
        mut request: Request,
        params: &Params,
    ) -> Result<Request, ApiError> {
        let filters = params.filters(PRUNE_FILTERS)?;

        // With the status 501, `docker system prune` would hide this.
        if filters.boolean("all")? != Some(true) {
            return Err(ApiError::bad_request(format!(
                "{} would delete named volumes too, so none were pruned; list the unused ones with \
                 `docker volume ls -f dangling=true`, and remove those that you do not need. \
                 If your command had --volumes, repeat it without that option",
                self.engine.name_and_version()
            )));
        }

        request.extensions_mut().insert(self.of_engine);
        Ok(with_params(
            request,
            &[("filters", &filters.to_json_without(&["all"]))],
        ))
    }
}

/// Says which volumes a prune covers with the filter `anonymous`, the only way that Podman 6 always gets right. It
/// takes any label filter for permission to delete named volumes, and 6.0 ignores the labels if it gets `all`.
fn filters_for_podman_6(
    mut filters: Filters,
    client: Option<ApiVersion>,
) -> Result<String, ApiError> {
    let is_old_client = client.is_some_and(|client| client < ApiVersion(1, 42));
    if is_old_client || filters.boolean("all")? == Some(true) {
        filters.set("anonymous", &["true", "false"]);
    } else {
        filters.set("anonymous", &["true"]);
    }
    Ok(filters.to_json_without(&["all"]))
}

const PRUNE_FILTERS: &[&str] = &["all", "label", "label!"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn podman_6_prunes_named_volumes_only_if_docker_would_and_keeps_the_labels() {
        let anonymous = r#"{"anonymous":{"true":true},"label":{"old":true}}"#;
        let all = r#"{"anonymous":{"false":true,"true":true},"label":{"old":true}}"#;
        for (filters, minor, expected) in [
            ("", 57, r#"{"anonymous":{"true":true}}"#),
            (r#"{"label":["old"]}"#, 42, anonymous),
            (r#"{"label":["old"],"all":["false"]}"#, 42, anonymous),
            (r#"{"label":["old"],"all":["true"]}"#, 42, all),
            (r#"{"label":["old"]}"#, 41, all),
        ] {
            let parsed = Filters::parse(filters, PRUNE_FILTERS).unwrap();
            let translated = filters_for_podman_6(parsed, Some(ApiVersion(1, minor)));
            assert_eq!(translated.as_deref(), Ok(expected), "{filters}");
        }
    }
}
