//! The units that stop with those that the agent takes over, and must run again afterwards.

use crate::error::{Result, refuse};
use crate::systemd::{service, units};

/// Finds the active ones. `managed` are the units that the agent will start, and `servers` those that it replaces.
pub(super) fn find(managed: &[String], servers: &[String]) -> Result<Vec<String>> {
    let mut stopped = [managed, servers].concat();
    let taken = stopped.len();
    let mut next = 0;
    while let Some(unit) = stopped.get(next) {
        let dependents = units::property(unit, "RequiredBy,BoundBy,RequisiteOf,ConsistsOf");
        for dependent in dependents.split_whitespace() {
            // Starting a target would also start the app, on a standby too.
            let is_new = !stopped.iter().any(|it| it == dependent)
                && !dependent.ends_with(".target")
                && dependent != service::UNIT;
            if is_new && units::property(dependent, "ActiveState") == "active" {
                stopped.push(dependent.to_owned());
            }
        }
        next += 1;
    }
    let bystanders = stopped.split_off(taken);
    for unit in managed.iter().chain(&bystanders) {
        let is_bound = |server: &&String| units::depends(unit, "BindsTo,Requisite", server);
        if let Some(server) = servers.iter().find(is_bound) {
            return Err(refuse(
                format!("{unit} cannot run without {server}, whose server the agent would run"),
                format!("change BindsTo= or Requisite= to Requires= in {unit}"),
            ));
        }
    }
    Ok(bystanders)
}
