//! The dashboard's access token.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, iter};

use rand::distr::Alphanumeric;
use rand::rngs::OsRng;
use rand::{Rng as _, TryRngCore as _};
use subtle::ConstantTimeEq as _;
use swarm_io::files;

/// A bearer token that protects the dashboard from other local users, and from other sites open in
/// the same browser.
#[derive(Clone)]
pub struct Token(Arc<str>);

impl Token {
    /// Generates a token of 32 alphanumeric characters (190 bits of entropy).
    pub fn random() -> Self {
        let mut random = OsRng.unwrap_err();
        let characters = iter::repeat_with(|| char::from(random.sample(Alphanumeric)));
        Self(characters.take(LEN).collect::<String>().into())
    }

    /// Loads the token from `path`. If the file does not exist, generates a token and saves it with
    /// mode 0600.
    ///
    /// # Errors
    ///
    /// Returns `InvalidData` if the file does not contain a valid token, or an I/O error if it
    /// cannot be read or written.
    pub async fn load_or_create(path: &Path) -> io::Result<Self> {
        files::with(path, |path| {
            if let Some(bytes) = files::sync::read(path).map_err(io::Error::other)? {
                return Self::parse(String::from_utf8_lossy(&bytes).trim());
            }

            let token = Self::random();
            files::sync::replace(path, format!("{}\n", token.as_str()).as_bytes(), 0o600)?;
            Ok(token)
        })
        .await
    }

    /// Returns the token as a URL-safe string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Compares in constant time.
    pub(super) fn matches(&self, presented: &str) -> bool {
        self.0.as_bytes().ct_eq(presented.as_bytes()).into()
    }

    fn parse(text: &str) -> io::Result<Self> {
        if text.len() < LEN || !text.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            let reason = format!(
                "a token has at least {LEN} letters and digits; remove the file to get a new one"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(Self(text.into()))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

const LEN: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_token_lasts_until_its_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("web-token");

        let first = Token::load_or_create(&path).await.unwrap();
        assert!(first.matches(Token::load_or_create(&path).await.unwrap().as_str()));
        assert!(!first.matches(""));
        assert!(!first.matches(&first.as_str()[1..]));

        std::fs::remove_file(&path).unwrap();
        assert!(!first.matches(Token::load_or_create(&path).await.unwrap().as_str()));
    }

    #[test]
    fn a_weak_token_is_refused() {
        for text in ["", "secret", &"&".repeat(LEN)] {
            assert!(Token::parse(text).is_err(), "{text}");
        }
    }
}
