//! The backup encryption key, derived from a high-entropy secret.

use std::fmt;

/// The derivation context of the encryption key.
const SEAL_CONTEXT: &str = "basic-agent backup v1: sealing key";
/// The derivation context of the key for the key check, which detects a wrong key.
const CHECK_CONTEXT: &str = "basic-agent backup v1: key check";

/// Bytes of a key check.
pub(super) const CHECK_BYTES: usize = 16;

/// A backup's encryption key. Its `Debug` output is redacted.
#[derive(Clone)]
pub struct BackupKey {
    seal: [u8; 32],
    check: [u8; 32],
    /// Earlier releases took the byte order mark of a key file for a part of the secret.
    marked: Option<Box<Self>>,
}

impl BackupKey {
    /// Derives the key from a secret, which must have high entropy. The derivation is fast and does
    /// not strengthen a short password.
    pub fn derive(secret: &str) -> Self {
        Self {
            marked: Some(Box::new(Self::exactly(&format!("\u{feff}{secret}")))),
            ..Self::exactly(secret)
        }
    }

    /// This key, or the variant of it that has made `check` for a header that starts with `head`.
    pub(super) fn matching(&self, head: &[u8], check: &[u8]) -> Option<&Self> {
        let mut keys = [self].into_iter().chain(self.marked.as_deref());
        keys.find(|key| key.check(head) == check)
    }

    fn exactly(secret: &str) -> Self {
        Self {
            marked: None,
            seal: blake3::derive_key(SEAL_CONTEXT, secret.as_bytes()),
            check: blake3::derive_key(CHECK_CONTEXT, secret.as_bytes()),
        }
    }

    pub(super) fn seal(&self) -> &[u8; 32] {
        &self.seal
    }

    /// The key check for a header that starts with `head`. It provides key commitment, which the
    /// cipher lacks.
    pub(super) fn check(&self, head: &[u8]) -> [u8; CHECK_BYTES] {
        let hash = blake3::keyed_hash(&self.check, head);
        let mut check = [0; CHECK_BYTES];
        check.copy_from_slice(&hash.as_bytes()[..CHECK_BYTES]);
        check
    }
}

impl fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupKey(redacted)")
    }
}
