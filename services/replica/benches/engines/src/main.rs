//! Benchmark of fjall and redb under the replica's workload. The results are in
//! `docs/design/engine.md`.
//!
//! `cargo run --release -- [KEYS] [DIRECTORY]` prints a table; a million keys take three minutes
//! and 3 GB of disk. Each engine runs in its own processes, to isolate its memory use and written
//! bytes.
#![allow(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]

mod engines;
mod memtables;
mod workload;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use engines::{Engine, Fjall, Redb};

const ENGINES: [&str; 2] = ["fjall", "redb"];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["fjall", step, keys, dir] => run::<Fjall>(step, number(keys), Path::new(dir)),
        ["redb", step, keys, dir] => run::<Redb>(step, number(keys), Path::new(dir)),
        [] => compare("1000000", &std::env::temp_dir().join("engines")),
        [keys] => compare(keys, &std::env::temp_dir().join("engines")),
        [keys, dir] => compare(keys, Path::new(dir)),
        _ => {
            eprintln!("engines [KEYS] [DIRECTORY]");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn number(keys: &str) -> u64 {
    keys.parse().expect("KEYS must be a number")
}

fn run<E: Engine>(step: &str, keys: u64, dir: &Path) {
    match step {
        "use" => workload::measure::<E>(dir, keys),
        "open" => workload::reopen::<E>(dir, keys),
        other => panic!("unknown step {other}"),
    }
}

/// Runs all steps with each engine and prints the results side by side.
fn compare(keys: &str, dir: &Path) {
    assert!(!dir.exists(), "{} exists; name a directory that does not", dir.display());
    let columns = ENGINES.map(|engine| {
        let dir = dir.join(engine);
        std::fs::create_dir_all(&dir).expect("cannot create the directory");
        let mut lines = run_step(engine, "use", keys, &dir);
        // The previous step exited without closing the engine.
        lines.extend(labelled("after a kill", run_step(engine, "open", keys, &dir)));
        lines.push(("disk, closed".to_owned(), format!("{} MiB", workload::size(&dir) >> 20)));
        lines.extend(labelled("after a stop", run_step(engine, "open", keys, &dir)));
        lines
    });
    std::fs::remove_dir_all(dir).expect("cannot remove the directory");
    println!("| | {} |\n|---|---|---|", ENGINES.join(" | "));
    for ((label, fjall), (_, redb)) in columns[0].iter().zip(&columns[1]) {
        println!("| {label} | {fjall} | {redb} |");
    }
}

/// Runs one step in a child process and returns its (label, value) lines.
fn run_step(engine: &str, step: &str, keys: &str, dir: &PathBuf) -> Vec<(String, String)> {
    let program = std::env::current_exe().expect("this program has a path");
    let output = Command::new(program).args([engine, step, keys]).arg(dir).output();
    let output = output.expect("cannot start the child process");
    let text = String::from_utf8_lossy(&output.stdout);
    eprint!("{engine}:\n{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{engine} {step}: {}", output.status);
    let lines = text.lines().filter_map(|line| line.split_once('\t'));
    lines.map(|(label, value)| (label.to_owned(), value.to_owned())).collect()
}

fn labelled(when: &str, lines: Vec<(String, String)>) -> Vec<(String, String)> {
    lines.into_iter().map(|(label, value)| (format!("{label} {when}"), value)).collect()
}
