use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;

use nix::libc;

/// The name of a network interface: 1 to 15 bytes, no `/`, `:`, `%` or white space, neither `.` nor
/// `..`.
///
/// ```
/// use overlay_linux::link::LinkName;
///
/// assert_eq!(LinkName::new("ov001001")?.as_str(), "ov001001");
/// assert!(LinkName::new("a name that is too long").is_err());
/// # Ok::<(), overlay_linux::link::LinkNameError>(())
/// ```
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "String", into = "String"))]
pub struct LinkName(String);

impl LinkName {
    /// The maximum length of a name, in bytes.
    pub const MAX_LEN: usize = 15;

    /// Validates a name.
    ///
    /// # Errors
    ///
    /// Fails if the kernel would not accept the name.
    pub fn new(name: impl Into<String>) -> Result<Self, LinkNameError> {
        let name = name.into();

        // These are the kernel's rules, plus `%`, which it would expand as a template for a number.
        let has_valid_len = (1..=Self::MAX_LEN).contains(&name.len());
        let is_reserved = name == "." || name == "..";
        let has_forbidden_char =
            name.contains(|c: char| matches!(c, '/' | ':' | '%' | '\0') || c.is_whitespace());
        if !has_valid_len || is_reserved || has_forbidden_char {
            return Err(LinkNameError { name });
        }

        Ok(Self(name))
    }

    /// Returns the name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The argument of an `ioctl` about this link.
    pub(crate) fn interface_request(&self) -> libc::ifreq {
        // SAFETY: all zeros is a valid `ifreq`.
        let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
        for (to, from) in request.ifr_name.iter_mut().zip(self.as_str().bytes()) {
            *to = libc::c_char::from_ne_bytes([from]);
        }
        request
    }
}

/// The kernel does not allow this name for an interface.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "{name:?} is not a valid interface name (1 to 15 bytes without '/', ':', '%' and white space)"
)]
pub struct LinkNameError {
    /// The invalid name.
    pub name: String,
}

impl fmt::Display for LinkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for LinkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl FromStr for LinkName {
    type Err = LinkNameError;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::new(name)
    }
}

impl TryFrom<String> for LinkName {
    type Error = LinkNameError;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        Self::new(name)
    }
}

impl TryFrom<&str> for LinkName {
    type Error = LinkNameError;

    fn try_from(name: &str) -> Result<Self, Self::Error> {
        Self::new(name)
    }
}

impl From<LinkName> for String {
    fn from(name: LinkName) -> Self {
        name.0
    }
}

impl AsRef<str> for LinkName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for LinkName {
    fn borrow(&self) -> &str {
        &self.0
    }
}
