//! Encrypts objects with XChaCha20-Poly1305.
//!
//! ```text
//!  1  the format, 1
//!  8  identifies the key, to tell a wrong key from corruption
//! 24  a random nonce
//!  …  the ciphertext and its tag. The object's name is the associated data, so objects cannot be swapped
//! ```

use std::io;
use std::sync::Arc;

use basic_sync::backup::BackupKey;
use chacha20poly1305::aead::{Aead as _, Payload};
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305};

use super::{Error, Id, Result};

const FORMAT: u8 = 1;
const HEAD_BYTES: usize = 9;
const NONCE_BYTES: usize = 24;
/// How much longer an object is than its content.
pub(super) const OVERHEAD: usize = HEAD_BYTES + NONCE_BYTES + 16;

/// The key in `[backup] key_file`, and the key of the objects. See [`Cipher::envelope_name`].
#[derive(Clone)]
pub(super) struct Keys {
    pub(super) given: Arc<Cipher>,
    pub(super) objects: Arc<Cipher>,
}

impl Keys {
    pub(super) fn new(given: Arc<Cipher>, envelope: Option<Vec<u8>>) -> Result<Self> {
        let inner = envelope.map(|it| given.open_envelope(&it)).transpose()?;
        Ok(Self {
            objects: inner.map_or_else(|| given.clone(), Arc::new),
            given,
        })
    }
}

pub(crate) struct Cipher {
    aead: XChaCha20Poly1305,
    head: [u8; HEAD_BYTES],
    id_key: [u8; 32],
    /// Encrypts a downloaded file.
    pub(super) file_key: BackupKey,
    secret: String,
}

impl Cipher {
    pub(crate) fn new(secret: &str) -> Self {
        let derive = |context| blake3::derive_key(context, secret.as_bytes());
        let mut head = [FORMAT; HEAD_BYTES];
        head[1..].copy_from_slice(&derive("basic-agent off-site v1: key id")[..HEAD_BYTES - 1]);
        Self {
            aead: XChaCha20Poly1305::new(&derive("basic-agent off-site v1: sealing key").into()),
            head,
            id_key: derive("basic-agent off-site v1: chunk ids"),
            file_key: BackupKey::derive(secret),
            secret: secret.to_owned(),
        }
    }

    /// The name of the object that holds the storage's own key, encrypted with this one. It exists only if they differ.
    pub(super) fn envelope_name(&self) -> String {
        let id = String::from_iter(self.head[1..].iter().map(|byte| format!("{byte:02x}")));
        format!("keys/{id}")
    }

    pub(super) fn seal_envelope(&self, inner: &Self) -> io::Result<Vec<u8>> {
        self.seal(&self.envelope_name(), inner.secret.as_bytes())
    }

    pub(super) fn open_envelope(&self, object: &[u8]) -> Result<Self> {
        let secret = self.open(&self.envelope_name(), object)?;
        Ok(Self::new(&String::from_utf8_lossy(&secret)))
    }

    /// The hash is keyed, so that the storage cannot confirm a guess of the content.
    pub(super) fn id(&self, content: &[u8]) -> Id {
        Id(*blake3::keyed_hash(&self.id_key, content).as_bytes())
    }

    pub(crate) fn seal(&self, name: &str, msg: &[u8]) -> io::Result<Vec<u8>> {
        let mut nonce = [0; NONCE_BYTES];
        let aad = name.as_bytes();
        getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;
        let sealed = self.aead.encrypt(&nonce.into(), Payload { msg, aad });
        let sealed = sealed.map_err(|_| io::Error::other("the object is too long to encrypt"))?;
        Ok([&self.head[..], &nonce, &sealed].concat())
    }

    pub(crate) fn open(&self, name: &str, object: &[u8]) -> Result<Vec<u8>> {
        let corrupt = || Error::Corrupt(name.to_owned());
        let aad = name.as_bytes();
        let (head, rest) = object
            .split_first_chunk::<HEAD_BYTES>()
            .ok_or_else(corrupt)?;
        let (nonce, msg) = rest
            .split_first_chunk::<NONCE_BYTES>()
            .ok_or_else(corrupt)?;
        // Earlier releases took the byte order mark of a key file for a part of the secret.
        let marked = (*head != self.head).then(|| Self::new(&format!("\u{feff}{}", self.secret)));
        let cipher = marked
            .as_ref()
            .filter(|it| it.head == *head)
            .unwrap_or(self);
        let opened = cipher.aead.decrypt(nonce.into(), Payload { msg, aad });
        opened.map_err(|_| {
            if head[0] == FORMAT && *head != cipher.head {
                Error::WrongKey
            } else {
                corrupt()
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_whose_key_had_a_byte_order_mark_opens_without_the_mark() {
        let object = Cipher::new("\u{feff}one").seal("a", b"content").unwrap();
        assert_eq!(Cipher::new("one").open("a", &object).unwrap(), b"content");
    }

    #[test]
    fn an_object_decrypts_only_unmodified_with_its_name_and_key() {
        let cipher = Cipher::new("one");
        let mut object = cipher.seal("a", b"content").unwrap();
        assert_eq!(object.len(), 7 + OVERHEAD);
        assert_eq!(cipher.open("a", &object).unwrap(), b"content");
        assert!(matches!(
            Cipher::new("two").open("a", &object),
            Err(Error::WrongKey)
        ));
        assert!(matches!(cipher.open("b", &object), Err(Error::Corrupt(_))));
        for length in 0..object.len() {
            assert!(matches!(
                cipher.open("a", &object[..length]),
                Err(Error::Corrupt(_))
            ));
        }
        object[OVERHEAD] ^= 1;
        assert!(matches!(cipher.open("a", &object), Err(Error::Corrupt(_))));
    }
}
