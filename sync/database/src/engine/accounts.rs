//! The server's accounts in a backup, as the engine's own statements, and their restoration.
//!
//! A restore creates the accounts that are missing. An existing account keeps its password and privileges, so that a
//! rollback neither locks the agent out nor revives a password that was changed.

use basic_database_types::Restored;
use serde::{Deserialize, Serialize};

use crate::engine::Session;

/// A user or a role.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Account {
    /// The name, as SQL writes it.
    pub(crate) name: String,
    /// The name with which the account logs in, if the engine tells accounts apart by host.
    pub(crate) user: Option<String>,
    /// The statement that creates the account, with its password and limits. Empty for a built-in one, such as PUBLIC.
    pub(crate) create: String,
    pub(crate) grants: Vec<String>,
    /// The defaults of the account's sessions, which an existing account receives too.
    pub(crate) settings: Vec<String>,
}

impl Account {
    /// Whether the agent, whose user is `own`, could log in as this account.
    fn is_own(&self, own: &str) -> bool {
        match &self.user {
            Some(user) => user == own || user.is_empty(),
            None => self.name == format!("\"{}\"", own.replace('"', "\"\"")),
        }
    }
}

/// How the accounts differ from the backup's after a rollback of the whole server.
pub(crate) struct Kept {
    /// The names of the accounts that had been dropped, and return.
    pub(crate) returned: Vec<String>,
    /// See [`differences`].
    pub(crate) omitted: Vec<String>,
}

/// Describes the accounts of a backup that exist with another password or other privileges. `own` is the user of the agent.
pub(crate) fn differences(wanted: &[Account], current: &[Account], own: &str) -> Vec<String> {
    let has_changed = |account: &&Account| {
        let present = current.iter().find(|it| it.name == account.name);
        present.is_some_and(|it| it.create != account.create || it.grants != account.grants)
    };
    let describe = |Account { name, .. }: &Account| {
        format!(
            "the password and privileges of {name}, which exists and keeps its own; if a restored file has its earlier password, correct that file"
        )
    };
    let others = wanted.iter().filter(|it| !it.is_own(own));
    others.filter(has_changed).map(describe).collect()
}

/// A restore of accounts in progress.
#[derive(Default)]
pub(crate) struct Restoration<'a> {
    created: Vec<String>,
    omitted: Vec<String>,
    /// An account could not be created.
    has_failed: bool,
    /// The steps that have failed so far. A grant may need a table of the backup.
    pending: Vec<Step<'a>>,
}

struct Step<'a> {
    account: &'a Account,
    sql: &'a str,
    failure: String,
}

impl<'a> Restoration<'a> {
    /// Does what is possible before the database is loaded. `own` is the user of the agent.
    pub(crate) async fn begin(
        session: &dyn Session,
        wanted: &'a [Account],
        current: &[Account],
        own: &str,
    ) -> Self {
        let mut this = Self {
            omitted: differences(wanted, current, own),
            ..Self::default()
        };
        let mut missing = Vec::new();
        let mut settings = Vec::new();
        for account in wanted {
            let name = &account.name;
            match current.iter().find(|it| it.name == *name) {
                Some(it) => {
                    let changed = account
                        .settings
                        .iter()
                        .filter(|sql| !it.settings.contains(sql));
                    settings.extend(changed.map(|sql| Step::new(account, sql)));
                }
                None if account.is_own(own) => this.omitted.push(format!(
                    "the account {name}, which the server could choose instead of the agent's"
                )),
                None => missing.push(account),
            }
        }
        let creatable = missing.iter().filter(|it| !it.create.is_empty());
        let failed = run(
            session,
            creatable.map(|it| Step::new(it, &it.create)).collect(),
        )
        .await;
        this.has_failed = !failed.is_empty();
        missing.retain(|it| failed.iter().all(|step| step.account.name != it.name));
        this.omitted
            .extend(failed.iter().map(|step| step.describe("the account")));
        for account in missing {
            this.created
                .extend((!account.create.is_empty()).then(|| account.name.clone()));
            let rest = account.grants.iter().chain(&account.settings);
            settings.extend(rest.map(|sql| Step::new(account, sql)));
        }
        this.pending = run(session, settings).await;
        this
    }

    /// Does the rest, and adds the outcome to `restored`.
    pub(crate) async fn finish(self, session: &dyn Session, restored: &mut Restored) {
        let failed = run(session, self.pending).await;
        let describe = |step: &Step<'_>| step.describe("a privilege or setting of");
        restored.accounts = self.created;
        restored.omitted.extend(self.omitted);
        restored.omitted.extend(failed.iter().map(describe));
        restored.is_incomplete |= self.has_failed || !failed.is_empty();
    }
}

impl<'a> Step<'a> {
    fn new(account: &'a Account, sql: &'a str) -> Self {
        Self {
            account,
            sql,
            failure: String::new(),
        }
    }

    fn describe(&self, what: &str) -> String {
        format!("{what} {}: {}", self.account.name, self.failure)
    }
}

/// Returns the steps that fail in any order. An account may name a role that comes after it.
async fn run<'a>(session: &dyn Session, mut steps: Vec<Step<'a>>) -> Vec<Step<'a>> {
    loop {
        let count = steps.len();
        let mut failed = Vec::new();
        for step in steps {
            if let Err(error) = session.change(step.sql).await {
                // A syntax error quotes the statement, which may hold a password's hash.
                let failure = error
                    .message
                    .split(" near ")
                    .next()
                    .unwrap_or_default()
                    .to_owned();
                failed.push(Step { failure, ..step });
            }
        }
        if failed.len() == count {
            return failed;
        }
        steps = failed;
    }
}
