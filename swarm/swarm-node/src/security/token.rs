//! Join tokens in Docker's text format.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::hmac;
#[cfg(feature = "manager")]
use subtle::ConstantTimeEq;

/// The SHA-256 of the root certificate in PEM form. A joining node checks the certificate against it before trusting a
/// manager.
///
/// `Display` prints 64 hexadecimal digits.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct CaDigest(pub [u8; 32]);

impl CaDigest {
    /// Computes the digest of a PEM string, including its line endings.
    pub fn of(ca_pem: &str) -> Self {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, ca_pem.as_bytes());
        let mut bytes = [0; 32];
        bytes.copy_from_slice(digest.as_ref());
        Self(bytes)
    }
}

impl fmt::Display for CaDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// A token that lets a node join a cluster in one role. It consists of the root certificate's digest and that
/// role's secret.
///
/// The text format is Docker's: `SWMTKN-1-`, 50 base 36 digits of the digest, `-`, 25 base 36
/// digits of the secret. Version 2 tokens without the FIPS flag (`SWMTKN-2-0-…`) are accepted and
/// printed as version 1. `Debug` omits the secret.
///
/// ```
/// use swarm_node::unstable::security::JoinToken;
///
/// let text = "SWMTKN-1-53jepeqm8u868bc2lqob0po1kup1j8993edtqs4ythxtq7pmrh-9cg0o2atvfu8d5ykhhffv06t6";
/// let token: JoinToken = text.parse()?;
/// assert_eq!(token.to_string(), text);
/// # Ok::<(), swarm_node::unstable::security::TokenError>(())
/// ```
#[derive(Clone)]
pub struct JoinToken {
    digest: CaDigest,
    secret: [u8; 16],
}

impl JoinToken {
    /// Creates a token from its two parts.
    pub fn new(digest: CaDigest, secret: [u8; 16]) -> Self {
        Self { digest, secret }
    }

    /// Generates a new secret for the cluster with this root certificate.
    pub fn generate(ca_pem: &str) -> Self {
        Self::new(CaDigest::of(ca_pem), crate::clock::random())
    }

    /// The digest of the cluster's root certificate.
    pub fn digest(&self) -> CaDigest {
        self.digest
    }

    /// Derives a token that is valid until `expiry_ms`, in milliseconds since the Unix epoch.
    ///
    /// Its secret consists of that time (48 bits) and an HMAC of it under this token's secret (80 bits). The
    /// holder can therefore neither change the time nor recover this token, and the managers store nothing.
    pub(crate) fn expiring_at(&self, expiry_ms: u64) -> Self {
        let [_, _, time @ ..] = expiry_ms.min((1 << 48) - 1).to_be_bytes();
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.secret), &time);

        let mut secret = [0; 16];
        for (byte, source) in secret.iter_mut().zip(time.iter().chain(tag.as_ref())) {
            *byte = *source;
        }
        Self::new(self.digest, secret)
    }

    /// Returns when `presented` expires, or `None` if it is neither this token nor derived from it.
    #[cfg(feature = "manager")]
    pub(crate) fn expiry_ms_of(&self, presented: &Self) -> Option<u64> {
        if self.matches(presented) {
            return Some(u64::MAX);
        }

        let [a, b, c, d, e, f, ..] = presented.secret;
        let expiry_ms = u64::from_be_bytes([0, 0, a, b, c, d, e, f]);
        self.expiring_at(expiry_ms)
            .matches(presented)
            .then_some(expiry_ms)
    }

    /// Compares two tokens in constant time.
    #[cfg(feature = "manager")]
    pub fn matches(&self, other: &Self) -> bool {
        // Use `&` rather than `&&`, since short-circuiting would leak which part differs.
        let is_equal = self.digest.0.ct_eq(&other.digest.0) & self.secret.ct_eq(&other.secret);
        is_equal.into()
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{PREFIX}-1-{}-{}",
            to_base36(self.digest.0, DIGEST_LEN),
            to_base36(self.secret, SECRET_LEN)
        )
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("digest", &self.digest)
            .finish_non_exhaustive()
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() > MAX_TOKEN_LEN {
            return Err(TokenError);
        }

        let parts: Vec<&str> = text.split('-').collect();
        let ([PREFIX, "1", digest, secret] | [PREFIX, "2", "0", digest, secret]) = parts.as_slice()
        else {
            return Err(TokenError);
        };
        if digest.len() != DIGEST_LEN || secret.len() != SECRET_LEN {
            return Err(TokenError);
        }

        Ok(Self {
            digest: CaDigest(from_base36(digest)?),
            secret: from_base36(secret)?,
        })
    }
}

/// The error from parsing an invalid join token. It uses Docker's message and omits the input, which may be secret.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid join token")]
pub struct TokenError;

/// Formats a big-endian number in base 36, padded with zeros on the left to `len` digits.
fn to_base36<const N: usize>(mut number: [u8; N], len: usize) -> String {
    let mut digits = vec!['0'; len];
    for digit in digits.iter_mut().rev() {
        // Long division by 36. The remainder is the next digit from the right.
        let mut rest = 0_u32;
        for byte in &mut number {
            let value = rest * 256 + u32::from(*byte);
            *byte = u8::try_from(value / 36).expect("rest < 36, so value / 36 < 256");
            rest = value % 36;
        }
        *digit = char::from_digit(rest, 36).expect("rest < 36");
    }
    digits.into_iter().collect()
}

/// Parses a base 36 number in lower case into big-endian bytes. Fails if it needs more than `N`
/// bytes.
fn from_base36<const N: usize>(text: &str) -> Result<[u8; N], TokenError> {
    let mut number = [0_u8; N];
    for digit in text.chars() {
        if digit.is_ascii_uppercase() {
            return Err(TokenError);
        }

        // Long multiplication: number = number * 36 + digit. A carry out of the top byte is an overflow.
        let mut carry = digit.to_digit(36).ok_or(TokenError)?;
        for byte in number.iter_mut().rev() {
            let value = u32::from(*byte) * 36 + carry;
            *byte = u8::try_from(value % 256).expect("below 256");
            carry = value / 256;
        }
        if carry != 0 {
            return Err(TokenError);
        }
    }
    Ok(number)
}

const PREFIX: &str = "SWMTKN";
/// Base-36 digits needed for 256 bits: 36^50 > 2^256.
const DIGEST_LEN: usize = 50;
/// Base-36 digits needed for 128 bits: 36^25 > 2^128.
const SECRET_LEN: usize = 25;
/// Longer input is rejected without being parsed.
const MAX_TOKEN_LEN: usize = 100;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn formatting_and_parsing_are_inverse(digest: [u8; 32], secret: [u8; 16]) {
            let token = JoinToken::new(CaDigest(digest), secret);
            let text = token.to_string();
            prop_assert_eq!(text.len(), "SWMTKN-1--".len() + DIGEST_LEN + SECRET_LEN);
            let parsed: JoinToken = text.parse().unwrap();
            prop_assert!(parsed.matches(&token));
            prop_assert_eq!(parsed.to_string(), text);
        }

        #[test]
        fn parsing_never_panics(text in "\\PC*", tail in "SWMTKN-[12](-0)?-[0-9a-zA-Z]{48,52}-[0-9a-z]{24,26}") {
            let _ = text.parse::<JoinToken>();
            if let Ok(token) = tail.parse::<JoinToken>() {
                prop_assert!(token.to_string().parse::<JoinToken>().unwrap().matches(&token));
            }
        }
    }

    #[test]
    fn an_expiring_token_cannot_be_altered_extended_or_used_for_another_role() {
        let lasting = JoinToken::generate("root");
        let expiring = lasting.expiring_at(1_000);
        assert_eq!(lasting.expiry_ms_of(&expiring), Some(1_000));
        assert_eq!(lasting.expiry_ms_of(&expiring.expiring_at(2_000)), None);
        assert_eq!(JoinToken::generate("root").expiry_ms_of(&expiring), None);

        for bit in 0..128 {
            let secret = u128::from_be_bytes(expiring.secret) ^ (1 << bit);
            let altered = JoinToken::new(expiring.digest, secret.to_be_bytes());
            assert_eq!(lasting.expiry_ms_of(&altered), None);
        }
    }

    #[test]
    fn numbers_are_padded_and_bounded() {
        assert_eq!(to_base36([0; 16], 25), "0".repeat(25));
        assert_eq!(
            to_base36([255; 16], 25),
            "f5lxx1zz5pnorynqglhzmsp33",
            "2^128 - 1"
        );
        assert_eq!(
            from_base36::<16>("f5lxx1zz5pnorynqglhzmsp33"),
            Ok([255; 16])
        );
        assert_eq!(
            from_base36::<16>("f5lxx1zz5pnorynqglhzmsp34"),
            Err(TokenError),
            "2^128"
        );
        assert_eq!(from_base36::<32>(&"z".repeat(50)), Err(TokenError));
    }
}
