//! Recognises a command that only asks a container engine to run something.

/// The options of `compose up` that take the next word as their value.
const VALUE_OPTIONS: [&str; 8] = [
    "--attach",
    "--exit-code-from",
    "--no-attach",
    "--pull",
    "--scale",
    "--timeout",
    "--wait-timeout",
    "-t",
];

/// The command that kills the containers of `compose up`, or of `run --name`. It keeps the words before the verb, which
/// choose the user, the engine and the project.
pub(super) fn kill_command(words: &[String]) -> Option<Vec<String>> {
    let is_client = |word: &String| {
        let name = word.rsplit('/').next().unwrap_or_default();
        matches!(name.trim_end_matches("-compose"), "docker" | "podman")
    };
    let client = words.iter().position(is_client)?;
    let verb = client + (words[client..].iter()).position(|word| word == "up" || word == "run")?;
    let is_compose = words[client..verb]
        .iter()
        .any(|word| word.ends_with("compose"));
    let mut rest = words[verb + 1..].iter();
    let mut command = [&words[..verb], &["kill".to_owned()]].concat();
    match (is_compose, words[verb].as_str()) {
        (true, "up") => {
            while let Some(word) = rest.next() {
                if VALUE_OPTIONS.contains(&word.as_str()) {
                    rest.next();
                } else if !word.starts_with('-') {
                    command.push(word.clone());
                }
            }
        }
        (false, "run") => {
            let option = rest.find(|word| *word == "--name" || word.starts_with("--name="))?;
            let name = option.strip_prefix("--name=");
            command.push(name.or(rest.next().map(String::as_str))?.to_owned());
        }
        _ => return None,
    }
    Some(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_of_an_engine_has_a_kill_command() {
        for (command, expected) in [
            ("docker-compose up", Some("docker-compose kill")),
            (
                "self run-as -- /usr/bin/docker compose -f a.yaml up -t 5 --no-deps web worker",
                Some("self run-as -- /usr/bin/docker compose -f a.yaml kill web worker"),
            ),
            (
                "podman run --rm --name shop image",
                Some("podman kill shop"),
            ),
            ("docker run --name=shop image", Some("docker kill shop")),
            ("docker run image", None),
            ("./server up", None),
        ] {
            let words = Vec::from_iter(command.split(' ').map(str::to_owned));
            let found = kill_command(&words).map(|words| words.join(" "));
            assert_eq!(found.as_deref(), expected, "{command}");
        }
    }
}
