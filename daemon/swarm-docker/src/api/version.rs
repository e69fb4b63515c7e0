//! API versioning: the `/v1.NN` path prefix and the standard response headers.

use std::fmt;
use std::str::FromStr;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Uri};
use axum::response::IntoResponse;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;

use crate::api::error::ApiError;

/// The newest supported Engine API version, which is advertised in the `Api-Version` response header.
pub const MAX_API_VERSION: &str = "1.57";

/// The oldest supported version of the Engine API.
pub const MIN_API_VERSION: &str = "1.24";

/// Removes the version from paths before they are routed. A path without a version means the newest
/// one.
pub(crate) fn route_versions(routes: Router) -> Router {
    // Wrap the router instead of adding a layer, because layers run after routing, too late to change the path.
    let routes = TowerToHyperService::new(routes);
    Router::new().fallback(move |request: Request| {
        let routes = routes.clone();
        async move {
            let mut response = match strip_version(request) {
                Ok(request) => match routes.call(request).await {
                    Ok(response) => response,
                    Err(never) => match never {},
                },
                Err(error) => error.into_response(),
            };
            add_headers(response.headers_mut());
            response
        }
    })
}

/// Adds the headers that every response carries.
fn add_headers(headers: &mut HeaderMap) {
    headers.insert("Api-Version", HeaderValue::from_static(MAX_API_VERSION));
    headers.insert("Docker-Experimental", HeaderValue::from_static("false"));
    headers.insert("Ostype", HeaderValue::from_static("linux"));
    headers.insert("Server", HeaderValue::from_static(SERVER));
}

/// Moves the version from the request's path into its extensions. Fails if the version is not supported.
fn strip_version(mut request: Request) -> Result<Request, ApiError> {
    let path = request
        .uri()
        .path_and_query()
        .map_or("/", |path| path.as_str());
    let Some((version, rest)) = split_version(path) else {
        return Ok(request);
    };

    check_version(version)?;
    let uri = Uri::try_from(rest).map_err(|_| ApiError::not_found("page not found"))?;
    *request.uri_mut() = uri;
    request.extensions_mut().insert(version);
    Ok(request)
}

/// Splits `/v1.41/info?x` into 1.41 and `/info?x`. `None` if the path has no version.
fn split_version(path: &str) -> Option<(ApiVersion, &str)> {
    let rest = path.strip_prefix("/v")?;
    let (version, rest) = rest.split_at_checked(rest.find('/')?)?;
    Some((version.parse().ok()?, rest))
}

fn check_version(version: ApiVersion) -> Result<(), ApiError> {
    if let Ok(min) = MIN_API_VERSION.parse::<ApiVersion>()
        && version < min
    {
        return Err(ApiError::bad_request(format!(
            "client version {version} is too old. Minimum supported API version is {MIN_API_VERSION}, please upgrade your client to a newer version"
        )));
    }
    if let Ok(max) = MAX_API_VERSION.parse::<ApiVersion>()
        && version > max
    {
        return Err(ApiError::bad_request(format!(
            "client version {version} is too new. Maximum supported API version is {MAX_API_VERSION}"
        )));
    }
    Ok(())
}

/// Major and minor number.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct ApiVersion(pub(crate) u32, pub(crate) u32);

impl FromStr for ApiVersion {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (major, minor) = text.split_once('.').unwrap_or((text, ""));
        Ok(Self(major.parse()?, minor.parse()?))
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

const SERVER: &str = concat!("swarm-docker/", env!("CARGO_PKG_VERSION"), " (linux)");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        let versions =
            ["1.9", "1.24", "1.45", "1.100"].map(|text| text.parse::<ApiVersion>().unwrap());
        assert!(versions.is_sorted());
        assert!("1".parse::<ApiVersion>().is_err() && "1.x".parse::<ApiVersion>().is_err());
    }

    #[test]
    fn the_version_is_removed_from_the_path() {
        assert_eq!(
            split_version("/v1.41/info?a=b"),
            Some((ApiVersion(1, 41), "/info?a=b"))
        );
        for path in ["/info", "/volumes/v1.41", "/v1.41", "/vx/info"] {
            assert_eq!(split_version(path), None, "{path}");
        }
    }

    #[test]
    fn unsupported_versions_are_refused_as_in_docker() {
        assert_eq!(check_version(ApiVersion(1, 24)), Ok(()));
        assert_eq!(check_version(ApiVersion(1, 57)), Ok(()));
        let old = check_version(ApiVersion(1, 23)).unwrap_err().message;
        assert!(
            old.starts_with(
                "client version 1.23 is too old. Minimum supported API version is 1.24"
            ),
            "{old}"
        );
        let new = check_version(ApiVersion(1, 58)).unwrap_err().message;
        assert_eq!(
            new,
            "client version 1.58 is too new. Maximum supported API version is 1.57"
        );
    }
}
