//! The commands `verify-data` and `salvage`, which read the data directory of a stopped node.
//!
//! **Invariant:** neither command changes that directory.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser};
use storage::data_dir::{DataDirError, Manifest, RestoreTarget};
use storage::{FileSystem as _, RealFileSystem};

use crate::problem::chain;
use crate::process::{print, print_usage};

const DAMAGED: u8 = 3;
/// The copy of the report in a salvaged directory.
const REPORT_FILE: &str = "salvage-report.txt";

/// The reason why a directory cannot be examined or salvaged. Damage is not an error.
pub type OfflineError = Box<dyn Error + Send + Sync>;

/// The data directory of one service.
pub trait OfflineData: Sized {
    /// The name of the service, as in the manifest.
    const SERVICE: &'static str;
    /// The subdirectories of which a data directory has at least one.
    const PARTS: &'static [&'static str];

    /// Locks and verifies `dir`. Temporary files go into `scratch`.
    fn open(dir: &Path, scratch: &Path) -> Result<Self, OfflineError>;

    /// Describes each damaged file.
    fn damage(&self) -> Vec<String>;

    /// Writes the intact data into the empty directory `to`, as the only member of a new cluster.
    fn salvage(self, to: &Path) -> Result<SalvageReport, OfflineError>;
}

/// The result of a salvage, in the terms of the service's API.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct SalvageReport {
    /// A summary of the new directory's content.
    pub kept: String,
    /// The data that is or may be lost.
    pub lost: Vec<String>,
    /// The settings that the new node needs, each as `key=value`.
    pub settings: Vec<String>,
}

#[derive(Parser)]
enum Command {
    /// Verify the data directory of a stopped node
    ///
    /// Reads all stored data and changes nothing. The exit status is 0 if the directory is intact, 3
    /// if it is damaged, and 1 if it cannot be checked.
    VerifyData {
        /// Data directory to verify
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Copy the intact data of a damaged node into a new data directory
    ///
    /// Use it only if no other node has the data. It lists what is lost, and does not change the
    /// original. If anything is lost, it exits with 3 and creates nothing, unless --allow-incomplete is
    /// given. As after a restore, the new directory belongs to a new cluster with one node.
    Salvage {
        /// Data directory of the stopped node
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// Data directory to create; it must be empty or not exist
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
        /// Create the new directory even if data is lost
        #[arg(long)]
        allow_incomplete: bool,
    },
}

/// The treatment of a salvage that loses data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnLoss {
    Fail,
    Accept,
}

/// The definitions of the commands, for the help, the man page and the completions.
#[must_use]
pub fn commands() -> Vec<clap::Command> {
    Command::command().get_subcommands().cloned().collect()
}

/// Runs the command that `arguments` name, or returns `None` if they name neither. They start with
/// the name of the program.
#[must_use]
pub fn run<D: OfflineData>(arguments: &[String]) -> Option<ExitCode> {
    let definition = Command::command();
    definition.find_subcommand(arguments.get(1)?)?;
    let matches = definition.try_get_matches_from(arguments);
    let outcome = match matches.and_then(|matches| Command::from_arg_matches(&matches)) {
        Ok(Command::VerifyData { data_dir }) => verify::<D>(&data_dir),
        Ok(Command::Salvage { data_dir, to, allow_incomplete }) => {
            let on_loss = if allow_incomplete { OnLoss::Accept } else { OnLoss::Fail };
            salvage::<D>(&data_dir, &to, on_loss)
        }
        Err(error) => Ok(print_usage(&error)),
    };
    Some(outcome.unwrap_or_else(|error| {
        telemetry::note!("quartet-{}: {}", D::SERVICE, chain(&*error));
        ExitCode::FAILURE
    }))
}

fn verify<D: OfflineData>(dir: &Path) -> Result<ExitCode, OfflineError> {
    let mut damage = check_manifest::<D>(dir)?;
    damage.extend(D::open(dir, &std::env::temp_dir())?.damage());
    if damage.is_empty() {
        return Ok(print(&format!("{} is intact\n", dir.display()), ExitCode::SUCCESS));
    }
    let report = format!(
        "{}if other nodes have the data, start this node to repair it; otherwise run: quartet-{} \
         salvage --data-dir {} --to NEW_DIR\n",
        lines("damaged", &damage),
        D::SERVICE,
        dir.display()
    );
    Ok(print(&report, ExitCode::from(DAMAGED)))
}

fn salvage<D: OfflineData>(
    dir: &Path,
    to: &Path,
    on_loss: OnLoss,
) -> Result<ExitCode, OfflineError> {
    let mut damage = check_manifest::<D>(dir)?;
    let original = dir.canonicalize()?;
    let existing =
        std::path::absolute(to)?.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    if existing.is_some_and(|ancestor| ancestor.starts_with(original)) {
        return Err(format!("--to must be outside of {}", dir.display()).into());
    }
    let target = RestoreTarget::prepare(to)?;
    let data = D::open(dir, target.path())?;
    damage.extend(data.damage());
    let SalvageReport { kept, mut lost, settings } = data.salvage(target.path())?;
    if !lost.is_empty() && on_loss == OnLoss::Fail {
        telemetry::note!(
            "{}{}quartet-{}: the salvage would lose data, so {} was not written; to keep {kept}, run it \
             again with --allow-incomplete",
            lines("damaged", &damage),
            lines("lost", &lost),
            D::SERVICE,
            to.display()
        );
        return Ok(ExitCode::from(DAMAGED));
    }
    if lost.is_empty() {
        lost.push("nothing".to_owned());
    }
    let report = format!("{}{}kept: {kept}\n", lines("damaged", &damage), lines("lost", &lost));
    RealFileSystem.replace_file(&target.path().join(REPORT_FILE), report.as_bytes())?;
    target.commit()?;
    let flags: Vec<_> = settings.iter().map(|setting| format!(" --set {setting}")).collect();
    let service = D::SERVICE;
    let to = to.display();
    let flags = flags.concat();
    let text = format!("{report}start it with: quartet-{service} --data-dir {to}{flags}\n");
    Ok(print(&text, ExitCode::SUCCESS))
}

/// Rejects a directory that is not this service's, and returns the damage that its manifest shows.
fn check_manifest<D: OfflineData>(dir: &Path) -> Result<Vec<String>, OfflineError> {
    dir.read_dir().map_err(|error| format!("cannot read {}: {error}", dir.display()))?;
    let checked = Manifest::load(dir).and_then(|manifest| {
        manifest.map_or(Ok(()), |manifest| manifest.verify(dir, D::SERVICE, &manifest.node))
    });
    match checked {
        Ok(()) if D::PARTS.iter().any(|part| dir.join(part).is_dir()) => Ok(Vec::new()),
        Ok(()) => Err(format!("{} is not a {} data directory", dir.display(), D::SERVICE).into()),
        Err(DataDirError::Corrupt { .. }) => Ok(vec!["manifest.json".to_owned()]),
        Err(DataDirError::MissingPart { part, .. }) => Ok(vec![format!("{part} is missing")]),
        Err(error) => Err(error.into()),
    }
}

fn lines(label: &str, texts: &[String]) -> String {
    texts.iter().flat_map(|text| [label, ": ", text, "\n"]).collect()
}
