//! The export file: a line of JSON with the version and a checksum, followed by the content.

use std::fs;
use std::io::{self, IsTerminal as _};
use std::num::NonZeroU32;
use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::{digest, pbkdf2, rand};
use serde::{Deserialize, Serialize};

use super::error::MigrateError;
use super::snapshot::Snapshot;
use crate::cli::write_private;
use crate::prompt::read_secret;

#[derive(Deserialize, Serialize)]
struct Header {
    #[serde(rename = "swarm-migration-version")]
    version: u32,
    #[serde(default)]
    swarm: String,
    /// Empty unless the content is encrypted.
    #[serde(default)]
    salt: String,
    #[serde(default)]
    sha256: String,
}

pub(super) fn write(
    path: &Path,
    snapshot: &Snapshot,
    passphrase: Option<&str>,
) -> Result<(), MigrateError> {
    write_private(path, &encode(snapshot, passphrase)?).map_err(MigrateError::file(path))
}

pub(super) async fn read(
    path: &Path,
    passphrase_file: Option<&Path>,
) -> Result<Snapshot, MigrateError> {
    let bytes = fs::read(path).map_err(MigrateError::file(path))?;
    let (header, content) = parse(&bytes)?;
    if header.salt.is_empty() && passphrase_file.is_none() {
        return decode(&header, content, None);
    }
    decode(&header, content, Some(&passphrase(passphrase_file).await?))
}

/// Protects the only copy of the old swarm from an `export` that was meant to be an `import`.
pub(super) fn check_replaceable(path: &Path, swarm_id: &str) -> Result<(), MigrateError> {
    if !path.is_file() {
        return Ok(());
    }
    let bytes = fs::read(path).map_err(MigrateError::file(path))?;
    if bytes.is_empty() || parse(&bytes).is_ok_and(|(header, _)| header.swarm == swarm_id) {
        return Ok(());
    }
    Err(MigrateError::OtherFile {
        path: path.to_owned(),
    })
}

/// Asks twice on a terminal, because a typing error would only show once the old swarm is gone.
pub(super) async fn new_passphrase(file: Option<&Path>) -> Result<String, MigrateError> {
    let first = passphrase(file).await?;
    if file.is_none() && io::stdin().is_terminal() && ask("Repeat the passphrase:").await? != first
    {
        return Err(MigrateError::InvalidPassphrase);
    }
    Ok(first)
}

async fn passphrase(file: Option<&Path>) -> Result<String, MigrateError> {
    let text = match file {
        Some(path) => fs::read_to_string(path).map_err(MigrateError::file(path))?,
        None => ask("Passphrase:").await?,
    };
    match text.trim() {
        "" => Err(MigrateError::InvalidPassphrase),
        trimmed => Ok(trimmed.to_owned()),
    }
}

async fn ask(prompt: &str) -> Result<String, MigrateError> {
    read_secret(prompt)
        .await
        .map_err(MigrateError::file(Path::new("/dev/stdin")))
}

fn encode(snapshot: &Snapshot, passphrase: Option<&str>) -> Result<Vec<u8>, MigrateError> {
    let mut content = serde_json::to_vec_pretty(snapshot).expect("all keys are strings");
    let mut salt = String::new();
    if let Some(passphrase) = passphrase {
        let random = rand::generate::<[u8; 32]>(&rand::SystemRandom::new());
        salt = BASE64_STANDARD.encode(random.map_err(|_| MigrateError::Encryption)?.expose());
        let (key, nonce) = derive_key(passphrase, &salt);
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut content)
            .map_err(|_| MigrateError::Encryption)?;
    }

    let swarm = snapshot.swarm.id.clone();
    let header = Header {
        version: VERSION,
        sha256: checksum(&swarm, &salt, &content),
        swarm,
        salt,
    };
    let header = serde_json::to_vec(&header).expect("all keys are strings");
    Ok([header, content].join(&b'\n'))
}

fn parse(bytes: &[u8]) -> Result<(Header, &[u8]), MigrateError> {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let (Some(line), Some(content)) = (parts.next(), parts.next()) else {
        return Err(MigrateError::Damaged);
    };

    let header: Header = serde_json::from_slice(line).map_err(|_| MigrateError::Damaged)?;
    if header.version != VERSION {
        return Err(MigrateError::Version {
            version: header.version,
        });
    }
    if header.sha256 != checksum(&header.swarm, &header.salt, content) {
        return Err(MigrateError::Damaged);
    }
    Ok((header, content))
}

/// With a passphrase, unencrypted content is rejected too, because anybody could have written it.
fn decode(
    header: &Header,
    content: &[u8],
    passphrase: Option<&str>,
) -> Result<Snapshot, MigrateError> {
    let mut buffer = content.to_vec();
    let mut json = buffer.as_mut_slice();
    if let Some(passphrase) = passphrase {
        let (key, nonce) = derive_key(passphrase, &header.salt);
        json = key
            .open_in_place(nonce, Aad::empty(), json)
            .map_err(|_| MigrateError::WrongPassphrase)?;
    }

    // The parser's message could quote a secret.
    serde_json::from_slice(json).map_err(|_| MigrateError::Damaged)
}

/// Every file has a random salt and therefore its own key, so the nonce can be constant.
fn derive_key(passphrase: &str, salt: &str) -> (LessSafeKey, Nonce) {
    let mut bytes = [0; 32];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA512,
        ITERATIONS,
        salt.as_bytes(),
        passphrase.as_bytes(),
        &mut bytes,
    );
    let key = UnboundKey::new(&CHACHA20_POLY1305, &bytes).expect("the key has 32 bytes");
    (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
}

fn checksum(swarm: &str, salt: &str, content: &[u8]) -> String {
    let covered = [swarm.as_bytes(), salt.as_bytes(), content].join(&b'\n');
    BASE64_STANDARD.encode(digest::digest(&digest::SHA256, &covered))
}

const VERSION: u32 = 1;
/// More than twice what OWASP recommends for PBKDF2-HMAC-SHA512.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(500_000).expect("it is not zero");

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn an_encrypted_file_needs_its_passphrase_and_all_its_bytes() {
        let snapshot = Snapshot {
            swarm: from_value(json!({"ID": "old"})).unwrap(),
            secrets: vec![from_value(json!({"Data": "swordfish"})).unwrap()],
            ..Snapshot::default()
        };
        let bytes = encode(&snapshot, Some("right")).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("swordfish"));

        let (header, content) = parse(&bytes).unwrap();
        assert_eq!(
            decode(&header, content, Some("right")).unwrap().secrets,
            snapshot.secrets
        );
        assert!(matches!(
            decode(&header, content, Some("wrong")),
            Err(MigrateError::WrongPassphrase)
        ));

        for position in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[position] ^= 1;
            assert!(
                parse(&damaged).is_err() && parse(&bytes[..position]).is_err(),
                "{position}"
            );
        }
    }
}
