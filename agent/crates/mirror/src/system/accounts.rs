//! Decides how a host's users and groups follow the writer's. No IO.
//!
//! Accounts are matched by name. Whatever the writer grants is granted everywhere, and whatever it withdraws ends
//! everywhere. A login that only this host had stays as it is, because its operator may have no other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

const LOCKED: &str = "!";
const NO_LOGIN: &str = "/usr/sbin/nologin";
/// The numbers below this are those of system accounts.
pub(super) const FIRST_PERSON: u32 = 1000;

/// A host's own logins, as they were before its first snapshot of the whole server.
pub(crate) type Logins = BTreeMap<String, User>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Accounts {
    pub(crate) users: BTreeMap<String, User>,
    /// Each with its number, which another host uses if it is free there.
    pub(super) groups: BTreeMap<String, u32>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct User {
    /// Another host uses this number if it is free there.
    pub(super) id: u32,
    pub(super) fields: BTreeMap<Field, String>,
    /// Its supplementary groups.
    pub(super) groups: BTreeSet<String>,
    /// The lines of its `~/.ssh/authorized_keys`.
    pub(super) keys: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Field {
    Comment,
    /// The day on which the account ends, or nothing.
    Expiry,
    Group,
    Home,
    /// The hash.
    Password,
    Shell,
}

#[derive(Debug, PartialEq)]
pub(super) enum Step<'a> {
    AddGroup(&'a str, u32),
    /// With its group and its home, and without a way to log in.
    AddUser(&'a str, &'a User),
    Set(&'a str, Field, &'a str),
    Join(&'a str, &'a str),
    Leave(&'a str, &'a str),
    Keys {
        user: &'a str,
        added: Vec<&'a str>,
        removed: Vec<&'a str>,
    },
    RemoveUser(&'a str),
}

impl User {
    pub(super) fn field(&self, field: Field) -> &str {
        self.fields.get(&field).map_or("", String::as_str)
    }

    /// Whether it has a shell.
    pub(super) fn can_log_in(&self) -> bool {
        let shell = self.field(Field::Shell);
        !["/nologin", "/false", "/sync"]
            .iter()
            .any(|end| shell.ends_with(end))
    }

    /// The keys that give access to it.
    fn valid_keys(&self) -> BTreeSet<&str> {
        let is_open = self.can_log_in() && self.field(Field::Expiry).is_empty();
        self.keys
            .iter()
            .filter(|_| is_open)
            .map(String::as_str)
            .collect()
    }
}

impl Accounts {
    /// This host's logins that give an access which the writer's accounts would not.
    pub(crate) fn own_logins(&self, writer: &Self) -> Logins {
        let is_own = |(name, user): &(&String, &User)| {
            let is_person = user.id == 0 || user.id >= FIRST_PERSON || !user.keys.is_empty();
            let is_covered = writer.users.get(*name).is_some_and(|theirs| {
                let fields = [Field::Expiry, Field::Home, Field::Password, Field::Shell];
                fields.iter().all(|it| user.field(*it) == theirs.field(*it))
                    && user.keys.is_subset(&theirs.keys)
                    && user.groups.is_subset(&theirs.groups)
            });
            is_person && user.can_log_in() && !is_covered
        };
        let own = self.users.iter().filter(is_own);
        own.map(|(name, user)| (name.clone(), user.clone()))
            .collect()
    }

    /// What this host publishes as the writer: its accounts without what is its own. An own login that is among the
    /// `owners` of the snapshot's files is published too, but gives no access.
    pub(super) fn shared(mut self, previous: &Self, own: &Logins, owners: &BTreeSet<&str>) -> Self {
        for (name, original) in own {
            let Some(mut user) = self.users.remove(name) else {
                continue;
            };
            let closed = User {
                fields: [(Field::Password, LOCKED), (Field::Shell, NO_LOGIN)]
                    .map(|(field, value)| (field, value.to_owned()))
                    .into(),
                ..User::default()
            };
            let published = match previous.users.get(name) {
                Some(published) => published,
                None if owners.contains(name.as_str()) => &closed,
                None => continue,
            };
            for (field, value) in &published.fields {
                if user.field(*field) == original.field(*field) {
                    user.fields.insert(*field, value.clone());
                }
            }
            user.keys
                .retain(|key| !original.keys.contains(key) || published.keys.contains(key));
            user.groups.retain(|group| {
                !original.groups.contains(group) || published.groups.contains(group)
            });
            self.users.insert(name.clone(), user);
        }
        self
    }

    /// These accounts without the access that `later` ones withdraw, and without anything that those grant. A deleted user
    /// is only locked, because its files keep their owner until the snapshot is installed.
    pub(crate) fn withdrawn_by(&self, later: &Self) -> Self {
        let deleted = User {
            fields: [(Field::Password, LOCKED.to_owned())].into(),
            ..User::default()
        };
        let mut rest = self.clone();
        for (name, user) in &mut rest.users {
            let now = later.users.get(name).unwrap_or(&deleted);
            user.groups.retain(|group| now.groups.contains(group));
            user.keys.retain(|key| now.keys.contains(key));
            let restrictions = [
                (Field::Password, is_usable(user.field(Field::Password))),
                (Field::Expiry, user.field(Field::Expiry).is_empty()),
                (Field::Shell, !now.can_log_in()),
            ];
            for (field, applies) in restrictions {
                let value = now.fields.get(&field).filter(|_| applies);
                user.fields
                    .extend(value.map(|value| (field, value.clone())));
            }
        }
        rest
    }

    /// What takes this host from the accounts of its last snapshot, `base`, to those of the next. What was withdrawn on
    /// this host since stays so, unless `base` is empty.
    pub(super) fn steps<'a>(
        &'a self,
        base: &'a Self,
        target: &'a Self,
        own: &Logins,
    ) -> Vec<Step<'a>> {
        let mut steps = Vec::new();
        // A user's private group goes with that user, so removals come first.
        for (name, before) in &base.users {
            match self.users.get(name) {
                Some(user) if !target.users.contains_key(name) => {
                    steps.extend(withdrawal(name, user, before, own.get(name)));
                }
                _ => {}
            }
        }
        let missing = target
            .groups
            .iter()
            .filter(|(name, _)| !self.groups.contains_key(*name));
        steps.extend(missing.map(|(name, id)| Step::AddGroup(name, *id)));
        for (name, wanted) in &target.users {
            let user = self.users.get(name);
            if user.is_none() {
                steps.push(Step::AddUser(name, wanted));
            }
            let before = base.users.get(name);
            // A user that was deleted here returns only as the owner of files.
            if user.is_none() && before.is_some() {
                continue;
            }
            let change = Change {
                name,
                user,
                before,
                wanted,
                is_own: user.is_some() && own.contains_key(name),
            };
            steps.extend(change.fields().chain(change.groups()).chain(change.keys()));
        }
        steps
    }
}

impl Step<'_> {
    pub(super) fn user(&self) -> Option<&str> {
        match *self {
            Self::AddGroup(..) => None,
            Self::AddUser(user, _)
            | Self::Set(user, ..)
            | Self::Join(user, _)
            | Self::Leave(user, _)
            | Self::Keys { user, .. }
            | Self::RemoveUser(user) => Some(user),
        }
    }
}

/// One user on this host, in the host's last snapshot, and in the next.
#[derive(Clone, Copy)]
struct Change<'a> {
    name: &'a str,
    user: Option<&'a User>,
    before: Option<&'a User>,
    wanted: &'a User,
    is_own: bool,
}

impl<'a> Change<'a> {
    fn fields(self) -> impl Iterator<Item = Step<'a>> {
        let is_due = move |(field, value): &(&Field, &String)| {
            let Some(user) = self.user else {
                return !matches!(field, Field::Group | Field::Home)
                    && (!value.is_empty() || matches!(field, Field::Shell));
            };
            let present = user.field(**field);
            let before = self.before.map(|before| before.field(**field));
            let follows = if self.is_own {
                // A password that this host shared with the writer is not its own.
                let is_locked = !is_usable(value) && self.before.is_some_and(has_personal_password);
                **field == Field::Password
                    && is_usable(present)
                    && (before == Some(present) || is_locked)
            } else {
                before != Some(value.as_str())
            };
            follows && present != value.as_str()
        };
        let due = self.wanted.fields.iter().filter(is_due);
        due.map(move |(field, value)| Step::Set(self.name, *field, value))
    }

    fn groups(self) -> impl Iterator<Item = Step<'a>> {
        let has = move |group: &String| self.user.is_some_and(|user| user.groups.contains(group));
        let had = move |group: &String| self.before.is_some_and(|user| user.groups.contains(group));
        let joined = self
            .wanted
            .groups
            .iter()
            .filter(move |group| !has(group) && !had(group));
        let before = self.before.into_iter().flat_map(|before| &before.groups);
        let left = before.filter(move |group| has(group) && !self.wanted.groups.contains(*group));
        joined
            .map(move |group| Step::Join(self.name, group))
            .chain(left.map(move |group| Step::Leave(self.name, group)))
    }

    fn keys(self) -> Option<Step<'a>> {
        // An own login keeps its shell, so the keys of an account that the writer has closed must go.
        let keys_of = |user: &'a User| {
            if self.is_own {
                user.valid_keys()
            } else {
                user.keys.iter().map(String::as_str).collect()
            }
        };
        let before = self.before.map(keys_of).unwrap_or_default();
        keys_step(self.name, self.user, &before, &keys_of(self.wanted))
    }
}

/// For a user that the writer has deleted. An account without a login stays, because a program of this host may run as it.
fn withdrawal<'a>(
    name: &'a str,
    user: &'a User,
    before: &'a User,
    original: Option<&User>,
) -> Vec<Step<'a>> {
    let keys = before.keys.iter().map(String::as_str).collect();
    let mut steps = Vec::from_iter(keys_step(name, Some(user), &keys, &BTreeSet::new()));
    if original.is_none() && user.id != 0 && user.can_log_in() {
        steps.push(Step::RemoveUser(name));
        return steps;
    }
    let password = user.field(Field::Password);
    if is_usable(password)
        && (password == before.field(Field::Password) || has_personal_password(before))
    {
        steps.push(Step::Set(name, Field::Password, LOCKED));
    }
    let granted = user.groups.intersection(&before.groups);
    let left = granted.filter(|group| original.is_none_or(|own| !own.groups.contains(*group)));
    steps.extend(left.map(|group| Step::Leave(name, group)));
    steps
}

fn is_usable(password: &str) -> bool {
    !password.starts_with(['!', '*'])
}

/// Whether it is a person's login with a password. A host's account of that name is taken for the same person's, whose hash may
/// differ only in its salt. Each provider gives root a password of its own.
fn has_personal_password(user: &User) -> bool {
    user.id != 0 && user.can_log_in() && is_usable(user.field(Field::Password))
}

fn keys_step<'a>(
    name: &'a str,
    user: Option<&User>,
    before: &BTreeSet<&'a str>,
    wanted: &BTreeSet<&'a str>,
) -> Option<Step<'a>> {
    let has = |key: &str| user.is_some_and(|user| user.keys.contains(key));
    let added = Vec::from_iter(wanted.difference(before).copied().filter(|key| !has(key)));
    let removed = Vec::from_iter(before.difference(wanted).copied().filter(|key| has(key)));
    (!added.is_empty() || !removed.is_empty()).then_some(Step::Keys {
        user: name,
        added,
        removed,
    })
}

/// It leaves the password out.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line is `NAME ID SHELL PASSWORD`, and then `+GROUP` and `@KEY`.
    fn accounts(lines: &[&str]) -> Accounts {
        let user = |line: &&str| {
            let words = Vec::from_iter(line.split(' '));
            let marked = |mark| {
                words
                    .iter()
                    .filter_map(move |it| Some(it.strip_prefix(mark)?.to_owned()))
            };
            let user = User {
                id: words[1].parse().unwrap(),
                fields: [
                    (Field::Shell, format!("/{}", words[2])),
                    (Field::Password, words[3].to_owned()),
                ]
                .into(),
                groups: marked('+').collect(),
                keys: marked('@').collect(),
            };
            (words[0].to_owned(), user)
        };
        Accounts {
            users: lines.iter().map(user).collect(),
            ..Accounts::default()
        }
    }

    /// A host that gets snapshots.
    struct Host {
        accounts: Accounts,
        base: Accounts,
        own: Logins,
    }

    impl Host {
        fn new(own: &[&str], first: &[&str]) -> Self {
            let mut host = Self {
                own: accounts(own).own_logins(&accounts(first)),
                accounts: accounts(own),
                base: Accounts::default(),
            };
            host.follow(first);
            host
        }

        fn follow(&mut self, lines: &[&str]) {
            let target = accounts(lines);
            let before = self.accounts.clone();
            let users = &mut self.accounts.users;
            for step in before.steps(&self.base, &target, &self.own) {
                match step {
                    Step::AddGroup(..) => {}
                    Step::AddUser(name, user) => users.entry(name.into()).or_default().id = user.id,
                    Step::RemoveUser(name) => drop(users.remove(name)),
                    Step::Set(name, field, value) => drop(
                        users
                            .get_mut(name)
                            .unwrap()
                            .fields
                            .insert(field, value.into()),
                    ),
                    Step::Join(name, group) => {
                        users.get_mut(name).unwrap().groups.insert(group.into());
                    }
                    Step::Leave(name, group) => {
                        users.get_mut(name).unwrap().groups.remove(group);
                    }
                    Step::Keys {
                        user,
                        added,
                        removed,
                    } => {
                        let keys = &mut users.get_mut(user).unwrap().keys;
                        keys.extend(added.into_iter().map(str::to_owned));
                        keys.retain(|key| !removed.contains(&key.as_str()));
                    }
                }
            }
            assert_eq!(self.accounts.steps(&self.base, &target, &self.own), []);
            self.base = target;
        }

        fn assert_has(&self, lines: &[&str]) {
            assert!(
                self.accounts == accounts(lines),
                "{}",
                serde_json::json!(self.accounts)
            );
        }

        fn shared(&self, owners: &[&str]) -> Accounts {
            let owners = owners.iter().copied().collect();
            self.accounts.clone().shared(&self.base, &self.own, &owners)
        }
    }

    #[test]
    fn what_the_writer_grants_and_withdraws_reaches_a_host() {
        let first = [
            "ann 1000 bash one +sudo @a @b",
            "bob 1001 bash two",
            "www 33 bash *",
        ];
        let mut host = Host::new(&["www 33 nologin *"], &first);
        host.assert_has(&first);
        let second = ["ann 1000 zsh three +adm @b @c", "www 33 nologin *"];
        host.follow(&second);
        host.assert_has(&second);
    }

    #[test]
    fn only_withdrawals_go_ahead_of_their_snapshot() {
        let installed = accounts(&[
            "ann 1000 bash one +sudo @a @b",
            "bob 1001 bash two +adm @b",
            "cat 1002 nologin !",
            "dan 1003 bash four @d",
        ]);
        let later = accounts(&[
            "ann 1000 zsh new +adm @b @c",
            "cat 1002 bash three @c",
            "dan 1003 nologin four @d",
            "eve 1004 bash five",
        ]);
        let expected = accounts(&[
            "ann 1000 bash new @b",
            "bob 1001 bash !",
            "cat 1002 nologin !",
            "dan 1003 nologin four @d",
        ]);
        assert!(installed.withdrawn_by(&later) == expected);
    }

    #[test]
    fn a_host_keeps_the_logins_and_the_keys_that_it_had() {
        let own = [
            "root 0 bash mine @m",
            "ops 1000 bash ! +sudo @m @team",
            "only 1001 bash x",
        ];
        let mut host = Host::new(&own, &["root 0 bash theirs @t", "ops 1000 bash ! @team"]);
        host.assert_has(&["root 0 bash mine @m @t", own[1], own[2]]);
        host.follow(&["root 0 bash other", "ops 1000 nologin ! @team"]);
        host.assert_has(&[own[0], "ops 1000 bash ! +sudo @m", own[2]]);
        host.follow(&["root 0 nologin !"]);
        host.assert_has(&[own[0], "ops 1000 bash ! +sudo @m", own[2]]);
    }

    #[test]
    fn an_access_that_both_hosts_had_ends_with_the_writers() {
        let both = [
            "root 0 bash same @team",
            "gone 1000 bash same @team",
            "sshd 105 nologin !",
        ];
        let mut host = Host::new(&["root 0 bash same @team @m", both[1], both[2]], &both);
        host.follow(&["root 0 bash new"]);
        host.assert_has(&["root 0 bash new @m", both[2]]);
    }

    #[test]
    fn a_persons_password_ends_with_the_writers_although_its_hash_differs() {
        let own = [
            "root 0 bash mine",
            "ann 1000 bash salt1 @m",
            "bob 1001 bash salt1",
        ];
        let mut host = Host::new(
            &own,
            &[
                "root 0 bash theirs",
                "ann 1000 bash salt2",
                "bob 1001 bash salt2",
            ],
        );
        host.assert_has(&own);
        host.follow(&["root 0 bash !theirs", "ann 1000 bash !salt2"]);
        host.assert_has(&[own[0], "ann 1000 bash !salt2 @m", "bob 1001 bash !"]);
    }

    #[test]
    fn what_a_lost_writer_has_withdrawn_stays_withdrawn_there_until_an_operator_decides() {
        let published = ["ann 1000 bash one +sudo @a @b", "bob 1001 bash two @b"];
        let mut host = Host::new(&[], &published);
        host.accounts = accounts(&["ann 1000 bash ! @a"]);
        host.follow(&published);
        assert!(host.accounts.users["ann"] == accounts(&["ann 1000 bash ! @a"]).users["ann"]);
        assert!(
            host.accounts.users["bob"].keys.is_empty()
                && host.accounts.users["bob"].fields.is_empty()
        );
        host.base = Accounts::default();
        host.follow(&published);
        host.assert_has(&published);
    }

    #[test]
    fn a_new_writer_publishes_its_changes_and_not_its_own_logins() {
        let first = ["root 0 bash theirs @t"];
        let mut host = Host::new(
            &["root 0 bash mine @m", "only 1000 bash x +sudo @m"],
            &first,
        );
        assert!(host.shared(&[]) == accounts(&first));
        let owner = &host.shared(&["only"]).users["only"];
        assert!(!owner.can_log_in() && owner.keys.is_empty() && owner.groups.is_empty());
        assert_eq!(owner.field(Field::Password), LOCKED);
        host.accounts
            .users
            .extend(accounts(&["root 0 bash changed @m @new"]).users);
        assert!(host.shared(&[]) == accounts(&["root 0 bash changed @new"]));
    }
}
