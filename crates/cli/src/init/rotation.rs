//! Rotation in three steps: accept the new credentials, present them, and reject the old ones.
//!
//! # Invariants
//!
//! - The files of two consecutive steps work together in any mixture.
//! - A step is idempotent and is recorded last, so the same command completes an interrupted one.

use anyhow::Context as _;

use super::ca::{self, Ca};
use super::directory::Directory;
use super::record::{Record, Stage};
use super::secrets::Secrets;
use crate::token_text;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum Rotation {
    /// The CA and the certificates that it has issued.
    Ca,
    /// The generated tokens and the sealing key.
    Tokens,
}

impl Rotation {
    /// Executes the next step, and returns its description.
    pub(super) fn advance(
        self,
        out: &mut Directory,
        record: &mut Record,
    ) -> anyhow::Result<&'static str> {
        match self {
            Self::Ca => advance_ca(out, record),
            Self::Tokens => advance_tokens(out, record),
        }
    }
}

fn advance_ca(out: &mut Directory, record: &mut Record) -> anyhow::Result<&'static str> {
    let current_stem = out.path.join(ca::CURRENT);
    let next_stem = out.path.join(ca::NEXT);
    let old = ca::read_certificate(&current_stem)?;
    let has_successor = Ca::load(&next_stem).is_ok_and(|next| next.pem != old);
    if record.ca_stage == Stage::Idle && !has_successor {
        Ca::generate()?.save(&next_stem)?;
    }
    let next = Ca::load(&next_stem)?;
    let with_next = |text: &str| without_certificate(text, &next.pem) + &next.pem;
    let description = match record.ca_stage {
        Stage::Idle => {
            out.edit(out.ca_files(record), |text| Ok(with_next(text)))?;
            record.ca_stage = Stage::Accepting;
            "Step 1 of 3: ca.pem has both CAs. Give admin/ca.pem to every client."
        }
        Stage::Accepting => {
            record.ca_stage = Stage::Presenting;
            out.renew(record)?;
            "Step 2 of 3: node.pem is signed by the new CA."
        }
        Stage::Presenting => {
            out.edit(out.ca_files(record), |text| Ok(with_next(&without_certificate(text, &old))))?;
            next.save(&current_stem)?;
            record.ca_stage = Stage::Idle;
            "Step 3 of 3: ca.pem no longer has the old CA. Give admin/ca.pem to every client."
        }
    };
    record.save(&out.path)?;
    if record.ca_stage == Stage::Idle {
        for path in ["key", "pem"].map(|extension| next_stem.with_extension(extension)) {
            std::fs::remove_file(&path)
                .with_context(|| format!("cannot delete {}", path.display()))?;
        }
    }
    Ok(description)
}

/// Removes one certificate from a bundle, to which the user may have added others.
fn without_certificate(bundle: &str, pem: &str) -> String {
    ca::normalize(bundle).replace(pem, "")
}

fn advance_tokens(out: &mut Directory, record: &mut Record) -> anyhow::Result<&'static str> {
    let old = record.secrets.clone();
    let next =
        record.next_secrets.get_or_insert_with(|| Secrets::generate(&record.services)).clone();
    record.save(&out.path)?;
    let token_lists = out.on_hosts(record, "tokens.toml");
    let sealing_files = out.sealing_files(record);
    let key = next.sealing_key.as_str();
    let description = match record.token_stage {
        Stage::Idle => {
            out.edit(token_lists, |text| next.add_to(text, &old))?;
            out.edit(sealing_files, |text| Ok(format!("{}{key}\n", without_line(text, key))))?;
            record.token_stage = Stage::Accepting;
            "Step 1 of 3: tokens.toml accepts the old and the new tokens."
        }
        Stage::Accepting => {
            for (name, token) in &next.tokens {
                out.edit(out.token_files(record, name), |_| Ok(format!("{token}\n")))?;
            }
            let curlrc = vec![out.path.join("admin/curlrc")];
            out.edit(curlrc, |text| Ok(text.replace(old.admin_token(), next.admin_token())))?;
            out.edit(sealing_files, |text| Ok(format!("{key}\n{}", without_line(text, key))))?;
            record.token_stage = Stage::Presenting;
            "Step 2 of 3: the token files have the new tokens. Update every copy of admin/."
        }
        Stage::Presenting => {
            out.edit(token_lists, |text| token_text::remove(text, &old.hashes()))?;
            // Backups and queued data may still need the previous key, which only decrypts.
            out.edit(sealing_files, |_| Ok(format!("{key}\n{}\n", old.sealing_key)))?;
            record.secrets = next;
            record.next_secrets = None;
            record.token_stage = Stage::Idle;
            "Step 3 of 3: tokens.toml no longer accepts the old tokens."
        }
    };
    record.save(&out.path)?;
    Ok(description)
}

fn without_line(text: &str, removed: &str) -> String {
    text.lines().filter(|line| line.trim() != removed).flat_map(|line| [line, "\n"]).collect()
}
