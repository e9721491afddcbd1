//! Watches the app while it serves a few requests.

use std::thread;
use std::time::{Duration, Instant};

use crate::inspect::app::{App, Hidden, Usage};
use crate::inspect::files::Files;
use crate::inspect::roots::{Account, Roots};
use crate::inspect::service::Server;
use crate::inspect::sockets;

use super::client::Client;
use super::configuration::Configuration;

/// Many apps open their database only during a request. The first limit that is reached ends the requests.
const REQUESTS_MAX: usize = 30;
const DURATION_MAX: Duration = Duration::from_secs(3);

/// All that was seen of the app.
pub(super) struct Observed {
    pub(super) app: App,
    pub(super) account: Option<Account>,
    pub(super) usage: Usage,
    pub(super) servers: Vec<Server>,
    pub(super) configuration: Configuration,
    pub(super) roots: Roots,
    pub(super) files: Files,
}

impl Observed {
    pub(super) fn of(client: &Client, unit: Option<&str>) -> Result<Self, Hidden> {
        let mut app = App::find(&client.url, unit)?;
        let servers = Server::all(&sockets::streams());
        let mut usage = Usage::default();
        thread::scope(|scope| {
            let requests = scope.spawn(|| {
                let began = Instant::now();
                for _ in 0..REQUESTS_MAX {
                    if client.front_page().is_err() || began.elapsed() > DURATION_MAX {
                        break;
                    }
                }
            });
            loop {
                let is_last = requests.is_finished();
                app = app.refreshed().ok_or(Hidden::NotRunning)?;
                app.sample(&servers, &mut usage);
                if is_last {
                    return Ok(());
                }
            }
        })?;
        let account = Account::find(&app.user().to_string());
        let mut roots = Roots::of(&app, account.as_ref(), &usage);
        let configuration = Configuration::read(&app, &usage, &roots);
        configuration.add_roots(&mut roots);
        let files = Files::search((&app, account.as_ref()), &usage, &roots, &|_| false);
        Ok(Self {
            app,
            account,
            usage,
            servers,
            configuration,
            roots,
            files,
        })
    }
}
