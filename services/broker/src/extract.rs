//! The second half of `restore --extract`, which reads one topic or queue of the restored directory.

use std::process::ExitCode;
use std::sync::Arc;

use broker_core::partial_restore::extract::Extraction;
use chassis::{Context, ProcessArgs, Service, StartError};

use crate::settings::Settings;

/// Starts a passive broker, writes the extract, and exits before the broker serves any request.
pub(crate) fn run(extraction: Extraction) -> ExitCode {
    let arguments = [
        "quartet-broker".to_owned(),
        format!("--data-dir={}", extraction.data_dir.display()),
        "--listen=127.0.0.1:0".to_owned(),
        "--set=peer_listen=127.0.0.1:0".to_owned(),
        "--set=log.level=error".to_owned(),
    ];
    // The variables of this process describe the live cluster, if they describe any.
    let args = ProcessArgs { arguments: arguments.into(), environment: Vec::new() };
    chassis::run_service(args, |context| Box::pin(write(context, extraction)))
}

async fn write(context: Context<Settings>, extraction: Extraction) -> Result<Service, StartError> {
    let core_settings = Arc::new(context.config.core());
    let context = context.with_config(core_settings);
    let started = broker_core::start_passive(&context).await?;
    let written = Box::pin(broker_http::write_extract(&started.broker, &extraction)).await;
    written.map_err(StartError::from_error)?;
    // The caller deletes the directory, so an orderly shutdown would only cost time.
    std::process::exit(0)
}
