//! `quartet lock NAME -- COMMAND`.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, Stdio};

use serde_json::Value;
use testkit::eventually_blocking;

use super::{Cluster, WAIT_TIMEOUT};

/// Starts a shell script under the lock `job`, and returns the first line that it prints.
fn hold(cluster: &Cluster, ttl: &str, script: &str) -> (Child, String) {
    let mut command = cluster.command(&["lock", "--ttl", ttl, "job", "--", "sh", "-c", script]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    (child, line.trim_end().to_owned())
}

fn state(cluster: &Cluster) -> Value {
    cluster.json(&["lock", "show", "job"])
}

#[test]
fn command_runs_exclusively_and_passes_on_its_exit_code() {
    let cluster = Cluster::start(&["--only", "coordinator"]);
    let (mut first, token) = hold(&cluster, "60", "echo $LOCK_FENCING_TOKEN; read line; exit 3");
    assert_eq!(state(&cluster)["holder"]["fencing_token"].to_string(), token);
    let busy = cluster.run(&["lock", "acquire", "job", "--wait", "0", "--", "echo", "ran"]);
    assert_eq!((busy.status.code(), &busy.stdout[..]), (Some(1), &b""[..]));
    let mut second = cluster.command(&["lock", "job", "--", "echo", "--wait"]);
    let second = second.stdout(Stdio::piped()).spawn().unwrap();
    eventually_blocking(WAIT_TIMEOUT, "the second command waits", || {
        state(&cluster)["waiters"][0].is_object()
    });
    drop(first.stdin.take());
    assert_eq!(first.wait().unwrap().code(), Some(3));
    let second = second.wait_with_output().unwrap();
    assert_eq!((second.status.code(), &second.stdout[..]), (Some(0), &b"--wait\n"[..]));
    assert_eq!(cluster.run(&["lock", "job", "--", "/no/such/program"]).status.code(), Some(127));
    assert_eq!(cluster.run(&["lock", "job", "--", "sh", "-c", "kill $$"]).status.code(), Some(143));
    assert!(state(&cluster)["holder"].is_null());

    // The script's parent is the CLI, which forwards the signal and still releases the lock.
    let (mut signalled, _) = hold(&cluster, "60", "echo; kill $PPID; exec sleep 600");
    assert_eq!(signalled.wait().unwrap().code(), Some(143));
    assert!(state(&cluster)["holder"].is_null());
}

#[test]
fn command_and_its_children_stop_when_lock_is_lost() {
    let cluster = Cluster::start(&["--only", "coordinator"]);
    let (mut holder, lease) = hold(&cluster, "8", "echo $LOCK_LEASE; sleep 600; echo survived");
    cluster.ok(&["lock", "release", "job", &lease]);
    // The pipe closes only when `sleep` has exited as well.
    let mut rest = String::new();
    holder.stdout.take().unwrap().read_to_string(&mut rest).unwrap();
    let output = holder.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &*rest), (Some(1), ""));
    assert!(String::from_utf8(output.stderr).unwrap().contains("lost the lock job"));
}

#[test]
fn command_and_its_descendants_end_with_killed_or_terminated_cli() {
    /// Starts an orphan in another session, and a child without the environment.
    const SCRIPT: &str = "(setsid sh -c 'sleep 60; echo orphan' &); \
                          env -i /bin/sh -c 'echo ready; sleep 60; echo child'; echo command";
    let cluster = Cluster::start(&["--only", "coordinator"]);
    let terminal = || File::options().read(true).write(true).open("/dev/ptmx").unwrap().into();
    for (number, (stdin, signal)) in
        [(Stdio::null(), "-KILL"), (terminal(), "-KILL"), (terminal(), "-TERM")]
            .into_iter()
            .enumerate()
    {
        let mut command =
            cluster.command(&["lock", &format!("job{number}"), "--", "sh", "-c", SCRIPT]);
        let mut holder = command.stdin(stdin).stdout(Stdio::piped()).spawn().unwrap();
        let mut stdout = BufReader::new(holder.stdout.take().unwrap());
        let mut line = String::new();
        stdout.read_line(&mut line).unwrap();
        assert_eq!(line, "ready\n");
        let pid = holder.id().to_string();
        assert!(
            std::process::Command::new("kill").args([signal, &pid]).status().unwrap().success()
        );
        // The pipe closes only when all descendants have exited.
        assert_eq!(std::io::read_to_string(stdout).unwrap(), "", "case {number}");
        assert!(!holder.wait().unwrap().success());
    }
}
