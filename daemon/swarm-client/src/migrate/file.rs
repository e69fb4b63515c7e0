//! The export file: a line of JSON with the version and a checksum, followed by the content.
//! An encrypted export is the same file inside an [age](https://age-encryption.org/v1) file.

use std::fs;
use std::path::Path;

use aws_lc_rs::digest;
use serde::{Deserialize, Serialize};
use swarm_node::unstable::candidate_originals;

use super::error::MigrateError;
use super::snapshot::Snapshot;
use crate::encryption::{self, decrypt, encrypt};
use crate::passphrase::Passphrase;
use crate::private_file;

#[derive(Deserialize, Serialize)]
struct Header {
    #[serde(rename = "swarm-migration-version")]
    version: u32,
    #[serde(default)]
    swarm: String,
    #[serde(default)]
    sha256: String,
}

pub(super) fn write(
    path: &Path,
    snapshot: &Snapshot,
    passphrase: Option<&Passphrase>,
) -> Result<(), MigrateError> {
    private_file::write(path, &encode(snapshot, passphrase)).map_err(MigrateError::file(path))
}

pub(super) async fn read(
    path: &Path,
    passphrase_file: Option<&Path>,
) -> Result<Snapshot, MigrateError> {
    decode(&encryption::read(path, passphrase_file).await?)
}

/// Protects the only copy of the old swarm from an `export` that was meant to be an `import`.
pub(super) fn check_replaceable(
    path: &Path,
    swarm_id: &str,
    passphrase: Option<&Passphrase>,
) -> Result<(), MigrateError> {
    if !path.is_file() {
        return Ok(());
    }

    let mut bytes = fs::read(path).map_err(MigrateError::file(path))?;
    if let Some(Ok(plain)) = passphrase.map(|passphrase| decrypt(&bytes, passphrase)) {
        bytes = plain;
    }
    if bytes.is_empty() || parse(&bytes).is_ok_and(|(header, _)| header.swarm == swarm_id) {
        return Ok(());
    }
    Err(MigrateError::OtherFile {
        path: path.to_owned(),
    })
}

fn encode(snapshot: &Snapshot, passphrase: Option<&Passphrase>) -> Vec<u8> {
    let content = serde_json::to_vec_pretty(snapshot).expect("all keys are strings");
    let header = Header {
        version: VERSION,
        swarm: snapshot.swarm.id.clone(),
        sha256: checksum(&snapshot.swarm.id, &content),
    };
    let header = serde_json::to_vec(&header).expect("all keys are strings");
    encrypt([header, content].join(&b'\n'), passphrase)
}

fn decode(plain: &[u8]) -> Result<Snapshot, MigrateError> {
    let (_, content) = parse(plain)?;

    // The parser's message could quote a secret.
    serde_json::from_slice(&content).map_err(|_| MigrateError::Damaged)
}

fn parse(file: &[u8]) -> Result<(Header, Vec<u8>), MigrateError> {
    candidate_originals(file)
        .map(|candidate| parse_exact(&candidate))
        .find(|result| !matches!(result, Err(MigrateError::Damaged)))
        .unwrap_or(Err(MigrateError::Damaged))
}

fn parse_exact(bytes: &[u8]) -> Result<(Header, Vec<u8>), MigrateError> {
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
    if header.sha256 != checksum(&header.swarm, content) {
        return Err(MigrateError::Damaged);
    }
    Ok((header, content.to_vec()))
}

fn checksum(swarm: &str, content: &[u8]) -> String {
    let covered = [swarm.as_bytes(), content].join(&b'\n');
    hex::encode(digest::digest(&digest::SHA256, &covered))
}

const VERSION: u32 = 2;

#[cfg(test)]
mod tests {
    use std::process::Command;

    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::encryption::EncryptionError;
    use crate::migrate::difference::difference;

    #[test]
    fn the_export_of_version_0_3_loses_no_field() {
        assert_export_is_kept("0.3");
    }

    #[test]
    fn the_export_of_version_0_4_loses_no_field() {
        assert_export_is_kept("0.4");
    }

    fn assert_export_is_kept(version: &str) {
        let path = format!(
            "{}/tests/fixtures/{version}/swarm.export",
            env!("CARGO_MANIFEST_DIR")
        );
        let bytes = fs::read(path).unwrap();
        let recorded: Value = serde_json::from_slice(&parse(&bytes).unwrap().1).unwrap();
        assert_eq!(difference(&decode(&bytes).unwrap(), &recorded), None);
    }

    #[test]
    fn a_file_opens_after_an_editor_has_saved_it() {
        let text = String::from_utf8(encode(&snapshot(), None)).unwrap();
        for saved in [
            format!("{text}\n"),
            format!("\u{feff}{text}\n").replace('\n', "\r\n"),
        ] {
            assert_eq!(
                decode(saved.as_bytes()).unwrap().secrets,
                snapshot().secrets
            );
        }
    }

    #[test]
    fn a_plain_file_needs_all_its_bytes() {
        let bytes = encode(&snapshot(), None);
        assert_eq!(decode(&bytes).unwrap().secrets, snapshot().secrets);
        assert!(matches!(
            decrypt(&bytes, &Passphrase::new("right")),
            Err(EncryptionError::NotEncrypted)
        ));

        for position in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[position] ^= 1;
            assert!(decode(&damaged).is_err(), "{position}");
            assert!(decode(&bytes[..position]).is_err(), "{position}");
        }
    }

    #[test]
    fn an_encrypted_file_is_read_or_replaced_only_with_its_passphrase() {
        let bytes = encode(&snapshot(), Some(&Passphrase::new("right")));
        assert!(!String::from_utf8_lossy(&bytes).contains("swordfish"));
        assert!(matches!(
            decrypt(&bytes, &Passphrase::new("wrong")),
            Err(EncryptionError::WrongPassphrase)
        ));
        assert!(matches!(
            decrypt(&bytes[..bytes.len() - 1], &Passphrase::new("right")),
            Err(EncryptionError::Damaged)
        ));

        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        check_replaceable(file.path(), "old", Some(&Passphrase::new("right"))).unwrap();
        check_replaceable(file.path(), "new", Some(&Passphrase::new("right"))).unwrap_err();
        check_replaceable(file.path(), "old", None).unwrap_err();
    }

    #[test(programs("age", "script"))]
    fn the_standard_tool_opens_an_encrypted_file() {
        let dir = tempfile::tempdir().unwrap();
        write(
            &dir.path().join("export"),
            &snapshot(),
            Some(&Passphrase::new("right")),
        )
        .unwrap();

        // It reads a passphrase only from a terminal.
        let line = "echo right | script -qec 'age --decrypt -o plain export' /dev/null";
        let status = Command::new("sh")
            .args(["-c", line])
            .current_dir(&dir)
            .status();
        assert!(status.unwrap().success());
        assert_eq!(
            fs::read(dir.path().join("plain")).unwrap(),
            encode(&snapshot(), None)
        );
    }

    fn snapshot() -> Snapshot {
        Snapshot {
            swarm: from_value(json!({"ID": "old"})).unwrap(),
            secrets: vec![from_value(json!({"Data": "swordfish"})).unwrap()],
            ..Snapshot::default()
        }
    }
}
