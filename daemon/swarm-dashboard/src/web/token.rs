//! The dashboard's access token.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, iter};

use rand::distr::Alphanumeric;
use rand::rngs::SysRng;
use rand::{RngExt as _, rand_core::UnwrapErr};
use subtle::ConstantTimeEq as _;
use swarm_io::files;

/// A bearer token that protects the dashboard from other local users, and from other sites open in
/// the same browser.
#[derive(Clone)]
pub struct Token(Arc<str>);

impl Token {
    /// Generates a token of 32 alphanumeric characters (190 bits of entropy).
    pub fn random() -> Self {
        let mut random = UnwrapErr(SysRng);
        let characters = iter::repeat_with(|| char::from(random.sample(Alphanumeric)));
        Self(characters.take(LEN).collect::<String>().into())
    }

    /// Writes the token to a file with mode 0600, replacing any that is there.
    ///
    /// # Errors
    ///
    /// The file cannot be written.
    pub async fn save(&self, path: &Path) -> io::Result<()> {
        let line = format!("{}\n", self.0);
        files::with(path, move |path| {
            files::sync::replace(path, line.as_bytes(), 0o600)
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
    fn only_the_whole_token_matches() {
        let token = Token::random();
        assert!(token.matches(token.as_str()));
        assert!(!token.matches(""));
        assert!(!token.matches(&token.as_str()[1..]));
        assert!(!token.matches(Token::random().as_str()));
    }
}
