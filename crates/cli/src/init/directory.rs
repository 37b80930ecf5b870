//! The output directory: writes the files that it lacks, and renews certificates.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::ca::{self, Ca};
use super::host::Host;
use super::record::{Record, Stage};
use super::{secrets, templates};
use crate::atomic_file::{self, PRIVATE, PUBLIC};
use crate::cluster::Service;
use crate::output::note;

pub(super) const PRIVATE_DIRECTORY: u32 = 0o700;
const PUBLIC_DIRECTORY: u32 = 0o755;

pub(super) struct Directory {
    /// The absolute path.
    pub(super) path: PathBuf,
    /// The files that this run has written, except those under `ca/`.
    pub(super) written: Vec<PathBuf>,
}

impl Directory {
    /// Writes every missing file.
    pub(super) fn complete(&mut self, record: &Record) -> anyhow::Result<()> {
        for (index, host) in record.hosts.iter().enumerate() {
            let directory = self.path.join(host.to_string());
            create_directory(&directory, PUBLIC_DIRECTORY)?;
            create_directory(&directory.join("secrets"), PRIVATE_DIRECTORY)?;
            if !self.secret(host, "node.key").exists() || !self.secret(host, "node.pem").exists() {
                self.issue(record, host)?;
            }
            for &service in &record.services {
                let name = service.name();
                let settings = templates::service(record, service, index);
                self.create(directory.join(format!("{name}.toml")), &settings, PUBLIC)?;
                if service != Service::Gateway {
                    let settings = templates::archiver(record, service);
                    self.create(directory.join(format!("backup-{name}.env")), &settings, PUBLIC)?;
                }
            }
        }
        let admin = self.path.join("admin");
        create_directory(&admin, PRIVATE_DIRECTORY)?;
        self.complete_secrets(record)?;
        self.create(admin.join("env"), &templates::admin_env(record, &admin), PRIVATE)?;
        self.create(admin.join("curlrc"), &templates::curlrc(record, &admin), PRIVATE)
    }

    fn complete_secrets(&mut self, record: &Record) -> anyhow::Result<()> {
        let mut trusted = ca::read_certificate(&self.path.join(ca::CURRENT))?;
        if record.ca_stage != Stage::Idle {
            trusted += &ca::read_certificate(&self.path.join(ca::NEXT))?;
        }
        self.create_copies(self.ca_files(record), trusted)?;

        let header = "# The accepted tokens. Change them with `quartet token`.\n";
        let mut tokens = record.secrets.add_to(header, &record.secrets)?;
        let mut sealing_keys = vec![record.secrets.sealing_key.as_str()];
        if let Some(next) = &record.next_secrets {
            tokens = next.add_to(&tokens, &record.secrets)?;
            sealing_keys.push(&next.sealing_key);
        }
        if record.token_stage == Stage::Presenting {
            sealing_keys.reverse();
        }
        self.create_copies(self.on_hosts(record, "tokens.toml"), tokens)?;
        self.create_copies(self.sealing_files(record), sealing_keys.join("\n") + "\n")?;
        for (name, token) in &record.presented_secrets().tokens {
            self.create_copies(self.token_files(record, name), format!("{token}\n"))?;
        }
        Ok(())
    }

    /// Creates the missing ones of `paths` from the first that exists, so that they get its edits.
    fn create_copies(&mut self, paths: Vec<PathBuf>, default: String) -> anyhow::Result<()> {
        let (existing, missing): (Vec<_>, Vec<_>) =
            paths.into_iter().partition(|path| path.exists());
        if missing.is_empty() {
            return Ok(());
        }
        let mut text = default;
        if let Some((source, others)) = existing.split_first() {
            text = atomic_file::read(source)?;
            for other in others {
                if atomic_file::read(other)? != text {
                    note!("warning: copying {}, but {} differs", source.display(), other.display());
                }
            }
        }
        missing.into_iter().try_for_each(|path| self.create(path, &text, PRIVATE))
    }

    pub(super) fn renew(&mut self, record: &Record) -> anyhow::Result<()> {
        record.hosts.iter().try_for_each(|host| self.issue(record, host))
    }

    /// Writes a new certificate. It keeps the key, because a host cannot replace two files atomically.
    fn issue(&mut self, record: &Record, host: &Host) -> anyhow::Result<()> {
        let signer = if record.ca_stage == Stage::Presenting { ca::NEXT } else { ca::CURRENT };
        let signer = Ca::load(&self.path.join(signer))?;
        let key_file = self.secret(host, "node.key");
        let key = ca::load_or_generate_key(&key_file)?;
        let mut names = vec![host.to_string()];
        let local_names = host.local_names().iter().map(|name| (*name).to_owned());
        for name in local_names.chain(record.names.iter().cloned()) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        let certificate = signer.issue(&key, &names, record.days)?;
        // The key is last, so that an interruption cannot leave it beside an older certificate.
        self.write(self.secret(host, "node.pem"), &certificate, PRIVATE)?;
        self.create(key_file, &key.serialize_pem(), PRIVATE)
    }

    /// Replaces the content of each file with the result of `change`.
    pub(super) fn edit(
        &mut self,
        paths: Vec<PathBuf>,
        change: impl Fn(&str) -> anyhow::Result<String>,
    ) -> anyhow::Result<()> {
        for path in paths {
            let _lock = atomic_file::lock(&path);
            let text = change(&atomic_file::read(&path)?);
            let text = text.with_context(|| format!("cannot change {}", path.display()))?;
            self.write(path, &text, PRIVATE)?;
        }
        Ok(())
    }

    fn create(&mut self, path: PathBuf, text: &str, mode: u32) -> anyhow::Result<()> {
        if path.symlink_metadata().is_ok() { Ok(()) } else { self.write(path, text, mode) }
    }

    fn write(&mut self, path: PathBuf, text: &str, mode: u32) -> anyhow::Result<()> {
        atomic_file::write(&path, text, mode)?;
        if !self.written.contains(&path) {
            self.written.push(path);
        }
        Ok(())
    }

    fn secret(&self, host: &Host, file: &str) -> PathBuf {
        self.path.join(format!("{host}/secrets/{file}"))
    }

    pub(super) fn on_hosts(&self, record: &Record, file: &str) -> Vec<PathBuf> {
        record.hosts.iter().map(|host| self.secret(host, file)).collect()
    }

    pub(super) fn ca_files(&self, record: &Record) -> Vec<PathBuf> {
        let mut files = self.on_hosts(record, "ca.pem");
        files.push(self.path.join("admin/ca.pem"));
        files
    }

    pub(super) fn sealing_files(&self, record: &Record) -> Vec<PathBuf> {
        if record.has(Service::Gateway) { self.on_hosts(record, "sealing.key") } else { Vec::new() }
    }

    pub(super) fn token_files(&self, record: &Record, name: &str) -> Vec<PathBuf> {
        if name == secrets::ADMIN {
            vec![self.path.join("admin/admin.token")]
        } else {
            self.on_hosts(record, &format!("{name}.token"))
        }
    }
}

/// Creates a directory with `mode`, whatever the umask. One that has files keeps its mode.
pub(super) fn create_directory(path: &Path, mode: u32) -> anyhow::Result<()> {
    if has_files(path) {
        return Ok(());
    }
    fs::create_dir_all(path)
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .with_context(|| format!("cannot create {}", path.display()))
}

pub(super) fn has_files(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some())
}
