//! `quartet init`: the certificates, tokens and configuration files of a secure cluster.
//!
//! # Invariants
//!
//! - The flags are validated before the first file is written.
//! - The record is stored before the files that follow from it, so any run completes an interrupted one.
//! - Only `--renew` and `--rotate` change an existing file of a host. The exception is a
//!   certificate whose key was deleted.
//! - Only the hosts of the first run bootstrap a cluster.

mod args;
mod ca;
mod directory;
mod host;
mod instructions;
mod record;
mod rotation;
mod secrets;
mod templates;
#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::Context as _;

pub(crate) use self::args::InitArgs;
use self::ca::Ca;
use self::directory::{Directory, PRIVATE_DIRECTORY, create_directory};
pub(crate) use self::instructions::copy_secrets;
use self::record::Record;
use crate::atomic_file;
use crate::output::{Output, count, say};

pub(crate) fn run(args: &InitArgs, port_offset: u16, output: Output) -> anyhow::Result<()> {
    let path = std::path::absolute(&args.out).context("cannot resolve --out")?;
    let mut out = Directory { path, written: Vec::new() };
    let steps = execute(args, port_offset, &mut out)?;
    if output == Output::Json {
        let written: Vec<_> = out.written.iter().map(|path| path.to_string_lossy()).collect();
        return output.json(&serde_json::json!({ "written": written, "next_steps": steps }));
    }
    match out.written.len() {
        0 => say!("{} is complete. No file was changed.", args.out.display()),
        files => say!("Wrote {} to {}.", count(files as u64, "file"), args.out.display()),
    }
    for step in steps {
        say!("{step}");
    }
    Ok(())
}

/// Writes the files, and returns the user's next steps.
fn execute(args: &InitArgs, port_offset: u16, out: &mut Directory) -> anyhow::Result<Vec<String>> {
    let record_file = out.path.join(record::FILE);
    let has_record = record_file
        .try_exists()
        .with_context(|| format!("cannot read {}", record_file.display()))?;
    if !has_record {
        create_cluster(&out.path, &args.new_record(port_offset)?)?;
    }
    let _lock = atomic_file::lock(&record_file);
    let mut record = Record::load(&out.path)?;
    let known_hosts = record.hosts.len();
    if args.update(&mut record, port_offset)? {
        // A host that cannot get a certificate must not enter the record.
        Ca::load(&out.path.join(ca::CURRENT))?;
        record.save(&out.path)?;
    }
    out.complete(&record)?;

    let mut steps =
        if has_record { Vec::new() } else { instructions::new_cluster(&args.out, &record) };
    for index in known_hosts..record.hosts.len() {
        steps.extend(instructions::join(&args.out, &record, index));
    }
    if args.renew {
        out.renew(&record)?;
        steps.push(copy_secrets(&args.out));
    }
    if let Some(rotation) = args.rotate {
        steps.push(rotation.advance(out, &mut record)?.to_owned());
        steps.push(copy_secrets(&args.out));
    }
    steps.extend(instructions::unfinished_rotations(&args.out, &record));
    Ok(steps)
}

/// Writes `ca/`, unless a concurrent run has done so.
fn create_cluster(out: &Path, record: &Record) -> anyhow::Result<()> {
    create_directory(&out.join("ca"), PRIVATE_DIRECTORY)?;
    let record_file = out.join(record::FILE);
    let _lock = atomic_file::lock(&record_file);
    if record_file.exists() {
        return Ok(());
    }
    Ca::load_or_create(&out.join(ca::CURRENT))?;
    record.save(out)
}
