//! Notices when a supervisor within the app's unit, such as pm2, restarts the app.
//!
//! systemd sees nothing of that, because the unit's main process stays. The signs are an app that is down, and a new process
//! that does not listen yet. The app then gets the time for a start, in which it may migrate its data. A failover would put
//! the old code on that data.

use std::time::{Duration, Instant, SystemTime};

use basic_os::host::process::Process;
use basic_os::host::sockets;
use basic_os::host::units::full_name;
use tokio::task::spawn_blocking;

use super::Service;

/// The checks notice an app that is down sooner than this.
const NEW_PROCESS_AGE_MAX: Duration = Duration::from_secs(10);

impl Service {
    /// Call it after a check has found the app down. It begins a start, or counts an exit of the process that was starting.
    pub(super) async fn look_for_inner_restart(&self) {
        let (life, starting) = {
            let state = self.state.borrow();
            (state.life.clone(), state.inner_start.clone())
        };
        let starting =
            starting.filter(|(epoch, _)| *epoch == life.epoch() && !life.has_been_ready());
        let has_exited = starting.is_some_and(|(_, process)| !process.is_alive());
        let Some(unit) = self.unit().filter(|_| self.is_app()).map(full_name) else {
            return;
        };
        if !(life.has_been_ready() || has_exited) {
            return;
        }
        let Ok(Some(process)) = spawn_blocking(move || oldest_new_process(&unit)).await else {
            return;
        };
        self.update(|state| {
            let now = Instant::now();
            if state.life.epoch() != life.epoch() {
                return;
            } else if has_exited {
                state
                    .life
                    .exit(now, "it exited, and its supervisor restarted it".to_owned());
            } else {
                state.life.lose(now);
            }
            state.life.launch(now);
            state.inner_start = Some((state.life.epoch(), process));
        });
    }
}

/// The newer ones may be that process's short-lived children. `None` if it listens, as a new worker of an overloaded server
/// does. It blocks.
fn oldest_new_process(unit: &str) -> Option<Process> {
    let since = SystemTime::now() - NEW_PROCESS_AGE_MAX;
    let own = Process::all()
        .into_iter()
        .filter(|process| process.unit().as_deref() == Some(unit));
    let mut started =
        Vec::from_iter(own.filter_map(|process| Some((process.start_time()?, process))));
    started.sort_by_key(|(time, process)| (*time, process.pid));
    // The first is the supervisor.
    let mut children = started.into_iter().skip(1);
    let (_, process) = children.find(|(time, _)| *time >= since)?;
    let own = process.sockets();
    let mut all = sockets::streams().into_iter();
    (!all.any(|socket| socket.is_listening && own.contains(&socket.inode))).then_some(process)
}
