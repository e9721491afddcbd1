//! The settings that change what the app's statements do. Each server has them from its own host. No IO.

use std::collections::BTreeMap;

use basic_database_types::Error;

use super::advice;

/// The effective values by name. A time zone is given as its offsets in winter and summer, because it has many names.
pub(crate) type Behavior = BTreeMap<String, String>;

/// Names the values in which a standby differs from the writer. One that either server does not report is skipped.
pub(crate) fn difference(standby: &Behavior, writer: &Behavior) -> Option<Error> {
    let describe = |(name, own): (&String, &String)| {
        let other = writer.get(name).filter(|other| *other != own)?;
        Some(format!("{name} is '{own}' instead of '{other}'"))
    };
    advice(
        &Vec::from_iter(standby.iter().filter_map(describe)),
        "its server's settings differ from the writer's, so a failover would change what the app's statements do",
        "give all hosts the same server configuration, time zone and operating system release, and restart the agents one at a time; SET GLOBAL and ALTER SYSTEM change only one server",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_both_servers_report_are_compared() {
        let of = |values: &[(&str, &str)]| {
            Behavior::from_iter(values.iter().map(|it| (it.0.to_owned(), it.1.to_owned())))
        };
        let writer = of(&[("sql_mode", ""), ("time_zone", "+08:00")]);
        let same = of(&[("ssl", "on"), ("time_zone", "+08:00")]);
        assert_eq!(difference(&same, &writer), None);
        let other = of(&[("sql_mode", ""), ("time_zone", "+00:00")]);
        let message = difference(&other, &writer).unwrap().message;
        assert!(message.ends_with(": time_zone is '+00:00' instead of '+08:00'"));
    }
}
