//! The labels of objects that the container engine creates.

use serde_json::Value;
use swarm_state::spec::LabelPlace;

use crate::api::error::ApiError;
use crate::api::json::Fields as _;

/// Rejects a request with a label that looks like one of ours, but would be ignored.
pub(super) fn check(request: &Value, place: LabelPlace) -> Result<(), ApiError> {
    for (key, value) in request.entries("/Labels") {
        place
            .check(key, value.text(""))
            .map_err(|error| ApiError::bad_request(error.to_string()))?;
    }
    Ok(())
}
