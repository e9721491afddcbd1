//! The released paths of the inspection of an app, which lives in `basic_agent_setup`.

pub use basic_agent_setup::inspect::{
    app, coverage, files, names, process, roots, service, sockets,
};

/// What the set-up has recorded about the app.
pub mod installation {
    pub use basic_agent_config::Installation;
}
