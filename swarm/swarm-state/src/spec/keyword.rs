//! Enumerations that the API writes as lower-case keywords.

/// The text is not one of the allowed keywords.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{text:?} is not one of {allowed}")]
pub struct KeywordError {
    /// The given text, truncated to 64 characters.
    pub text: String,
    /// The allowed keywords.
    pub allowed: &'static str,
}

/// Declares enumerations with their keywords. The first variant is the default, and the meaning of
/// `""`.
macro_rules! keywords {
    ($($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident = $keyword:literal,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
        pub enum $name { $($(#[$vdoc])* $variant,)* }

        impl $name {
            /// All values.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The keyword in the API.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $keyword,)* }
            }
        }

        impl $crate::spec::Field for $name {}

        impl Default for $name {
            fn default() -> Self {
                [$(Self::$variant,)*][0]
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl std::str::FromStr for $name {
            type Err = $crate::spec::KeywordError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                match text {
                    "" => Ok(Self::default()),
                    $($keyword => Ok(Self::$variant),)*
                    _ => Err($crate::spec::KeywordError {
                        text: text.chars().take(64).collect(),
                        allowed: concat!($($keyword, " "),*).trim_ascii_end(),
                    }),
                }
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    )*};
}

pub(crate) use keywords;
