//! The commands that a finding advises, and its dismissal by `[app] dismiss`.

use std::path::Path;

use basic_agent_types::finding::Finding;

/// The command that changes a setting on every node, for a hint.
pub fn configure(flag: &str, argument: &str) -> String {
    let argument = match argument.split_once('=') {
        // A comma would separate two items, unless the list is TOML.
        Some((key, value)) if flag == "--add" && value.contains(',') => {
            let list = toml_edit::Array::from_iter([value]).to_string();
            format!("{key}={}", quoted(list.as_ref()))
        }
        Some((key, value)) => format!("{key}={}", quoted(value.as_ref())),
        None => argument.to_owned(),
    };
    format!("`sudo basic-agent configure {flag} {argument}`")
}

/// A path as one word for a shell.
pub fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let plain =
        |c: char| c.is_alphanumeric() || matches!(c, '/' | '.' | '_' | '-' | '+' | ':' | '@');
    if !text.is_empty() && text.chars().all(plain) {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Whether `[app] dismiss` names a finding's subject, or a directory above it.
pub fn is_dismissed(finding: &Finding, dismissed: &[String]) -> bool {
    let subject = Path::new(finding.subject.as_deref().unwrap_or_default());
    dismissed.iter().any(|entry| subject.starts_with(entry))
}

pub fn with_dismissal(finding: Finding) -> Finding {
    let subject = finding.subject.as_deref().unwrap_or_default();
    let command = configure("--add", &format!("app.dismiss={subject}"));
    let next = format!(
        "{}. If that is not needed, add it to [app] dismiss with {command}",
        finding.next
    );
    finding.next(next)
}
