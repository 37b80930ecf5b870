//! An application's spans, logs, metrics and endpoints, against the real services.

mod clients;
mod collector;
mod idle;
mod setup;
mod subscribers;

use axum::Router;
use client::app::Clients;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use crate::process::Service;

/// Serves `router` until the result is dropped.
#[expect(clippy::disallowed_methods, reason = "the task ends with its handle")]
fn serve(listener: TcpListener, router: Router) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async { axum::serve(listener, router).await.unwrap() }))
}

/// Starts a gateway that exports no spans, and routes the paths `/app` and `/broken` to `application`.
async fn gateway_for(application: &TcpListener) -> (Service, tempfile::NamedTempFile) {
    let address = application.local_addr().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let route = |name: &str| {
        format!(
            "[routes.{name}]\nmatch.path_prefix = '/{name}'\nendpoints = ['http://{address}']\n"
        )
    };
    std::fs::write(file.path(), route("app") + &route("broken")).unwrap();
    let routes = ("QUARTET_ROUTES_FILE", file.path().display().to_string());
    (Service::start("gateway", &[routes, without_export()]).await, file)
}

/// Overrides the exporter that a service would inherit from the test.
fn without_export() -> (&'static str, String) {
    ("OTEL_SDK_DISABLED", "true".to_owned())
}

fn clients_from(variables: &[(&str, String)]) -> Clients {
    let lookup = |wanted: &str| {
        let (_, value) = variables.iter().find(|(name, _)| *name == wanted)?;
        Some(value.clone())
    };
    Clients::from_variables(lookup).unwrap()
}
