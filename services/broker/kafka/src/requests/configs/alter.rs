//! `AlterConfigs` and `IncrementalAlterConfigs`.

use api::auth::Role;
use chassis::wire::CloseReason;
use erased::join_all;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::alter_configs::{self, AlterConfigsRequest, AlterConfigsResponse};
use kafka::protocol::apis::incremental_alter_configs::{
    self, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, config_operation,
};
use kafka::protocol::apis::resource_type;
use kafka::{Error, ErrorCode};
use messaging::catalog::{Catalog, SettingChange, TopicDefinition};

use crate::client::Client;
use crate::requests::topics::{CONCURRENCY, Mode, duplicates};

/// The changes that a request makes to one topic or broker.
struct Alteration<'a> {
    resource_type: i8,
    resource_name: &'a str,
    /// The name of each setting with its change, or `None` if the change lacks its value.
    changes: Vec<(&'a str, Option<SettingChange<'a>>)>,
    omitted: Omitted,
}

/// The treatment of the settings that a request does not name.
#[derive(Clone, Copy)]
enum Omitted {
    Keep,
    Reset,
}

impl<'a> Alteration<'a> {
    const fn resource(&self) -> (i8, &'a str) {
        (self.resource_type, self.resource_name)
    }

    fn checked_changes(&self) -> Result<Vec<(&'a str, SettingChange<'a>)>, Error> {
        if !duplicates(self.changes.iter().map(|(name, _)| name)).is_empty() {
            return Err(ErrorCode::InvalidRequest.with("Error due to duplicate config keys"));
        }
        let mut changes = Vec::new();
        for &(name, change) in &self.changes {
            let Some(change) = change else {
                let message = format_args!("Null value not supported for : {name}");
                return Err(ErrorCode::InvalidRequest.with(message));
            };
            changes.push((name, change));
        }
        Ok(changes)
    }
}

impl Client {
    pub(in crate::requests) async fn alter_configs(
        &self,
        request: AlterConfigsRequest,
    ) -> AlterConfigsResponse {
        let mut alterations = Vec::new();
        for resource in &request.resources {
            let mut changes = Vec::new();
            for config in &resource.configs {
                changes
                    .push((config.name.as_str(), config.value.as_deref().map(SettingChange::Set)));
            }
            alterations.push(Alteration {
                resource_type: resource.resource_type,
                resource_name: &resource.resource_name,
                changes,
                omitted: Omitted::Reset,
            });
        }
        let mode = Mode::from_validate_only(request.validate_only);
        let results = self.alter_resources(&alterations, mode).await;
        let mut response = AlterConfigsResponse::default();
        for (alteration, altered) in alterations.iter().zip(results) {
            let result = alter_configs::AlterConfigsResourceResponse::default()
                .error_code(ResponseCode::of(&altered))
                .error_message(Error::message_of(&altered))
                .resource_type(alteration.resource_type)
                .resource_name(alteration.resource_name.to_owned());
            response.responses.push(result);
        }
        response
    }

    pub(in crate::requests) async fn incremental_alter_configs(
        &self,
        request: IncrementalAlterConfigsRequest,
    ) -> Result<IncrementalAlterConfigsResponse, CloseReason> {
        // A malformed request must change nothing, so all operations are checked first.
        let mut alterations = Vec::new();
        for resource in &request.resources {
            let mut changes = Vec::new();
            for config in &resource.configs {
                let value = config.value.as_deref();
                let change = match config.config_operation {
                    config_operation::SET => value.map(SettingChange::Set),
                    config_operation::DELETE => Some(SettingChange::Delete),
                    config_operation::APPEND => value.map(SettingChange::Append),
                    config_operation::SUBTRACT => value.map(SettingChange::Subtract),
                    _ => {
                        self.report(
                            &ErrorCode::InvalidRequest.with("a config_operation is unknown"),
                        );
                        return Err(CloseReason::Malformed);
                    }
                };
                changes.push((config.name.as_str(), change));
            }
            alterations.push(Alteration {
                resource_type: resource.resource_type,
                resource_name: &resource.resource_name,
                changes,
                omitted: Omitted::Keep,
            });
        }
        let mode = Mode::from_validate_only(request.validate_only);
        let results = self.alter_resources(&alterations, mode).await;
        let mut response = IncrementalAlterConfigsResponse::default();
        for (alteration, altered) in alterations.iter().zip(results) {
            let result = incremental_alter_configs::AlterConfigsResourceResponse::default()
                .error_code(ResponseCode::of(&altered))
                .error_message(Error::message_of(&altered))
                .resource_type(alteration.resource_type)
                .resource_name(alteration.resource_name.to_owned());
            response.responses.push(result);
        }
        Ok(response)
    }

    /// Returns one result per alteration, in the same order.
    async fn alter_resources(
        &self,
        alterations: &[Alteration<'_>],
        mode: Mode,
    ) -> Vec<Result<(), Error>> {
        let repeated = duplicates(alterations.iter().map(Alteration::resource));
        let mut results = Vec::new();
        for chunk in alterations.chunks(CONCURRENCY) {
            let mut changes = Vec::new();
            for alteration in chunk {
                let is_repeated = repeated.contains(&alteration.resource());
                changes.push(async move {
                    if is_repeated {
                        let message = "Each resource must appear at most once.";
                        return Err(ErrorCode::InvalidRequest.with(message));
                    }
                    self.alter_resource(alteration, mode).await
                });
            }
            results.extend(join_all(changes).await);
        }
        results
    }

    async fn alter_resource(&self, alteration: &Alteration<'_>, mode: Mode) -> Result<(), Error> {
        let changes = alteration.checked_changes()?;
        if alteration.resource_type != resource_type::TOPIC {
            let message = "only the settings of topics can be changed; a broker reads its own from \
                           its configuration file";
            return Err(ErrorCode::InvalidRequest.with(message));
        }
        let name = alteration.resource_name;
        self.may(Role::Admin, name)?;
        let edit = |_: &Catalog, topic: &mut TopicDefinition| {
            let changed = match alteration.omitted {
                Omitted::Keep => topic.settings.changed(&changes),
                Omitted::Reset => topic.settings.cleared().changed(&changes),
            };
            topic.settings = changed.map_err(|error| ErrorCode::InvalidConfig.with(error))?;
            Ok(())
        };
        let altered = self.edit_topic(name, mode, &edit).await;
        if mode == Mode::Apply {
            self.audit("AlterConfigs", name, &altered);
        }
        altered
    }
}
