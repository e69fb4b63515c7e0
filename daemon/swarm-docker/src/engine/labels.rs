//! The labels of objects that the container engine creates.

use axum::body::Body;
use axum::extract::Request;
use swarm_api::ContainerConfig;
use swarm_state::api_objects;
use swarm_state::spec::{Extra, LabelPlace, Labels};

use crate::api::error::ApiError;
use crate::api::extract::{BODY_LIMIT, read_body};
use crate::api::handlers::unsupported;

/// Rejects a request with a label that looks like one of ours, but would be ignored.
pub(super) fn check(request: &ContainerConfig, place: LabelPlace) -> Result<(), ApiError> {
    for mount in &request.host_config.mounts {
        if let Some(volume) = &mount.volume_options {
            check_all(&volume.labels, LabelPlace::Other)?;
        }
    }
    check_all(&request.labels, place)
}

/// Returns the request unchanged, unless it would create a volume or an image with such a label.
pub(super) async fn checked(request: Request) -> Result<Request, ApiError> {
    let (parts, mut body) = request.into_parts();
    let path = parts.uri.path();

    if matches!(path, "/build" | "/commit" | "/images/create")
        && let Err(error) = check_query(parts.uri.query().unwrap_or_default())
    {
        unsupported::drain(body).await;
        return Err(error);
    }

    if matches!(path, "/commit" | "/volumes/create") {
        let bytes = read_body(&parts, body, BODY_LIMIT).await?;

        // It is up to the engine whether it accepts an empty or malformed body.
        if let Ok(NewObject { labels, .. }) = serde_json::from_slice(&bytes) {
            check_all(&labels, LabelPlace::Other)?;
        }
        body = Body::from(bytes);
    }
    Ok(Request::from_parts(parts, body))
}

/// Checks `build --label`, and `--change` of `commit` and `import`.
fn check_query(query: &str) -> Result<(), ApiError> {
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        if name == "labels"
            && let Ok(labels) = serde_json::from_str::<Extra>(&value)
        {
            for (key, value) in &labels {
                check_one(key, value.as_str().unwrap_or_default(), LabelPlace::Other)?;
            }
        } else if name == "changes" {
            value.lines().try_for_each(check_instruction)?;
        }
    }
    Ok(())
}

/// Checks a Dockerfile instruction of the form `LABEL KEY=VALUE…` or `LABEL KEY VALUE`.
fn check_instruction(line: &str) -> Result<(), ApiError> {
    let mut is_quoted = false;
    let mut words = line
        .split(|c: char| {
            is_quoted ^= c == '"';
            c.is_whitespace() && !is_quoted
        })
        .filter(|word| !word.is_empty());
    if !words
        .next()
        .is_some_and(|word| word.eq_ignore_ascii_case("label"))
    {
        return Ok(());
    }

    while let Some(word) = words.next() {
        let Some((key, value)) = word.split_once('=') else {
            return check_one(word, words.next().unwrap_or_default(), LabelPlace::Other);
        };
        check_one(key, value.trim_matches('"'), LabelPlace::Other)?;
    }
    Ok(())
}

pub(super) fn check_all(labels: &Labels, place: LabelPlace) -> Result<(), ApiError> {
    labels
        .iter()
        .try_for_each(|(key, value)| check_one(key, value, place))
}

fn check_one(key: &str, value: &str, place: LabelPlace) -> Result<(), ApiError> {
    place
        .check(key, value)
        .map_err(|error| ApiError::bad_request(error.to_string()))
}

api_objects! {
    /// What the requests for a volume and for an image have in common.
    struct NewObject {
        labels: Labels = "Labels",
    }
}
