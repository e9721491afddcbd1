//! Lets this host's web server serve its static files while the node has no writer.

use std::sync::Arc;
use std::time::Duration;

use basic_balancer::{EndpointId, GateFuture, WriteGate, WritePermit};

/// `gate`, with the web server of the node `own` as the last resort for a read.
pub fn gate(gate: Arc<dyn WriteGate>, own: &str) -> Arc<dyn WriteGate> {
    Arc::new(WithFiles {
        gate,
        own: EndpointId::new(own),
    })
}

#[derive(Debug)]
struct WithFiles {
    gate: Arc<dyn WriteGate>,
    own: EndpointId,
}

impl WriteGate for WithFiles {
    fn file_server(&self) -> Option<&EndpointId> {
        Some(&self.own)
    }

    fn admit(&self) -> GateFuture<'_, Result<Box<dyn WritePermit>, String>> {
        self.gate.admit()
    }

    fn covers_reads(&self) -> bool {
        self.gate.covers_reads()
    }

    fn delay(&self, writer: &EndpointId) -> Option<String> {
        self.gate.delay(writer)
    }

    fn failover_timeout(&self) -> Duration {
        self.gate.failover_timeout()
    }
}
