//! The `filters` query parameter of list and prune requests.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use swarm_state::Timestamp;

use crate::api::error::{ApiError, truncated};
use crate::clock;

/// Filter values by key. Different keys are ANDed and the values of one key are ORed, except that all label
/// values must match.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Filters(BTreeMap<String, BTreeSet<String>>);

impl Filters {
    /// Parses `{"name":{"web":true}}` or the older `{"name":["web"]}`, rejecting keys that are not in `known`.
    pub(crate) fn parse(text: &str, known: &[&str]) -> Result<Self, ApiError> {
        if text.is_empty() {
            return Ok(Self::default());
        }

        let parsed: BTreeMap<String, Option<Values>> = serde_json::from_str(text)
            .map_err(|_| ApiError::bad_request(format!("invalid filter: {}", truncated(text))))?;

        let mut filters = BTreeMap::new();
        for (key, values) in parsed {
            if !known.contains(&key.as_str()) {
                return Err(ApiError::bad_request(format!(
                    "invalid filter '{}'",
                    truncated(&key)
                )));
            }

            let values: BTreeSet<String> = match values {
                Some(Values::Set(set)) => set
                    .into_iter()
                    .filter(|(_, selected)| *selected)
                    .map(|(value, _)| value)
                    .collect(),
                Some(Values::List(list)) => list.into_iter().collect(),
                None => BTreeSet::new(),
            };
            // A key without values is the same as an absent key: it matches everything.
            if !values.is_empty() {
                filters.insert(key, values);
            }
        }
        Ok(Self(filters))
    }

    /// Serializes the filters back into a query parameter, leaving out `keys`.
    pub(crate) fn to_json_without(&self, keys: &[&str]) -> String {
        let mut kept: BTreeMap<&str, BTreeMap<&str, bool>> = BTreeMap::new();
        for (key, values) in self
            .0
            .iter()
            .filter(|filter| !keys.contains(&filter.0.as_str()))
        {
            for value in values {
                kept.entry(key).or_default().insert(value, true);
            }
        }
        serde_json::json!(kept).to_string()
    }

    /// Replaces the values of a key.
    pub(crate) fn set(&mut self, key: &str, values: &[&str]) {
        let values = values.iter().map(|value| (*value).to_owned()).collect();
        self.0.insert(key.to_owned(), values);
    }

    /// Whether the key has a value.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Returns the `until` cutoff, which limits a prune to older objects.
    pub(crate) fn until(&self) -> Result<Option<Timestamp>, ApiError> {
        let mut values = self.values("until");
        let Some(text) = values.next() else {
            return Ok(None);
        };
        if values.next().is_some() {
            return Err(ApiError::bad_request(
                "more than one until filter specified",
            ));
        }

        let time = clock::parse_time_or_age(text).ok_or_else(|| invalid_value("until", text))?;
        Ok(Some(time))
    }

    /// Whether the labels match all values of `label`, and none of `label!`.
    pub(crate) fn selects_for_prune(&self, labels: &BTreeMap<String, String>) -> bool {
        let is_excluded = self.values("label!").any(|label| has_label(labels, label));
        self.labels("label", labels) && !is_excluded
    }

    /// Returns the values of a key.
    pub(crate) fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0.get(key).into_iter().flatten().map(String::as_str)
    }

    /// Whether the key is absent, or one of its values matches.
    pub(crate) fn any_value(&self, key: &str, matches: impl Fn(&str) -> bool) -> bool {
        self.0
            .get(key)
            .is_none_or(|values| values.iter().any(|value| matches(value)))
    }

    /// Whether the key is absent, or one of its values equals the text.
    pub(crate) fn exact(&self, key: &str, text: &str) -> bool {
        self.any_value(key, |value| value == text)
    }

    /// Whether the key is absent, or the text begins with one of its values.
    pub(crate) fn prefix(&self, key: &str, text: &str) -> bool {
        self.any_value(key, |value| text.starts_with(value))
    }

    /// Whether the key is absent, or the text contains one of its values. `^` and `$` match the
    /// start and the end of the text.
    pub(crate) fn substring(&self, key: &str, text: &str) -> bool {
        self.any_value(key, |value| match value.strip_prefix('^') {
            Some(rest) => match rest.strip_suffix('$') {
                Some(whole) => text == whole,
                None => text.starts_with(rest),
            },
            None => match value.strip_suffix('$') {
                Some(end) => text.ends_with(end),
                None => text.contains(value),
            },
        })
    }

    /// Whether the labels match all values of the key, in the format `label` or `label=value`.
    pub(crate) fn labels(&self, key: &str, labels: &BTreeMap<String, String>) -> bool {
        self.values(key).all(|label| has_label(labels, label))
    }

    /// Returns the value of a boolean key; `None` if it is absent.
    pub(crate) fn boolean(&self, key: &str) -> Result<Option<bool>, ApiError> {
        let mut result = None;
        for value in self.values(key) {
            let boolean = match value.to_ascii_lowercase().as_str() {
                "1" | "t" | "true" => true,
                "0" | "f" | "false" => false,
                _ => return Err(invalid_value(key, value)),
            };

            // `true` and `false` for the same key contradict each other.
            if result.is_some_and(|previous| previous != boolean) {
                return Err(invalid_value(key, value));
            }
            result = Some(boolean);
        }
        Ok(result)
    }

    /// Fails if the key has a value that is not in `allowed`.
    pub(crate) fn check_values(&self, key: &str, allowed: &[&str]) -> Result<(), ApiError> {
        match self.values(key).find(|value| !allowed.contains(value)) {
            None => Ok(()),
            Some(value) => Err(invalid_value(key, value)),
        }
    }
}

/// Whether the labels match a filter in the format `label` or `label=value`.
fn has_label(labels: &BTreeMap<String, String>, filter: &str) -> bool {
    match filter.split_once('=') {
        None => labels.contains_key(filter),
        Some((key, value)) => labels.get(key).is_some_and(|found| found == value),
    }
}

fn invalid_value(key: &str, value: &str) -> ApiError {
    ApiError::bad_request(format!("invalid filter '{key}={}'", truncated(value)))
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    Set(BTreeMap<String, bool>),
    List(Vec<String>),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> Filters {
        Filters::parse(json, &["dangling", "label", "name"]).unwrap()
    }

    #[test]
    fn both_formats_are_parsed() {
        let filters = parse(r#"{"name":{"web":true,"off":false}}"#);
        assert_eq!(filters, parse(r#"{"name":["web"]}"#));
        assert!(filters.prefix("name", "web2") && !filters.exact("name", "web2"));
        assert!(
            filters.exact("id", "anything"),
            "an absent key matches everything"
        );
    }

    #[test]
    fn unknown_keys_and_malformed_filters_are_errors() {
        for text in [r#"{"colour":{"red":true}}"#, "{", r#"{"name":"web"}"#, "[]"] {
            let error = Filters::parse(text, &["name"]).unwrap_err();
            assert!(
                error.message.starts_with("invalid filter"),
                "{}",
                error.message
            );
            assert_eq!(error.status, 400);
        }
        assert_eq!(Filters::parse("", &[]), Ok(Filters::default()));
        assert_eq!(Filters::parse("{}", &[]), Ok(Filters::default()));
    }

    #[test]
    fn all_labels_must_match() {
        let labels = BTreeMap::from([
            ("a".to_owned(), "1".to_owned()),
            ("b".to_owned(), String::new()),
        ]);
        assert!(parse(r#"{"label":{"a=1":true,"b":true}}"#).labels("label", &labels));
        assert!(!parse(r#"{"label":{"a=1":true,"c":true}}"#).labels("label", &labels));
        assert!(!parse(r#"{"label":{"a=2":true}}"#).labels("label", &labels));
    }

    #[test]
    fn substrings_can_be_anchored() {
        for (value, matches) in [
            ("ell", true),
            ("^hello", true),
            ("^helloNet$", true),
            ("^ell", false),
            ("hello$", false),
        ] {
            let filters = parse(&serde_json::json!({"name": [value]}).to_string());
            assert_eq!(filters.substring("name", "helloNet"), matches, "{value}");
        }
    }

    #[test]
    fn booleans_have_one_value() {
        assert_eq!(parse("{}").boolean("dangling"), Ok(None));
        assert_eq!(
            parse(r#"{"dangling":["true"]}"#).boolean("dangling"),
            Ok(Some(true))
        );
        for invalid in [
            r#"{"dangling":["true","false"]}"#,
            r#"{"dangling":["maybe"]}"#,
        ] {
            assert!(parse(invalid).boolean("dangling").is_err(), "{invalid}");
        }
    }
}
