//! `quartet apply`: plans all definitions of a file, and then writes those that differ.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use api::plan::{PLAN, PlanResponse, PlanResult};
use erased::SortErased as _;
use http::Method;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::diff::{self, Difference};
use super::file::{Document, FileError};
use super::omissions::Omissions;
use super::order::{self, WriteOrder};
use super::rabbitmq::{self, Import};
use super::{Definition, Kind};
use crate::cluster::Service;
use crate::commands::{IncompleteArgs, Session, input};
use crate::http::HttpError;
use crate::output::{self, Output, count, note, say};

const MAX_FILE_BYTES: u64 = 16 * 1024 * 1024;

#[derive(Debug, clap::Args)]
pub(crate) struct ApplyArgs {
    /// File in the format of `quartet export` (TOML or JSON), RabbitMQ's definitions (JSON), or - for
    /// stdin.
    #[arg(long, short, value_name = "FILE")]
    file: PathBuf,
    /// Check the file and show the differences, but change nothing. It fails if the real run would.
    #[arg(long)]
    dry_run: bool,
    /// Virtual host of RabbitMQ's definitions, if their entries name none. Default: the one from
    /// which they were exported, or else /.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    vhost: Option<String>,
    #[command(flatten)]
    incomplete: IncompleteArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Create,
    Update,
    Unchanged,
}

/// The planned write of one definition.
#[derive(Debug, Serialize)]
struct Change<'a> {
    kind: &'static str,
    name: &'a str,
    action: Action,
    differences: Vec<Difference>,
    #[serde(skip)]
    definition: &'a Definition,
    #[serde(skip)]
    generates_secret: bool,
}

pub(crate) async fn run(session: &Session, args: ApplyArgs) -> anyhow::Result<()> {
    let is_stdin = args.file == Path::new("-");
    let source = if is_stdin { "stdin".to_owned() } else { args.file.display().to_string() };
    let bytes = read(&args.file, is_stdin).with_context(|| format!("cannot read {source}"))?;
    let text = decode(&bytes).with_context(|| format!("cannot read {source}"))?;
    let invalid = |error| invalid_file(&source, vec![error]);
    let document = Document::parse(&text).map_err(invalid)?;
    let (definitions, mut omissions) = if rabbitmq::is_definitions(&document) {
        let Import { definitions, omissions } =
            rabbitmq::import(document, args.vhost.as_deref()).map_err(invalid)?;
        (definitions, omissions)
    } else {
        ensure!(args.vhost.is_none(), "--vhost applies only to RabbitMQ's definitions");
        (document.into_definitions().map_err(invalid)?, Omissions::default())
    };
    if definitions.is_empty() {
        note!("warning: {source} defines no resources");
    }
    let definitions = in_write_order(session, definitions).await?;
    let mut results = Vec::new();
    for service in [Service::Broker, Service::Gateway] {
        results.extend(plan(session, service, &definitions).await?);
    }
    let errors = errors(&definitions, &results);
    if !errors.is_empty() {
        return Err(invalid_file(&source, errors));
    }
    let changes: Vec<_> = definitions.iter().zip(&results).map(Change::new).collect();
    for change in changes.iter().filter(|change| change.generates_secret) {
        let reason =
            "its webhook would get a random one, which the receiver does not know; set push.secret";
        omissions.add("secret of", change.definition.to_string(), reason);
    }
    if !args.dry_run {
        omissions.check(args.incomplete)?;
    }
    let writes: Vec<_> =
        changes.iter().filter(|change| change.action != Action::Unchanged).collect();
    for (done, change) in writes.iter().enumerate() {
        if !args.dry_run {
            let definition = change.definition;
            let total = writes.len();
            change.write(session).await.with_context(|| {
                format!(
                    "stopped after {done} of {total} changes; apply the file again to finish\n\
                     {source}:{}: {definition}",
                    definition.line
                )
            })?;
        }
        if session.output == Output::Table {
            change.print();
        }
    }
    summarize(session.output, &changes, &omissions, args.dry_run)?;
    if args.dry_run { omissions.check(args.incomplete) } else { Ok(()) }
}

/// Decodes UTF-8, or the UTF-16 with a byte order mark that a redirection in PowerShell writes.
fn decode(bytes: &[u8]) -> anyhow::Result<String> {
    let code_unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return Ok(input::text(bytes).context("it is not UTF-8 text")?.to_owned()),
    };
    let (pairs, rest) = bytes[2..].as_chunks();
    let units: Vec<u16> = pairs.iter().copied().map(code_unit).collect();
    let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
    text.context("it is not valid UTF-16; save it as UTF-8")
}

fn read(file: &Path, is_stdin: bool) -> anyhow::Result<Vec<u8>> {
    let reader: Box<dyn Read> =
        if is_stdin { Box::new(std::io::stdin()) } else { Box::new(std::fs::File::open(file)?) };
    let mut bytes = Vec::new();
    let length = reader.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    ensure!(length as u64 <= MAX_FILE_BYTES, "it exceeds 16 MiB; split it into several files");
    Ok(bytes)
}

async fn in_write_order(
    session: &Session,
    definitions: Vec<Definition>,
) -> anyhow::Result<Vec<Definition>> {
    let WriteOrder { cycle_starts, definitions } = order::sort(definitions);
    let results = plan(session, Service::Broker, &cycle_starts).await?;
    let new = cycle_starts.into_iter().zip(results).filter(|(_, result)| result.before.is_none());
    Ok(new.map(|(start, _)| start).chain(definitions).collect())
}

/// Returns one result for each definition that belongs to `service`.
async fn plan(
    session: &Session,
    service: Service,
    definitions: &[Definition],
) -> anyhow::Result<Vec<PlanResult>> {
    let own = definitions.iter().filter(|definition| definition.kind.service == service);
    let resources: Vec<_> = own
        .map(|Definition { kind, name, settings, .. }| json!({ "kind": kind.name, "name": name, "settings": settings }))
        .collect();
    if resources.is_empty() {
        return Ok(Vec::new());
    }
    let name = service.name();
    let call = session.client(service)?.call(Method::POST, PLAN);
    let call = call.json(&json!({ "resources": resources }));
    let response = call.repeat(resilience::retry::Repeat::Safe).send().await;
    let PlanResponse { results, .. } = match response.and_then(|reply| reply.json()) {
        Ok(response) => response,
        Err(error) if error.status == Some(http::StatusCode::NOT_FOUND) => {
            bail!("the {name} cannot check the file, so nothing was changed; upgrade it to 0.2.0")
        }
        Err(error) => {
            let context = format!("the {name} did not check the file, so nothing was changed");
            return Err(HttpError::from(error)).context(context);
        }
    };
    ensure!(results.len() == resources.len(), "the {name} returned an incomplete plan");
    Ok(results)
}

/// Returns the errors of a plan, except those that may only result from an earlier one.
fn errors(definitions: &[Definition], results: &[PlanResult]) -> Vec<FileError> {
    let mut failed: Vec<&Definition> = Vec::new();
    let mut errors = Vec::new();
    for (definition, result) in definitions.iter().zip(results) {
        let Some(problem) = &result.error else { continue };
        if !failed.iter().any(|earlier| definition.refers_to(earlier)) {
            // The service saw the settings as one line of JSON.
            let detail = problem.detail.trim_start_matches("invalid JSON document: ");
            let detail = detail
                .rsplit_once(" at line 1 column ")
                .map_or(detail, |(message, _position)| message);
            let message = format!("{definition}: {detail}");
            errors.push(FileError { line: definition.line_of(detail), message });
        }
        failed.push(definition);
    }
    errors
}

fn invalid_file(source: &str, mut errors: Vec<FileError>) -> anyhow::Error {
    errors.sort_erased_by_key(|error| error.line);
    let total = count(errors.len() as u64, "error");
    let lines = errors.iter().map(|error| format!("\n{source}:{}: {}", error.line, error.message));
    anyhow::anyhow!("{source} has {total}, so nothing was changed{}", lines.collect::<String>())
}

impl<'a> Change<'a> {
    fn new((definition, result): (&'a Definition, &PlanResult)) -> Self {
        let parse = |json: Option<&RawValue>| serde_json::from_str::<Value>(json?.get()).ok();
        let after = parse(result.after.as_deref()).unwrap_or_default();
        let (action, differences) = match parse(result.before.as_deref()) {
            None => (Action::Create, diff::between(&json!({}), &definition.settings)),
            Some(before) if before == after => (Action::Unchanged, Vec::new()),
            Some(before) => (Action::Update, diff::between(&before, &after)),
        };
        let has_secret = |settings: &Value| settings["push"]["secret"].is_string();
        let generates_secret = has_secret(&after) && !has_secret(&definition.settings);
        Self {
            kind: definition.kind.name,
            name: &definition.name,
            action,
            differences,
            definition,
            generates_secret,
        }
    }

    async fn write(&self, session: &Session) -> anyhow::Result<()> {
        let Definition { kind, name, settings, .. } = self.definition;
        let parts = if **kind == Kind::SUBSCRIPTION { 2 } else { 1 };
        let names: Vec<_> = name.splitn(parts, '/').collect();
        let path = client::http::Path::fill(kind.route, &names)?;
        let method = if **kind == Kind::BINDING { Method::POST } else { Method::PUT };
        let call = session.client(kind.service)?.call(method, path).json(settings);
        call.send().await.map_err(HttpError::from)?;
        if self.generates_secret {
            note!(
                "note: the webhook of {} has a new random secret; to get one that you know, run \
                 `quartet sub rotate-secret {}`",
                self.definition,
                names.join(" ")
            );
        }
        Ok(())
    }

    fn print(&self) {
        let verb = if self.action == Action::Create { "create" } else { "update" };
        output::event(&format!("{verb} {}", self.definition));
        for difference in &self.differences {
            output::event(&format!("  {difference}"));
        }
    }
}

fn summarize(
    output: Output,
    changes: &[Change<'_>],
    omissions: &Omissions,
    dry_run: bool,
) -> anyhow::Result<()> {
    let document = json!({ "dry_run": dry_run, "resources": changes, "not_imported": omissions });
    let [created, updated, unchanged] = [Action::Create, Action::Update, Action::Unchanged]
        .map(|action| changes.iter().filter(|change| change.action == action).count());
    match output {
        Output::Json => output.json(&document)?,
        Output::Table if dry_run => {
            say!("dry run: {created} to create, {updated} to update, {unchanged} unchanged");
        }
        Output::Table => say!("{created} created, {updated} updated, {unchanged} unchanged"),
    }
    Ok(())
}
