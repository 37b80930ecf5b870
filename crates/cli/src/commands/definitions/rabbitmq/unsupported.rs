//! Names the sections of RabbitMQ's definitions that the broker has no equivalent for.

use super::format::Export;
use super::policies::OPERATOR_POLICY;
use super::{Omissions, namespace};

/// The global parameters that only identify the RabbitMQ cluster.
const IDENTITY_PARAMETERS: [&str; 3] = ["cluster_name", "cluster_tags", "internal_cluster_id"];

pub(super) fn report_access_control(export: &Export, omissions: &mut Omissions) {
    for user in &export.users {
        let reason = "create a token with `quartet token new`, and use it as the password";
        omissions.add("user", user.fields.name.clone(), reason);
    }
    for permission in &export.permissions {
        let name = format!("{} in {}", permission.fields.user, permission.virtual_host);
        omissions.add("permissions of", name, "give the token roles and prefixes");
    }
    for permission in &export.topic_permissions {
        let name = format!("{} in {}", permission.fields.user, permission.virtual_host);
        omissions.add("topic permissions of", name, "a token cannot restrict routing keys");
    }
}

pub(super) fn report_parameters(export: &Export, omissions: &mut Omissions) {
    for parameter in &export.parameters {
        let component = parameter.fields.component.as_str();
        let reason = match component {
            OPERATOR_POLICY => continue,
            "shovel" => "the broker runs no shovels; one that RabbitMQ runs can connect to it",
            "vhost-limits" => "use storage limits and rate limits",
            _ => "the broker has no equivalent",
        };
        let name = namespace(&parameter.virtual_host) + &parameter.fields.name;
        omissions.add(component, name, reason);
    }
    for parameter in &export.global_parameters {
        let name = &parameter.fields.name;
        if !IDENTITY_PARAMETERS.contains(&name.as_str()) {
            omissions.add("global parameter", name.clone(), "the broker has no equivalent");
        }
    }
}
