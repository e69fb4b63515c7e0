//! Encrypts exports and backups with a passphrase, as [age](https://age-encryption.org/v1) files.

use std::fs;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use age::{DecryptError, scrypt};
use swarm_node::unstable::candidate_originals;

use crate::out;
use crate::passphrase::Passphrase;
use crate::prompt::read_secret;

/// Why a file could not be encrypted or decrypted.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum EncryptionError {
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("the passphrase is wrong; nothing was changed")]
    WrongPassphrase,
    #[error(
        "the passphrase is empty, or was not repeated exactly; type it again, or use --passphrase-file"
    )]
    InvalidPassphrase,
    #[error("the passphrase {flaw}; choose one short line of text, which you could also type")]
    UnsuitablePassphrase { flaw: &'static str },
    #[error(
        "the file is not encrypted, or is damaged; if you trust it, leave out --passphrase-file"
    )]
    NotEncrypted,
    #[error(
        "the file was not encrypted by swarm-bin; open it with `age --decrypt`, and use the result"
    )]
    OtherEncryption,
    #[error("the file is damaged; nothing was changed, so try another copy")]
    Damaged,
}

#[derive(Debug, clap::Args)]
pub(crate) struct EncryptArgs {
    /// Encrypts the file with a passphrase, which is read from standard input
    #[arg(long)]
    encrypt: bool,
    /// Encrypts the file with the passphrase in this file
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

impl EncryptArgs {
    /// Asks twice on a terminal, because a typing error would only show once the swarm is gone.
    pub(crate) async fn passphrase(&self) -> Result<Option<Passphrase>, EncryptionError> {
        let file = self.passphrase_file.as_deref();
        if !self.encrypt && file.is_none() {
            return Ok(None);
        }

        let first = passphrase(file, "Passphrase:").await?;
        if let Some(flaw) = first.flaw() {
            return Err(EncryptionError::UnsuitablePassphrase { flaw });
        }
        if file.is_none()
            && io::stdin().is_terminal()
            && passphrase(None, "Repeat the passphrase:").await? != first
        {
            return Err(EncryptionError::InvalidPassphrase);
        }
        Ok(Some(first))
    }
}

/// Reads a file that may be encrypted, and asks for the passphrase if necessary.
pub(crate) async fn read(
    path: &Path,
    passphrase_file: Option<&Path>,
) -> Result<Vec<u8>, EncryptionError> {
    let bytes = fs::read(path).map_err(file_error(path))?;
    if !is_encrypted(&bytes) && passphrase_file.is_none() {
        // A passphrase may be waiting on standard input, from a user who expects an encrypted file.
        out::stderr_line(format_args!("{} is not encrypted", path.display()));
        return Ok(bytes);
    }
    decrypt(&bytes, &passphrase(passphrase_file, "Passphrase:").await?)
}

pub(crate) fn encrypt(plain: Vec<u8>, passphrase: Option<&Passphrase>) -> Vec<u8> {
    let Some(passphrase) = passphrase else {
        return plain;
    };

    let mut recipient = scrypt::Recipient::new(passphrase.as_typed().into());
    recipient.set_work_factor(WORK_FACTOR);
    age::encrypt(&recipient, &plain).expect("there is one recipient, and the output is in memory")
}

/// Rejects a plain file, because anybody could have written it.
pub(crate) fn decrypt(bytes: &[u8], passphrase: &Passphrase) -> Result<Vec<u8>, EncryptionError> {
    if !is_encrypted(bytes) {
        return Err(EncryptionError::NotEncrypted);
    }

    // The passphrase is checked against the header, which is the same in all candidates.
    'spellings: for spelling in passphrase.spellings() {
        for candidate in candidate_originals(bytes) {
            match decrypt_exact(&candidate, &spelling) {
                Err(EncryptionError::WrongPassphrase) => continue 'spellings,
                Err(EncryptionError::Damaged) => {}
                result => return result,
            }
        }
        return Err(EncryptionError::Damaged);
    }
    Err(EncryptionError::WrongPassphrase)
}

fn decrypt_exact(bytes: &[u8], passphrase: &str) -> Result<Vec<u8>, EncryptionError> {
    if bytes.starts_with(ARMOUR) {
        return Err(EncryptionError::OtherEncryption);
    }

    let mut identity = scrypt::Identity::new(passphrase.into());
    identity.set_max_work_factor(MAX_WORK_FACTOR);
    match age::decrypt(&identity, bytes) {
        Ok(plain) => Ok(plain),
        Err(DecryptError::DecryptionFailed) => Err(EncryptionError::WrongPassphrase),
        Err(DecryptError::NoMatchingKeys | DecryptError::ExcessiveWork { .. }) => {
            Err(EncryptionError::OtherEncryption)
        }
        Err(_) => Err(EncryptionError::Damaged),
    }
}

pub(crate) fn is_encrypted(bytes: &[u8]) -> bool {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    bytes.starts_with(b"age-encryption.org/") || bytes.starts_with(ARMOUR)
}

async fn passphrase(file: Option<&Path>, prompt: &str) -> Result<Passphrase, EncryptionError> {
    let text = match file {
        Some(path) => fs::read_to_string(path).map_err(file_error(path))?,
        None => read_secret(prompt)
            .await
            .map_err(file_error(Path::new("/dev/stdin")))?,
    };

    let passphrase = Passphrase::new(&text);
    if passphrase.is_empty() {
        return Err(EncryptionError::InvalidPassphrase);
    }
    Ok(passphrase)
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> EncryptionError {
    |source| EncryptionError::File {
        path: path.to_owned(),
        source,
    }
}

/// The first line of what `age --armor` writes.
const ARMOUR: &[u8] = b"-----BEGIN AGE ENCRYPTED FILE-----";
/// The `age` program's cost for scrypt, which takes 256 MiB. The library would choose both limits by the speed
/// of this machine, so that a busy host would encrypt weakly, or refuse the file of a fast one.
const WORK_FACTOR: u8 = 18;
const MAX_WORK_FACTOR: u8 = 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_opens_after_an_editor_has_saved_it() {
        let file = encrypt_quickly("right");
        let crlf = Vec::from_iter(file.split(|byte| *byte == b'\n')).join(&b"\r\n"[..]);

        for saved in [
            [&file[..], b"\n"].concat(),
            [b"\xef\xbb\xbf", &crlf[..], b"\r\n"].concat(),
        ] {
            assert_eq!(
                decrypt(&saved, &Passphrase::new("right")).unwrap(),
                b"plain"
            );
            let wrong = decrypt(&saved, &Passphrase::new("wrong"));
            assert!(matches!(wrong, Err(EncryptionError::WrongPassphrase)));
        }
    }

    #[test]
    fn what_version_0_3_encrypted_with_a_whole_passphrase_file_opens() {
        for (used, given) in [
            ("\u{feff}a", "\u{feff}a\r\n"),
            ("\u{feff}a", "a"),
            ("\u{feff}a\r\nb", "\u{feff}a\r\nb\r\n"),
            ("\na", "\na\n"),
        ] {
            let plain = decrypt(&encrypt_quickly(used), &Passphrase::new(given));
            assert_eq!(plain.unwrap(), b"plain", "{given:?}");
        }
    }

    fn encrypt_quickly(passphrase: &str) -> Vec<u8> {
        let mut recipient = scrypt::Recipient::new(passphrase.into());
        recipient.set_work_factor(2);
        age::encrypt(&recipient, b"plain").unwrap()
    }
}
