//! Datagrams with which a joining host tests that it can reach the gossip port.
//!
//! The host first announces a random number over an authenticated connection, and then sends it in a datagram. The
//! datagram gets no response, and one with any other number changes nothing.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

const PREFIX: &[u8] = b"basic-agent probe ";
/// Beyond this many, a probe is reported as lost.
const EXPECTED_MAX: usize = 64;

/// The probes that are expected.
#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<HashMap<u64, oneshot::Sender<()>>>);

/// The datagram for a number.
pub fn datagram(number: u64) -> Vec<u8> {
    [PREFIX, &number.to_be_bytes()].concat()
}

impl Probes {
    pub(crate) fn expect(&self, number: u64) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut expected = self.0.lock();
        expected.retain(|_, sender| !sender.is_closed());
        if expected.len() < EXPECTED_MAX {
            expected.insert(number, sender);
        }
        receiver
    }

    /// Returns whether the datagram is a probe.
    pub(crate) fn receive(&self, datagram: &[u8]) -> bool {
        let Some(Ok(number)) = datagram.strip_prefix(PREFIX).map(TryInto::try_into) else {
            return false;
        };
        if let Some(sender) = self.0.lock().remove(&u64::from_be_bytes(number)) {
            // The caller may have stopped waiting.
            let _ = sender.send(());
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_announced_number_arrives() {
        let probes = Probes::default();
        let mut arrival = probes.expect(7);
        assert!(probes.receive(&datagram(8)) && !probes.receive(&datagram(7)[1..]));
        assert!(!probes.receive(PREFIX) && arrival.try_recv().is_err());
        assert!(probes.receive(&datagram(7)) && arrival.try_recv().is_ok());
    }
}
