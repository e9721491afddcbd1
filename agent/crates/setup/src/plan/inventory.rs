//! Shows the places that the planned settings do not replicate.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use basic_agent_mirror::coverage::{Inspector, is_dismissed};
use basic_agent_mirror::inspect::app::Hidden;
use basic_agent_mirror::inventory::scan::Scan;
use basic_agent_mirror::inventory::{self, Inventory};
use basic_agent_mirror::system::apt;
use basic_agent_types::finding::Finding;
use basic_agent_types::inspection::{InventoryClass as Class, InventoryEntry as Entry};
use parking_lot::Mutex;

use super::decisions::Plan;
use super::{Origin, Request, Result};
use crate::node::NewNode;

/// The places that one line of the plan names.
const LISTED_MAX: usize = 12;
/// The open places that the plan shows. `status` has the others.
const OPEN_MAX: usize = 20;

/// The inventory of a node that is yet to be set up.
struct Preview {
    entries: Vec<Entry>,
    /// Without the dismissed ones.
    findings: Vec<Finding>,
    hidden: Option<Hidden>,
    listeners: Vec<crate::public::listeners::Listener>,
    inventory: Arc<Mutex<Inventory>>,
    /// An account of the app whose files cannot be told from other programs'.
    shared_account: Option<String>,
}

/// Adds the inventory to the plan.
pub(crate) fn review(request: &Request, plan: &mut Plan, node: &NewNode) -> Result<()> {
    let preview = Preview::of(plan, node);
    // The set-up restarts the app, after which the age of a file no longer tells. Another host's files are set aside.
    if matches!(request.origin, Origin::App) {
        let file = preview.inventory.lock().to_file();
        plan.secrets
            .push(file.map_err(|it| crate::Error::Other(Box::new(it)))?);
    }
    plan.listeners.clone_from(&preview.listeners);
    list(request, plan, preview);
    Ok(())
}

/// Like [`review`], for a plan that is only shown.
pub(super) fn describe(request: &Request, plan: &mut Plan, node: &NewNode) {
    list(request, plan, Preview::of(plan, node));
}

fn list(request: &Request, plan: &mut Plan, preview: Preview) {
    if preview.inventory.lock().adopts {
        // The mirror copies what the plan has not chosen, so nothing is left out, and no scan has to be complete.
        plan.found(
            "data",
            "whatever else the app writes",
            "it is replicated from its first write on",
        );
        return list_open(plan, &preview);
    }
    list_left_out(plan, &preview.entries);
    list_open(plan, &preview);
    for scan in plan.scans.all() {
        if let Some(gap) = &scan.gap {
            plan.note(format!(
                "the scan for the files of {} is incomplete, because {gap}",
                scan.account
            ));
        }
    }
    if let Some(account) = preview.shared_account {
        plan.note(format!("the app runs as {account}, so some of its older files may have been taken for other programs'. If its data is also in a directory that is not named above, give all of them with --directory"));
    }
    // The plan has named every other cause already.
    if let (Some(error @ Hidden::Engine(_)), Origin::App) = (preview.hidden, &request.origin) {
        plan.note(format!("the app was not inspected, because {error}"));
    }
}

impl Preview {
    fn of(plan: &Plan, node: &NewNode) -> Self {
        let mut inspector = Inspector::with(node.settings.clone(), plan.installation.clone());
        inspector
            .inventory
            .lock()
            .set_dismissed(&node.settings.dismiss);
        let adopts = node.settings.mirror && node.settings.may_adopt_paths() && apt::is_present();
        inspector.inventory.lock().adopts = adopts;
        let hidden = inspector.sample().err();
        let scans = plan.scans.all();
        for scan in &scans {
            inspector
                .inventory
                .lock()
                .note_scan(scan, &inspector.clues());
        }
        if !scans.is_empty() {
            inspector
                .inventory
                .lock()
                .note_complete(scans.iter().map(|it| &**it));
        }
        let dismissed = &node.settings.dismiss;
        let mut findings = inspector.findings();
        findings.retain(|it| !is_dismissed(it, dismissed));
        let mut entries = inspector.entries();
        entries
            .iter_mut()
            .for_each(|it| inventory::apply_dismissals(it, dismissed));
        let shared = inspector
            .accounts()
            .into_iter()
            .find(|it| !Scan::can_tell(it));
        Self {
            entries,
            findings,
            hidden,
            listeners: inspector.listeners(),
            inventory: inspector.inventory,
            shared_account: shared.map(|it| it.name),
        }
    }
}

/// One line for each reason.
fn list_left_out(plan: &mut Plan, entries: &[Entry]) {
    let mut places = std::mem::take(&mut plan.left_out);
    for entry in entries
        .iter()
        .filter(|it| matches!(it.class, Class::Code | Class::Dismissed))
    {
        let place = PathBuf::from(&entry.place);
        if !places.keys().any(|known| place.starts_with(known)) {
            places.insert(place, entry.reason.clone());
        }
    }
    let is_decided = |place: &PathBuf| {
        let mut others = entries
            .iter()
            .filter(|it| matches!(it.class, Class::Replicated | Class::Open));
        others.any(|it| place.starts_with(&it.place))
    };
    let mut by_reason = BTreeMap::<&str, Vec<String>>::new();
    for (place, why) in places.iter().filter(|(place, _)| !is_decided(place)) {
        by_reason
            .entry(why)
            .or_default()
            .push(place.display().to_string());
    }
    for (why, mut places) in by_reason {
        if places.len() > LISTED_MAX {
            let more = places.split_off(LISTED_MAX).len();
            places.push(format!("and {more} more"));
        }
        plan.found("left out", places.join(" "), why);
    }
}

fn list_open(plan: &mut Plan, preview: &Preview) {
    for finding in preview.findings.iter().take(OPEN_MAX) {
        let subject = finding.subject.as_deref().unwrap_or_default();
        if preview
            .entries
            .iter()
            .any(|it| it.class == Class::Open && it.place == subject)
        {
            plan.found("open", subject, &finding.evidence);
        }
        plan.note(format!(
            "{}, and stays a warning: {}",
            finding.fact, finding.next
        ));
    }
    if preview.findings.len() > OPEN_MAX {
        let more = preview.findings.len() - OPEN_MAX;
        plan.note(format!(
            "{more} more places are open; `status` will name them"
        ));
    }
}
