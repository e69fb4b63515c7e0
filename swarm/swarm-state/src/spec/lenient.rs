//! Serde helpers for JSON from Go programs, which treat `null`, absent and empty values alike.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, Error, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::Extra;
use crate::Timestamp;

/// The type of a field in [`api_objects!`](crate::api_objects).
pub trait Field: DeserializeOwned {
    /// Reads a value that is not `null`, as Docker would.
    ///
    /// # Errors
    /// The value has the wrong type.
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize(deserializer)
    }
}

/// Makes serde use [`Field::read`].
pub(super) struct Lenient<T>(pub(super) T);

struct ListVisitor<T>(PhantomData<T>);

struct MapVisitor<T>(PhantomData<T>);

impl<'de, T: Field> Deserialize<'de> for Lenient<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::read(deserializer).map(Self)
    }
}

impl Field for bool {}
impl Field for i32 {}
impl Field for i64 {}
impl Field for u8 {}
impl Field for u16 {}
impl Field for u32 {}
impl Field for u64 {}
impl Field for usize {}
impl Field for String {}
impl Field for Extra {}

impl Field for Timestamp {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Go's zero time lies outside our range, so it becomes our own zero.
        match String::deserialize(deserializer)?.as_str() {
            "0001-01-01T00:00:00Z" => Ok(Self::default()),
            text => text.parse().map_err(Error::custom),
        }
    }
}

impl<T: Field> Field for Option<T> {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::read(deserializer).map(Some)
    }
}

impl<T: Field + Default> Field for Vec<T> {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ListVisitor(PhantomData))
    }
}

impl<T: Field + Default> Field for BTreeMap<String, T> {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MapVisitor(PhantomData))
    }
}

impl<'de, T: Field + Default> Visitor<'de> for ListVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(or_empty(item));
        }
        Ok(list)
    }

    /// Fields such as `Cmd` take a single word in place of a list.
    fn visit_str<E: Error>(self, word: &str) -> Result<Vec<T>, E> {
        Ok(vec![T::read(word.into_deserializer())?])
    }
}

impl<'de, T: Field + Default> Visitor<'de> for MapVisitor<T> {
    type Value = BTreeMap<String, T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = BTreeMap::new();
        while let Some((key, item)) = entries.next_entry()? {
            map.insert(key, or_empty(item));
        }
        Ok(map)
    }
}

/// Go reads `null` in a list or a map as an empty string or object.
fn or_empty<T: Field + Default>(item: Option<Lenient<T>>) -> T {
    match item {
        Some(Lenient(item)) => item,
        // Unlike the default of an object, one that was read from `{}` is written back without fields.
        None => T::read(Extra::new()).unwrap_or_default(),
    }
}

/// Reads `null` as the default.
pub(crate) fn nullable<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    d: D,
) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(d)?.unwrap_or_default())
}

/// Whether a value is the default, so that it is not written.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
