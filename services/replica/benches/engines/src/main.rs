//! fjall and redb, used as the replica uses its engine. The results are in `docs/benchmarks.md`.
//!
//! `cargo run --release -- [KEYS] [DIRECTORY]` prints a table; a million keys take three minutes and
//! 3 GB of disk. Each engine has processes of its own, so that memory and bytes written are its own too.
#![allow(clippy::disallowed_methods, reason = "whoever measures reads the clock")]

mod engines;
#[path = "../../../src/store/engine/memtables.rs"]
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
    keys.parse().expect("the number of keys")
}

fn run<E: Engine>(step: &str, keys: u64, dir: &Path) {
    match step {
        "use" => workload::measure::<E>(dir, keys),
        "open" => workload::reopen::<E>(dir, keys),
        other => panic!("no step is called {other}"),
    }
}

/// Runs everything with each engine, one after the other, and prints what they said side by side.
fn compare(keys: &str, dir: &Path) {
    assert!(!dir.exists(), "{} exists; name a directory that does not", dir.display());
    let columns = ENGINES.map(|engine| {
        let dir = dir.join(engine);
        std::fs::create_dir_all(&dir).expect("a directory of our own");
        let mut lines = said(engine, "use", keys, &dir);
        // It ended as a process does that is killed.
        lines.extend(labelled("after a kill", said(engine, "open", keys, &dir)));
        lines.push(("disk, closed".to_owned(), format!("{} MiB", workload::size(&dir) >> 20)));
        lines.extend(labelled("after a stop", said(engine, "open", keys, &dir)));
        lines
    });
    std::fs::remove_dir_all(dir).expect("it was ours");
    println!("| | {} |\n|---|---|---|", ENGINES.join(" | "));
    for ((label, fjall), (_, redb)) in columns[0].iter().zip(&columns[1]) {
        println!("| {label} | {fjall} | {redb} |");
    }
}

/// What a process of ours prints: a label and a value a line.
fn said(engine: &str, step: &str, keys: &str, dir: &PathBuf) -> Vec<(String, String)> {
    let program = std::env::current_exe().expect("this program has a path");
    let output = Command::new(program).args([engine, step, keys]).arg(dir).output();
    let output = output.expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout);
    eprint!("{engine}:\n{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{engine} {step}: {}", output.status);
    let lines = text.lines().filter_map(|line| line.split_once('\t'));
    lines.map(|(label, value)| (label.to_owned(), value.to_owned())).collect()
}

fn labelled(when: &str, lines: Vec<(String, String)>) -> Vec<(String, String)> {
    lines.into_iter().map(|(label, value)| (format!("{label} {when}"), value)).collect()
}
