//! Types for JSON objects that other programs own, and that must pass through us unchanged.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde::ser::SerializeMap;
use serde_json::Value;

use super::Extra;
use super::lenient::is_default;

/// Declares objects of the Engine API by the fields that we use.
///
/// They are read as Go reads them: names in any case, and `null` or an absent field as the default value.
/// Docker sometimes tells these apart, as with `"Entrypoint": []`, so an empty field is written back in
/// the form in which it came. One that we leave empty or clear is omitted, unless `or` gives another form.
///
/// ```
/// swarm_state::api_objects! {
///     /// A volume.
///     pub struct Volume {
///         name: String = "Name" or Zero,
///         options: Vec<String> = "Options",
///     }
/// }
///
/// let volume: Volume = serde_json::from_str(r#"{"name":"data","Options":null,"New":1}"#)?;
/// assert_eq!(serde_json::to_string(&volume)?, r#"{"Name":"data","Options":null,"New":1}"#);
/// assert_eq!(serde_json::to_string(&Volume::default())?, r#"{"Name":""}"#);
/// # Ok::<(), serde_json::Error>(())
/// ```
#[macro_export]
macro_rules! api_objects {
    (@empty) => { $crate::spec::object::Empty::Omitted };
    (@empty $form:ident) => { $crate::spec::object::Empty::$form };
    ($(
        $(#[$doc:meta])*
        $vis:vis struct $name:ident {
            $($(#[$field_doc:meta])* $field:ident: $type:ty = $key:literal $(or $empty:ident)?,)*
        }
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, Eq, PartialEq)]
        $vis struct $name {
            $(
                #[doc = concat!("`", $key, "` in the API.")]
                $(#[$field_doc])*
                $vis $field: $type,
            )*
            /// Unknown fields.
            $vis rest: $crate::spec::Rest,
        }

        impl $name {
            // This is not generic, so it is compiled once, however many crates read the type.
            fn from_fields(fields: $crate::spec::Extra) -> Result<Self, String> {
                let mut reader = $crate::spec::object::Reader::new(fields, &[$($key),*]);
                Ok(Self {
                    $($field: reader.field($key)?,)*
                    rest: reader.finish(),
                })
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let fields = serde::Deserialize::deserialize(deserializer)?;
                Self::from_fields(fields).map_err(serde::de::Error::custom)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut writer = $crate::spec::object::Writer::new(serializer.serialize_map(None)?, &self.rest);
                $(writer.field($key, &self.$field, $crate::api_objects!(@empty $($empty)?))?;)*
                writer.finish()
            }
        }
    )*};
}

/// What it takes to write an object back as it was read.
#[derive(Clone, Debug, Default, Eq)]
pub struct Rest {
    /// The fields that the type does not declare.
    pub unknown: Extra,
    /// The form of each declared field, if it was empty. This has no part in comparisons.
    forms: Vec<Option<Empty>>,
}

/// How a field with its default value is written.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Empty {
    /// Not at all, as with Go's `omitempty`.
    Omitted,
    /// As `null`, like a nil slice or map.
    Null,
    /// As `""`, `0`, `false`, `[]` or `{}`.
    Zero,
}

/// Takes an object apart for [`api_objects!`].
#[derive(Debug)]
pub struct Reader(Rest);

/// Puts an object together for [`api_objects!`].
#[derive(Debug)]
pub struct Writer<'a, M> {
    map: M,
    forms: std::slice::Iter<'a, Option<Empty>>,
    unknown: &'a Extra,
}

impl Rest {
    /// Makes empty fields take their usual form, whichever they came in.
    pub fn reset_forms(&mut self) {
        self.forms.clear();
    }
}

impl PartialEq for Rest {
    fn eq(&self, other: &Self) -> bool {
        self.unknown == other.unknown
    }
}

impl From<Extra> for Rest {
    fn from(unknown: Extra) -> Self {
        Self {
            unknown,
            forms: Vec::new(),
        }
    }
}

impl Reader {
    /// Keeps one spelling of each of the `keys`, so that an engine cannot act on a value that we have not seen.
    pub fn new(mut fields: Extra, keys: &[&str]) -> Self {
        let mut respelt = Vec::new();
        fields.retain(
            |name, value| match keys.iter().find(|key| key.eq_ignore_ascii_case(name)) {
                Some(key) if key != name => {
                    respelt.push((*key, value.take()));
                    false
                }
                Some(_) | None => true,
            },
        );

        for (key, value) in respelt {
            fields.entry(key).or_insert(value);
        }
        Self(fields.into())
    }

    /// Reads the next field.
    ///
    /// # Errors
    /// The value has the wrong type. The message names the field.
    pub fn field<T: DeserializeOwned + Default + PartialEq>(
        &mut self,
        key: &str,
    ) -> Result<T, String> {
        let (value, form) = match self.0.unknown.remove(key) {
            None => (T::default(), Empty::Omitted),
            Some(Value::Null) => (T::default(), Empty::Null),
            Some(json) => match parse(&json) {
                Ok(value) => (value, Empty::Zero),
                Err(error) => return Err(format!("{key}: {error}")),
            },
        };
        self.0.forms.push(is_default(&value).then_some(form));
        Ok(value)
    }

    /// Returns what is left.
    pub fn finish(self) -> Rest {
        self.0
    }
}

impl<'a, M: SerializeMap> Writer<'a, M> {
    /// Begins an object.
    pub fn new(map: M, rest: &'a Rest) -> Self {
        Self {
            map,
            forms: rest.forms.iter(),
            unknown: &rest.unknown,
        }
    }

    /// Writes the next field.
    ///
    /// # Errors
    /// The serializer has failed.
    pub fn field<T: Serialize + Default + PartialEq>(
        &mut self,
        key: &str,
        value: &T,
        declared: Empty,
    ) -> Result<(), M::Error> {
        match self.forms.next().copied().flatten().unwrap_or(declared) {
            Empty::Omitted if is_default(value) => Ok(()),
            Empty::Null if is_default(value) => self.map.serialize_entry(key, &()),
            Empty::Omitted | Empty::Null | Empty::Zero => self.map.serialize_entry(key, value),
        }
    }

    /// Writes the unknown fields, and ends the object.
    ///
    /// # Errors
    /// The serializer has failed.
    pub fn finish(mut self) -> Result<M::Ok, M::Error> {
        for (key, value) in self.unknown {
            self.map.serialize_entry(key, value)?;
        }
        self.map.end()
    }
}

fn parse<T: DeserializeOwned>(json: &Value) -> Result<T, serde_json::Error> {
    let result = T::deserialize(json);
    if result.is_err() {
        for equivalent in equivalents(json) {
            if let Ok(value) = T::deserialize(&equivalent) {
                return Ok(value);
            }
        }
    }
    result
}

/// What Docker may mean by a value that does not fit our type as it stands.
fn equivalents(json: &Value) -> Vec<Value> {
    // Go reads `null` in a list or a map as an empty string or object.
    let zeros = [Value::from(""), Extra::new().into()];
    let or_zero = |item: &Value, zero: &Value| if item.is_null() { zero } else { item }.clone();

    match json {
        // Go's zero time lies outside the range of a `Timestamp`, so it becomes ours.
        Value::String(text) if text == "0001-01-01T00:00:00Z" => {
            vec!["1970-01-01T00:00:00Z".into()]
        }
        // Fields such as `Cmd` take a single word in place of a list.
        Value::String(_) => vec![vec![json.clone()].into()],
        Value::Array(items) if items.iter().any(Value::is_null) => zeros
            .map(|zero| items.iter().map(|item| or_zero(item, &zero)).collect())
            .into(),
        Value::Object(fields) if fields.values().any(Value::is_null) => zeros
            .map(|zero| {
                fields
                    .iter()
                    .map(|(key, item)| (key, or_zero(item, &zero)))
                    .collect()
            })
            .into(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            Vec::new()
        }
    }
}
