//! The options that the Engine API has gained since 1.41, and that an older engine would silently ignore.
//!
//! They are taken from Docker's history of the API. An option is not listed if an older engine already rejects it, or
//! if it only asks for more detail in the response.

use serde_json::Value;

use crate::api::version::ApiVersion;

pub(super) struct NewerOption {
    pub(super) since: ApiVersion,
    /// The major version from which Podman is known to apply it.
    since_podman: Option<u32>,
    /// The method and the path, in which `*` stands for a name.
    request: &'static str,
    place: Place,
}

/// A path has the names of nested fields, or `*` for all items of a list or map.
enum Place {
    Parameter(&'static str),
    RepeatedParameter(&'static str),
    Field(&'static [&'static str]),
    /// A field whose default is `true`.
    DisabledField(&'static [&'static str]),
    /// A field in which zero is a setting too.
    OptionalField(&'static [&'static str]),
}

impl NewerOption {
    /// The options of a request such as `POST /containers/web/stop`.
    pub(super) fn of(request: &str) -> impl Iterator<Item = &'static Self> {
        OPTIONS
            .iter()
            .filter(move |option| match option.request.split_once('*') {
                Some((before, after)) => request.starts_with(before) && request.ends_with(after),
                None => request == option.request,
            })
    }

    pub(super) fn is_in_podman(&self, version: u32) -> bool {
        self.since_podman.is_some_and(|since| since <= version)
    }

    pub(super) const fn is_in_body(&self) -> bool {
        !matches!(
            self.place,
            Place::Parameter(_) | Place::RepeatedParameter(_)
        )
    }

    pub(super) fn is_used(&self, query: &str, body: &Value) -> bool {
        match self.place {
            Place::Parameter(name) => count_parameter(query, name) > 0,
            Place::RepeatedParameter(name) => count_parameter(query, name) > 1,
            Place::Field(path) => any_at(body, path, is_set),
            Place::DisabledField(path) => any_at(body, path, |value| *value == false),
            Place::OptionalField(path) => any_at(body, path, |value| !value.is_null()),
        }
    }

    pub(super) fn name(&self) -> String {
        match self.place {
            Place::Parameter(name) => format!("the option {name}"),
            Place::RepeatedParameter(name) => format!("more than one {name}"),
            Place::Field(path) | Place::DisabledField(path) | Place::OptionalField(path) => {
                path.join(".").replace(".*", "")
            }
        }
    }
}

fn count_parameter(query: &str, name: &str) -> usize {
    form_urlencoded::parse(query.as_bytes())
        .filter(|(key, value)| key == name && !matches!(&**value, "" | "0"))
        .count()
}

/// Like the engines, this ignores the case of names.
fn any_at(value: &Value, path: &[&str], condition: fn(&Value) -> bool) -> bool {
    let Some((name, rest)) = path.split_first() else {
        return condition(value);
    };

    match value {
        Value::Array(items) => items.iter().any(|item| any_at(item, rest, condition)),
        Value::Object(fields) => fields
            .iter()
            .filter(|(key, _)| *name == "*" || key.eq_ignore_ascii_case(name))
            .any(|(_, field)| any_at(field, rest, condition)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}

/// Clients that are written in Go send zero values for the fields that they do not use.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(is_on) => *is_on,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

const fn since(minor: u32, request: &'static str, place: Place) -> NewerOption {
    NewerOption {
        since: ApiVersion(1, minor),
        since_podman: None,
        request,
        place,
    }
}

const CREATE: &str = "POST /containers/create";
const UPDATE: &str = "POST /containers/*/update";
const CONNECT: &str = "POST /networks/*/connect";
const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";
const INTERFACE: &str = "com.docker.network.endpoint.ifname";

#[rustfmt::skip]
const OPTIONS: &[NewerOption] = {
    use Place::{DisabledField, Field, OptionalField, Parameter, RepeatedParameter};
    &[
        since(42, "POST /containers/*/stop", Parameter("signal")),
        since(42, "POST /containers/*/restart", Parameter("signal")),
        since(42, "POST /volumes/create", Field(&["ClusterVolumeSpec"])),
        // Podman gives every container annotations, which tools such as Watchtower send back.
        NewerOption { since_podman: Some(5), ..since(43, CREATE, Field(&["HostConfig", "Annotations"])) },
        since(44, CREATE, Field(&["Healthcheck", "StartInterval"])),
        since(44, CREATE, Field(&["HostConfig", "Mounts", "*", "BindOptions", "ReadOnlyForceRecursive"])),
        since(45, CREATE, Field(&["HostConfig", "Mounts", "*", "VolumeOptions", "Subpath"])),
        since(46, CREATE, Field(&["HostConfig", "Mounts", "*", "TmpfsOptions", "Options"])),
        since(46, CREATE, Field(&["NetworkingConfig", "EndpointsConfig", "*", "DriverOpts", SYSCTLS])),
        since(46, CONNECT, Field(&["EndpointConfig", "DriverOpts", SYSCTLS])),
        since(46, "POST /images/*/push", Parameter("platform")),
        since(48, CREATE, Field(&["NetworkingConfig", "EndpointsConfig", "*", "DriverOpts", INTERFACE])),
        since(48, CONNECT, Field(&["EndpointConfig", "DriverOpts", INTERFACE])),
        since(48, CREATE, Field(&["NetworkingConfig", "EndpointsConfig", "*", "GwPriority"])),
        since(48, CONNECT, Field(&["EndpointConfig", "GwPriority"])),
        since(48, "POST /networks/create", DisabledField(&["EnableIPv4"])),
        since(48, "POST /build/prune", Parameter("max-used-space")),
        since(48, "POST /build/prune", Parameter("min-free-space")),
        since(48, "GET /images/*/history", Parameter("platform")),
        since(48, "GET /images*/get", Parameter("platform")),
        since(48, "POST /images/load", Parameter("platform")),
        since(49, "GET /images/*/json", Parameter("platform")),
        since(50, "DELETE /images/*", Parameter("platforms")),
        since(52, "GET /images*/get", RepeatedParameter("platform")),
        since(52, "POST /images/load", RepeatedParameter("platform")),
        since(55, UPDATE, Field(&["BlkioWeightDevice"])),
        since(55, UPDATE, Field(&["BlkioDeviceReadBps"])),
        since(55, UPDATE, Field(&["BlkioDeviceWriteBps"])),
        since(55, UPDATE, Field(&["BlkioDeviceReadIOps"])),
        since(55, UPDATE, Field(&["BlkioDeviceWriteIOps"])),
        since(56, CREATE, OptionalField(&["HostConfig", "Umask"])),
    ]
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::version::MAX_API_VERSION;

    #[test]
    fn the_list_covers_the_version_that_we_announce() {
        assert_eq!(
            MAX_API_VERSION, "1.57",
            "add the options of the new version first"
        );
    }

    #[test]
    fn an_option_counts_in_any_spelling_but_not_with_its_zero_value() {
        let mount = |subpath| json!({"hostconfig": {"Mounts": [{}, {"VolumeOptions": {"subPath": subpath}}]}});
        for (request, query, body, expected) in [
            (CREATE, "", mount("logs"), &[45][..]),
            (CREATE, "", mount(""), &[]),
            (CREATE, "", json!({"HostConfig": {"Umask": 0}}), &[56]),
            (CREATE, "", json!({"HostConfig": {"Umask": null}}), &[]),
            (
                "POST /networks/create",
                "",
                json!({"EnableIPv4": false}),
                &[48],
            ),
            (
                "POST /networks/create",
                "",
                json!({"EnableIPv4": true}),
                &[],
            ),
            (
                "POST /containers/web/stop",
                "t=1&signal=INT",
                Value::Null,
                &[42],
            ),
            ("POST /containers/web/kill", "signal=INT", Value::Null, &[]),
            ("POST /build/prune", "max-used-space=0", Value::Null, &[]),
            ("GET /images/get", "platform=a", Value::Null, &[48]),
            (
                "GET /images/a/b/get",
                "platform=a&platform=b",
                Value::Null,
                &[48, 52],
            ),
        ] {
            let used = NewerOption::of(request).filter(|option| option.is_used(query, &body));
            assert_eq!(
                Vec::from_iter(used.map(|option| option.since.1)),
                expected,
                "{request}"
            );
        }
    }
}
