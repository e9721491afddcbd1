//! The keys of `[proxy]` for its buffers.

use bytesize::ByteSize;

/// The proxy's memory, and the buffering of request bodies.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct BufferConfig {
    /// The budget for clients' connections and buffers.
    pub memory_max: ByteSize,
    /// Whether a request is forwarded only once its body has arrived.
    pub buffers_request_bodies: bool,
    /// The disk space for those bodies.
    pub disk_max: ByteSize,
}
