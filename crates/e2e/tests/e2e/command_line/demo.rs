//! `quartet demo` with a user's file, and its cleanup.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use testkit::eventually_blocking;

use super::{Cluster, WAIT_TIMEOUT};

impl Cluster {
    fn demo(&self, csv: &str) -> Command {
        let file = self.data().join("flights.csv");
        std::fs::write(&file, csv).unwrap();
        // With a URL other than the default, the demo does not look for a local Jaeger.
        let mut command = self.command(&["demo", "--jaeger", "http://jaeger.invalid"]);
        command.arg("--file").arg(file).arg("--data").arg(self.data());
        command
    }

    fn running(&self) -> usize {
        let status = self.json(&["status", "--data", self.data().to_str().unwrap()]);
        status.as_array().unwrap().iter().filter(|row| row["state"] != "stopped").count()
    }
}

#[test]
fn spreadsheet_export_with_odd_carriers_gives_correct_totals() {
    let csv = "\u{feff}Carrier;Dep Delay;number\r\n\"U;A\";71,0;1\r\n\"U;A\";71,0;1\r\n;;\r\n\
               ..;NA;2\r\nÜ/ %;-2.0;3\r\n";
    let cluster = Cluster::new();
    let output = cluster.demo(csv).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report = String::from_utf8(output.stdout).unwrap();
    let sums = report.lines().find(|line| line.starts_with("all ")).unwrap();
    assert_eq!(sums.split_whitespace().collect::<Vec<_>>(), ["all", "4", "1", "2", "142"]);
}

#[test]
fn unreadable_delay_is_rejected_before_servers_start() {
    let cluster = Cluster::new();
    let output = cluster.demo("carrier,dep_delay\nUA,late\n").output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("line 2, column 2 (dep_delay): `late`"), "{error}");
    assert!(!cluster.data().join("run").exists());
}

#[test]
fn closed_stdout_leaves_no_servers() {
    let cluster = Cluster::new();
    let mut demo = cluster.demo("carrier,dep_delay\nUA,1\n");
    let mut demo = demo.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    drop(demo.stdout.take());
    assert!(demo.wait().unwrap().success());
    assert_eq!(cluster.running(), 0);
}

#[test]
fn signal_leaves_no_servers() {
    let csv = format!("carrier,dep_delay\n{}", "UA,1\n".repeat(100_000));
    for signal in ["-TERM", "-KILL"] {
        let cluster = Cluster::new();
        let mut demo = cluster.demo(&csv).stderr(Stdio::piped()).spawn().unwrap();
        let mut log = BufReader::new(demo.stderr.take().unwrap()).lines();
        assert!(log.any(|line| line.unwrap().starts_with("replaying")));
        assert_eq!(cluster.running(), 5);
        assert!(
            Command::new("kill").args([signal, &demo.id().to_string()]).status().unwrap().success()
        );
        assert!(!demo.wait().unwrap().success());
        eventually_blocking(WAIT_TIMEOUT, signal, || cluster.running() == 0);
    }
}
