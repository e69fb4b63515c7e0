//! Types for JSON objects that other programs own, and that must pass through us unchanged.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{DeserializeSeed, Error, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserializer, Serialize};

use super::Extra;
use super::lenient::{Field, Lenient, is_default};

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

        impl $crate::spec::object::Object for $name {
            const KEYS: &'static [&'static str] = &[$($key),*];

            fn rest_mut(&mut self) -> &mut $crate::spec::Rest {
                &mut self.rest
            }

            fn read_field<'de, A: serde::de::MapAccess<'de>>(
                &mut self,
                key: &str,
                map: &mut A,
            ) -> Result<Option<$crate::spec::object::Empty>, A::Error> {
                match key {
                    $($key => $crate::spec::object::read_value(map, &mut self.$field),)*
                    _ => Err(serde::de::Error::unknown_field(key, Self::KEYS)),
                }
            }
        }

        impl $crate::spec::Field for $name {}

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $crate::spec::object::read(deserializer)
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

/// What [`api_objects!`] tells [`read`] about a type.
pub trait Object: Default {
    /// The names of the declared fields.
    const KEYS: &'static [&'static str];

    /// The object's `rest`.
    fn rest_mut(&mut self) -> &mut Rest;

    /// Calls [`read_value`] for the field with this name.
    ///
    /// # Errors
    /// The value has the wrong type.
    fn read_field<'de, A: MapAccess<'de>>(
        &mut self,
        key: &str,
        map: &mut A,
    ) -> Result<Option<Empty>, A::Error>;
}

struct ObjectVisitor<T>(PhantomData<T>);

/// Looks a name up among the declared ones, without copying it.
struct KeyVisitor(&'static [&'static str]);

enum Key {
    Declared { position: usize, name: &'static str },
    Unknown(String),
}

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

/// Reads an object in one pass. Of several spellings of a name, the last one counts and no other is kept, so that an
/// engine cannot act on a value that we have not seen.
///
/// # Errors
/// A value has the wrong type. The message names the field.
pub fn read<'de, T: Object, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    deserializer.deserialize_map(ObjectVisitor(PhantomData))
}

/// Reads the next value into `field`, and returns its form if it is empty.
///
/// # Errors
/// The value has the wrong type.
pub fn read_value<'de, T: Field + Default + PartialEq, A: MapAccess<'de>>(
    map: &mut A,
    field: &mut T,
) -> Result<Option<Empty>, A::Error> {
    let Some(Lenient(value)) = map.next_value()? else {
        *field = T::default();
        return Ok(Some(Empty::Null));
    };
    *field = value;
    Ok(is_default(field).then_some(Empty::Zero))
}

impl<'de, T: Object> Visitor<'de> for ObjectVisitor<T> {
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<T, A::Error> {
        let mut object = T::default();
        let mut forms = vec![Some(Empty::Omitted); T::KEYS.len()];

        while let Some(key) = map.next_key_seed(KeyVisitor(T::KEYS))? {
            match key {
                Key::Declared { position, name } => {
                    let read = object.read_field(name, &mut map);
                    let form = read.map_err(|error| Error::custom(format!("{name}: {error}")))?;
                    if let Some(slot) = forms.get_mut(position) {
                        *slot = form;
                    }
                }
                Key::Unknown(name) => {
                    object.rest_mut().unknown.insert(name, map.next_value()?);
                }
            }
        }

        object.rest_mut().forms = forms;
        Ok(object)
    }
}

impl<'de> DeserializeSeed<'de> for KeyVisitor {
    type Value = Key;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Key, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for KeyVisitor {
    type Value = Key;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the name of a field")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Key, E> {
        let mut declared = self.0.iter().copied().enumerate();
        let found = declared.find(|(_, name)| name.eq_ignore_ascii_case(text));
        Ok(match found {
            Some((position, name)) => Key::Declared { position, name },
            None => Key::Unknown(text.to_owned()),
        })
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
