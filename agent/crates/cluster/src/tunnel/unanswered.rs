//! Tracks which writes the next bytes of a service may acknowledge, on a connection whose protocol is unknown.
//!
//! Those are the writes since the service's previous bytes, because the connection may carry several requests at once.
//! Only plain HTTP/1 shows where a request begins, and has no other one in progress then.

use std::time::Instant;

/// HTTP/2's flow control sends fewer bytes than this during an upload.
const RESPONSE_MIN: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Unanswered {
    /// Earlier writes are not this client's, or have been waited for.
    pub(crate) since: Instant,
    /// What the client has sent since the last response.
    pub(crate) received: u64,
}

impl Unanswered {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            since: now,
            received: 0,
        }
    }

    /// Call this before the bytes are passed on. `follows_response` means that the service has spoken last. Returns
    /// whether they are known to begin a request.
    pub(crate) fn note_request(
        &mut self,
        bytes: &[u8],
        follows_response: bool,
        now: Instant,
    ) -> bool {
        let is_new = follows_response && begins_http1_request(bytes);
        if is_new {
            *self = Self::new(now);
        }
        self.received += bytes.len() as u64;
        is_new
    }

    /// Returns what these bytes of the service must wait for.
    pub(crate) fn note_response(&mut self, length: usize, now: Instant) -> Self {
        let answered = *self;
        self.since = now;
        if length >= RESPONSE_MIN {
            self.received = 0;
        }
        answered
    }
}

fn begins_http1_request(bytes: &[u8]) -> bool {
    // The request line is parsed first, so it does not matter that the headers find no room.
    let mut request = httparse::Request::new(&mut []);
    let _ = request.parse(bytes);
    request.version.is_some()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const REQUEST: &[u8] = b"GET /cart?id=7 HTTP/1.1\r\nHost: shop.test\r\n\r\n";

    #[test]
    fn only_a_new_request_of_plain_http1_leaves_the_writes_of_an_idle_time_out() {
        let opened = Instant::now();
        let [answered, asked] = [1, 30].map(|seconds| opened + Duration::from_secs(seconds));
        for (bytes, follows_response, expected) in [
            (REQUEST, true, asked),
            (REQUEST, false, answered),
            (b"\x17\x03\x03\x00\x20 encrypted", true, answered),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", true, answered),
            (b"GET cart\r\n", true, answered),
        ] {
            let mut unanswered = Unanswered::new(opened);
            assert_eq!(unanswered.note_response(500, answered).since, opened);
            unanswered.note_request(bytes, follows_response, asked);
            assert_eq!(unanswered.note_response(500, asked).since, expected);
        }
    }

    #[test]
    fn an_upload_is_counted_across_flow_control_until_its_response() {
        let now = Instant::now();
        let mut unanswered = Unanswered::new(now);
        for _ in 0..3 {
            unanswered.note_request(&[0x17; 1000], true, now);
            unanswered.note_response(48, now);
        }
        assert_eq!(unanswered.note_response(300, now).received, 3000);
        assert_eq!(unanswered.note_response(300, now).received, 0);
    }
}
