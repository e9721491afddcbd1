use std::time::Duration;

use super::*;

fn shell(script: &str) -> Program {
    let mut shell = Program::new("sh");
    shell.args(["-c", script]);
    shell
}

fn start(script: &str) -> Running {
    shell(script).spawn(Stdio::piped(), Stdio::piped()).unwrap()
}

#[tokio::test]
async fn a_failure_has_the_status_and_both_outputs_whether_or_not_the_caller_blocks() {
    let script = "cat; echo ' no such table ' >&2; exit 3";
    for result in [shell(script).feed(b"row"), start(script).feed(b"row").await] {
        let failure = result.unwrap_err();
        assert_eq!(failure.to_string(), "no such table");
        let Failure::Exit { status, output, .. } = failure else {
            panic!("{failure:?}");
        };
        assert_eq!(status.code(), Some(3));
        assert_eq!(output, "row");
    }
}

#[test]
fn a_missing_program_keeps_the_kind_of_its_error() {
    let failure = Program::new("/no/such/program").run().unwrap_err();
    assert_eq!(io::Error::from(failure).kind(), io::ErrorKind::NotFound);
}

#[test]
fn a_filter_removes_inherited_variables_but_not_those_that_are_set() {
    let mut program = Program::new("/usr/bin/env");
    assert!(program.run().unwrap().contains("PATH="));
    program.inherit(|_| false).env("BASIC_AGENT_NODE_ID", "n1");
    assert_eq!(program.run().unwrap(), "BASIC_AGENT_NODE_ID=n1\n");
}

#[test]
fn the_agents_own_variables_are_withheld() {
    let inherits = Program::new("env").without_settings().inherits;
    assert!(!inherits("BASIC_AGENT_PEER_SECRET".as_ref()));
    assert!(inherits("PATH".as_ref()));
}

#[test]
fn only_another_user_needs_setpriv() {
    let own = rustix::process::geteuid().as_raw();
    let mut program = Program::new("/bin/psql");
    program.arg("-X").user(own, 5);
    assert_eq!(Vec::from_iter(program.words()), ["/bin/psql", "-X"]);
    program.user(own + 1, 5).parent_death_signal("KILL");
    let line = Vec::from_iter(program.words()).join(" ".as_ref());
    let expected = format!(
        "setpriv --reuid={} --regid=5 --init-groups -- setpriv --pdeathsig=KILL -- /bin/psql -X",
        own + 1
    );
    assert_eq!(line, *expected);
    assert_eq!(program.name(), "psql");
}

#[tokio::test]
async fn full_pipes_block_nothing_and_only_the_end_of_the_errors_is_kept() {
    let script = "yes first | head -c 3000000 >&2; cat; echo last >&2; exit 1";
    let failure = start(script).feed(&vec![b'x'; 1 << 20]).await.unwrap_err();
    let Failure::Exit { output, errors, .. } = failure else {
        panic!("{failure:?}");
    };
    assert_eq!(output.len(), 1 << 20);
    assert_eq!(errors.len(), 1 << 20);
    assert_eq!(last_lines(&errors, 2), ["first", "last"]);
}

#[tokio::test]
async fn a_program_is_killed_at_its_time_limit() {
    let slow = shell("exec sleep 600");
    let result = slow.deliver(b"", Duration::from_millis(50)).await;
    assert!(
        matches!(result, Err(Failure::TimedOut { .. })),
        "{result:?}"
    );
}
