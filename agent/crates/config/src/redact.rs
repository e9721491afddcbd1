//! Hides the password in a database URL, a Go DSN or a `key=value` connection string.
//!
//! The text may be malformed and a password may contain any character, so in doubt more is hidden.

const SCHEMES: [&str; 4] = ["mysql://", "mariadb://", "postgres://", "postgresql://"];

/// `text` with `***` in place of whatever may be a password.
pub(super) fn redact(text: &str) -> String {
    let parameter = password_parameter(text);
    let (visible, tail) = parameter.map_or((text, ""), |start| (&text[..start], "***"));
    let scheme = SCHEMES.iter().find(|scheme| visible.starts_with(**scheme));
    let user = scheme.map_or(0, |scheme| scheme.len());
    let colon = visible[user..]
        .find(':')
        .filter(|_| !text.starts_with("sqlite:"));
    let Some(start) = colon.map(|colon| user + colon + 1) else {
        return format!("{visible}{tail}");
    };
    let before = &text[..start];
    match text.rfind('@') {
        Some(at) if at >= visible.len() => format!("{before}***"),
        Some(at) if at >= start => format!("{before}***{}{tail}", &visible[at..]),
        // `user:password`, with the host left out.
        None if !before.contains('[') && !starts_with_port(&text[start..]) => {
            format!("{before}***")
        }
        _ => format!("{visible}{tail}"),
    }
}

/// Where the value of the first parameter such as `password=` starts.
fn password_parameter(text: &str) -> Option<usize> {
    let text = text.to_ascii_lowercase();
    text.match_indices('=').find_map(|(equals, _)| {
        let key = text[..equals].trim_end();
        let names = ["password", "passwd", "pass", "pwd"];
        names
            .iter()
            .any(|name| key.ends_with(name))
            .then_some(equals + 1)
    })
}

fn starts_with_port(text: &str) -> bool {
    let port = text.split(['/', '?', ')', ',']).next();
    port.is_some_and(|port| port.parse::<u16>().is_ok())
}
