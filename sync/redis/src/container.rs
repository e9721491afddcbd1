//! The relay's listeners inside the idle container of Redis.

use std::io;

use basic_database::Entrance;
use basic_database::relay::clients;
use basic_database::relay::transport::{Client, Listeners};
use futures_util::StreamExt as _;

use super::Redis;

impl Redis {
    /// Listens there, and returns the task that serves the clients. They count as local, because the images' entry
    /// scripts turn the protected mode off.
    pub fn serve_container(
        &self,
        entrance: &Entrance,
    ) -> io::Result<impl Future<Output = ()> + use<>> {
        let as_local = |client: io::Result<Client>| {
            client.map(|client| Client {
                outside: None,
                ..client
            })
        };
        let listeners = Listeners::from_iter([entrance.listen()?.map(as_local).boxed()]);
        let relay = self.clone();
        Ok(async move { clients::accept(&relay, listeners).await })
    }
}
