//! Cluster keys: the installed secrets, the active one, and rotation.
//!
//! This module owns `keys.json` in the data directory and the replicated `agent.keys` records. Its inputs are the
//! configured secret, operator requests (rotate, retire) and the keys that members announce. It provides the gossip
//! and TLS keys, which change at run time, and the join token.
//!
//! Rotation has no coordinator. The contacted node generates a secret and stores it encrypted under the active one,
//! so neither the store nor a backup reveals it. Every node with the old secret decrypts the new one, persists it,
//! accepts it for gossip and TLS, and announces it. Each node switches once every live member has announced it; of
//! two concurrent rotations, the later wins. A node that was offline can connect with the old key while it is
//! installed, and then follows the same steps. Retiring the old key closes every peer connection once, and only
//! peers with another key can reconnect.
//!
//! Rotation does not revoke access: anyone with a cluster secret and the records can decrypt the next secret. After
//! a compromise, give every node a new secret out of band, through its configuration or `join` with a token from a
//! node that has it. Then retire the old keys.
//!
//! | module | contents |
//! |---|---|
//! | [`ring`] | [`KeyRing`]: the installed secrets and the rules of their order, pure |
//! | [`file`](self) | `keys.json`: durable, checked, never silently recreated |
//! | [`sealed`](self) | a secret encrypted under another |
//! | [`data`] | encryption of stored data that survives rotation |
//! | [`record`] | replicated key records and their effect on a ring |
//! | `opening` | loading keys at startup |
//! | [`rotation`] | the task that follows the records, and operator requests |
//! | [`token`] | the join token |
//!
//! The errors are [`KeyFileError`], [`RotateError`], [`RetireError`] and [`TokenError`]. No failure removes the
//! active key.

pub mod data;
mod file;
mod opening;
pub mod record;
pub mod ring;
pub mod rotation;
mod sealed;
pub mod token;

pub use file::{FILE_NAME, KeyFile, KeyFileError};
pub use opening::{OpenKeysError, OpenedKeys};
pub use record::Way;
pub use ring::{Adoption, KeyRing};
pub use rotation::{Keys, RetireError, RotateError, Rotation};
pub use sealed::SealedSecret;
pub use token::{Admission, Credential, JoinToken, TokenError};
