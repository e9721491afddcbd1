//! Puts the steps of a set-up in their order. No IO.

use super::facts::Facts;
use super::intent::{Intent, ServiceIntent};
use super::units::{self, UnitChanges};
use crate::error::Refusal;
use crate::steps::{
    ClaimDirectory, CreateDirectory, EnableAgent, Entry, Goal, Stage, StartUnits, Step, Task,
};

#[derive(Debug, Default)]
pub(crate) struct Sequence {
    pub(crate) entries: Vec<Entry>,
    /// Without `--service`, the steps that are left to the operator.
    pub(crate) by_hand: Vec<Step>,
    /// The units that a standby site leaves stopped until its promotion.
    pub(crate) postponed: Vec<String>,
}

pub(crate) fn plan(facts: &Facts, intent: &Intent) -> Result<Sequence, Vec<Refusal>> {
    let UnitChanges {
        app,
        servers,
        bystanders,
    } = units::decide(facts, &intent.app_units, &intent.server_units)?;
    let mut sequence = Sequence::default();
    sequence.add(Stage::Preparation, preparation(facts, intent));
    if intent.service.is_some() {
        sequence.add(Stage::Identity, [Step::Task(Task::HandOverFiles)]);
    }

    // The project's takeover creates such an account. This step shows it in the plan, and drops it once the project runs again.
    let account = intent
        .accounts
        .iter()
        .filter(|it| it.is_created_at_start)
        .cloned();
    sequence.add(
        Stage::Identity,
        account.map(Task::CreateAccount).map(Step::Task),
    );

    let mut app_steps = Vec::from_iter(intent.crontab.iter().cloned().map(Step::CommentOut));
    app_steps.push(Step::TakeUnits(app));
    sequence.add_or_leave(intent, Stage::App, app_steps);
    if intent.service.is_some() {
        let main = intent.main_process.clone();
        sequence.add(Stage::App, main.map(Task::ConfirmStopped).map(Step::Task));
    }
    let stops = intent.processes.iter().cloned();
    let stops = stops.map(|(process, relaunch)| Task::StopProcess { process, relaunch });
    let project = intent.project.clone().map(Task::TakeProject);
    sequence.add(Stage::App, stops.chain(project).map(Step::Task));

    let saving = intent
        .redis_dir
        .clone()
        .map(|data_dir| Task::SaveRedis { data_dir });
    let mut server_steps = Vec::from_iter(saving.map(Step::Task));
    server_steps.extend((!servers.units.is_empty()).then_some(Step::MaskUnits(servers)));
    sequence.add_or_leave(intent, Stage::Servers, server_steps);

    sequence.add(Stage::Agent, intent.site_reload.clone());
    let lines = intent.first_start.clone();
    sequence.add(Stage::Agent, [Step::Task(Task::LeaveWork { lines })]);
    sequence.add(Stage::Agent, intent.recovery.iter().cloned());
    match &intent.service {
        Some(service) => sequence.start(facts, service, intent, bystanders),
        None if bystanders.is_empty() => {}
        None => sequence
            .by_hand
            .push(Step::StartUnits(StartUnits(bystanders))),
    }
    Ok(sequence)
}

/// All that can be done, and all that can fail, while the site still runs.
fn preparation(facts: &Facts, intent: &Intent) -> Vec<Step> {
    let mut steps = Vec::new();
    if facts.is_data_dir_empty {
        steps.push(Step::ClaimDirectory(ClaimDirectory {
            path: intent.data_dir.clone(),
            existed: facts.missing(&intent.data_dir).is_empty(),
        }));
    }
    steps.extend(intent.node_files.iter().map(|it| it.step(facts)));
    let is_new_project = intent.has_project && !intent.is_first;
    steps.extend(is_new_project.then_some(Step::Task(Task::CreateContainers)));
    for directory in &intent.directories {
        let created = facts.missing(&directory.path);
        let (owner, mode) = (directory.owner, directory.mode);
        steps.extend(
            (!created.is_empty()).then_some(Step::CreateDirectory(CreateDirectory {
                created,
                owner,
                mode,
            })),
        );
    }
    steps.extend(intent.access.iter().cloned());
    steps.extend(intent.scripts.iter().cloned());
    steps.extend(is_new_project.then_some(Step::Task(Task::SetVolumeOwners)));
    let account = intent
        .accounts
        .iter()
        .filter(|it| !it.is_created_at_start)
        .cloned();
    steps.extend(account.map(Task::CreateAccount).map(Step::Task));
    let is_first = intent.is_first;
    steps.extend(
        intent
            .checks
            .then_some(Step::Task(Task::CheckNode { is_first })),
    );
    if intent.project.is_some() || is_new_project {
        steps.push(Step::Task(Task::CopyImages {
            version: intent.version.clone(),
            servers: intent.servers.clone(),
        }));
    }
    if let Some(service) = &intent.service {
        steps.extend(service.files.early_steps(facts));
        steps.extend(service.tries_server.then_some(Step::Task(Task::TryServer)));
    }
    steps.extend(intent.site.iter().cloned());
    steps
}

impl Sequence {
    /// The lines of the plan.
    pub(crate) fn describe(&self) -> Vec<String> {
        self.entries
            .iter()
            .flat_map(|it| it.step.action().describe())
            .collect()
    }

    fn add(&mut self, stage: Stage, steps: impl IntoIterator<Item = Step>) {
        self.entries
            .extend(steps.into_iter().map(|it| it.at(stage)));
    }

    /// Only `--service` changes the host's units and crontabs.
    fn add_or_leave(&mut self, intent: &Intent, stage: Stage, steps: Vec<Step>) {
        match intent.service {
            Some(_) => self.add(stage, steps),
            None => self.by_hand.extend(steps),
        }
    }

    fn start(
        &mut self,
        facts: &Facts,
        service: &ServiceIntent,
        intent: &Intent,
        bystanders: Vec<String>,
    ) {
        self.add(
            Stage::Agent,
            service.files.barriers().map(|it| it.step(facts)),
        );
        let is_first = intent.is_first;
        let mut data = service.data.clone();
        data.was_server = is_first && intent.recovery.is_empty();
        let data = Step::Task(Task::ManageData(data));
        self.add(Stage::Agent, [data, Step::EnableAgent(EnableAgent)]);
        let stage = if is_first {
            Stage::Agent
        } else {
            Stage::Member
        };
        self.add(stage, [Step::Task(Task::StartAgent)]);
        if service.goal == Goal::Responding {
            self.postponed = bystanders;
        } else if !bystanders.is_empty() {
            // They need the database, and the app's health may need them.
            let ready = Step::Task(Task::AwaitAgent(Goal::ReadyWithoutApp));
            self.add(stage, [ready, Step::StartUnits(StartUnits(bystanders))]);
        }
        self.add(stage, [Step::Task(Task::AwaitAgent(service.goal))]);
    }
}
