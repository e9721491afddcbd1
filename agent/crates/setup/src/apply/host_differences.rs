//! Lists how a joining host differs from a member's, before the plan can stop at the first thing that is missing.

use std::io;

use basic_agent_mirror::comparison::{self, Description, DifferenceKind, Item};
use basic_agent_mirror::system::apt;

use crate::error::Result;
use crate::plan::{Origin, Request};
use crate::{Operator, block_on, shown};

pub(super) fn show(request: &Request, output: &mut dyn Operator) -> Result<()> {
    let (Some(contact), Origin::Cluster(choices)) = (&request.contact, &request.origin) else {
        return Ok(());
    };
    let settings = crate::configure::edits::parse(&choices.settings)?;
    let mirror = settings
        .get("app")
        .and_then(|app| app.get("mirror")?.as_bool());
    // The mirror brings what is missing.
    if mirror == Some(true) && request.is_service && apt::is_present() {
        return Ok(());
    }
    let dismissed = dismissed(&choices.settings)?;
    let compared =
        block_on(comparison::ask(&contact.connector, contact.address))?.and_then(|theirs| {
            Ok(Description::like(&theirs)
                .map_err(io::Error::other)?
                .differences(&theirs, &dismissed))
        });
    let differences = match compared {
        Ok(differences) => differences,
        // The member's app does not depend on its host.
        Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(()),
        Err(error) => {
            output.remark(&format!("warning: this host's packages and settings are not compared with the cluster's: {}", shown(&error.to_string())));
            return Ok(());
        }
    };
    if !differences.is_empty() {
        output.remark(
            "warning: the app may not work the same here. Compared with the cluster, this host",
        );
    }
    let mut packages = Vec::new();
    for difference in &differences {
        output.remark(&format!("  - {}", shown(&difference.to_string())));
        if let (Item::Package(name), DifferenceKind::Missing) = (&difference.item, &difference.kind)
        {
            packages.push(name.as_str());
        }
    }
    if !packages.is_empty() {
        output.remark(&format!(
            "  next: sudo apt install {}",
            shown(&packages.join(" "))
        ));
    }
    Ok(())
}

/// `[app] dismiss` of the cluster's settings.
pub(crate) fn dismissed(settings: &str) -> Result<Vec<String>> {
    let settings = crate::configure::edits::parse(settings)?;
    let entries = settings
        .get("app")
        .and_then(|app| app.get("dismiss")?.as_array());
    Ok(entries
        .into_iter()
        .flatten()
        .filter_map(|entry| Some(entry.as_str()?.to_owned()))
        .collect())
}
