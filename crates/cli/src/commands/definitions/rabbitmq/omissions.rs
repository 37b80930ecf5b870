//! The parts of RabbitMQ's definitions that are not imported.

use serde::Serialize;

use super::format::Export;
use super::namespace;
use super::policies::OPERATOR_POLICY;
use crate::output::note;

/// The global parameters that only identify the RabbitMQ cluster.
const IDENTITY_PARAMETERS: [&str; 3] = ["cluster_name", "cluster_tags", "internal_cluster_id"];

#[derive(Debug, Serialize)]
pub(super) struct Omission {
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) reason: String,
}

#[derive(Debug, Default, Serialize)]
pub(in crate::commands::definitions) struct Omissions(pub(super) Vec<Omission>);

impl Omissions {
    pub(super) fn add(&mut self, kind: &str, name: String, reason: &str) {
        self.0.push(Omission { kind: kind.to_owned(), name, reason: reason.to_owned() });
    }

    pub(super) fn add_access_control(&mut self, export: &Export) {
        for user in &export.users {
            let reason = "create a token with `quartet token new`, and use it as the password";
            self.add("user", user.fields.name.clone(), reason);
        }
        for permission in &export.permissions {
            let name = format!("{} in {}", permission.fields.user, permission.virtual_host);
            self.add("permissions of", name, "give the token roles and prefixes");
        }
        for permission in &export.topic_permissions {
            let name = format!("{} in {}", permission.fields.user, permission.virtual_host);
            self.add("topic permissions of", name, "a token cannot restrict routing keys");
        }
    }

    pub(super) fn add_parameters(&mut self, export: &Export) {
        for parameter in &export.parameters {
            let component = parameter.fields.component.as_str();
            let reason = match component {
                OPERATOR_POLICY => continue,
                "shovel" => "the broker runs no shovels; one that RabbitMQ runs can connect to it",
                "vhost-limits" => "use storage limits and rate limits",
                _ => "the broker has no equivalent",
            };
            let name = namespace(&parameter.virtual_host) + &parameter.fields.name;
            self.add(component, name, reason);
        }
        for parameter in &export.global_parameters {
            let name = &parameter.fields.name;
            if !IDENTITY_PARAMETERS.contains(&name.as_str()) {
                self.add("global parameter", name.clone(), "the broker has no equivalent");
            }
        }
    }

    /// Prints one line for each run of omissions with the same kind and reason.
    pub(in crate::commands::definitions) fn print(&self) {
        if self.0.is_empty() {
            return;
        }
        note!("warning: these definitions are not imported, or only in part:");
        for run in self.0.chunk_by(|a, b| a.kind == b.kind && a.reason == b.reason) {
            let names: Vec<&str> = run.iter().map(|omission| omission.name.as_str()).collect();
            let line = format!("{} {}: {}", run[0].kind, names.join(", "), run[0].reason);
            note!("  {}", telemetry::escape::line(&line));
        }
    }
}
