//! Creates the target with its archived settings, or names those that an existing target lacks.

use anyhow::Result;
use archive::extract::MessageImport;
use archive::partial::{ExactTopic, QueueImport, SqsMetadata, TopicImport};
use client::http::{Method, Path};
use serde_json::{Map, Value, json};

use super::{Kind, MessageRestore, number, rejection_of};
use crate::partial::live::is_rejection;
use crate::partial::report::Report;

#[derive(Default)]
pub(super) struct Definition {
    /// The body of a `PUT`.
    pub(super) settings: Value,
    pub(super) topic: Option<ExactTopic>,
    pub(super) sqs: Option<SqsMetadata>,
}

impl MessageRestore<'_> {
    pub(super) async fn create(
        &self,
        path: &Path,
        definition: Definition,
        report: &mut Report,
    ) -> Result<()> {
        let Definition { mut settings, topic, sqs } = definition;
        if let Some(topic) = topic {
            let request = MessageImport::TopicState(TopicImport::Create(topic));
            let Some(cause) = rejection_of(self.import(&request).await)? else { return Ok(()) };
            report.add_omission(format!(
                "the topic follows the broker's retention rules instead of Kafka's: {cause}"
            ));
        }
        let Some(sqs) = sqs else { return self.put(path, settings, report).await };
        if sqs.has_zero_ack_deadline {
            // A `PUT` rejects this value.
            settings["ack_deadline_seconds"] = Value::Null;
        }
        self.put(path, settings, report).await?;
        let request = MessageImport::QueueState(QueueImport::SetSqs(sqs));
        if let Some(cause) = rejection_of(self.import(&request).await)? {
            report.add_omission(format!("the SQS tags and attributes are omitted: {cause}"));
        }
        Ok(())
    }

    async fn put(&self, path: &Path, mut settings: Value, report: &mut Report) -> Result<()> {
        let put = async |settings: &Value| {
            self.job
                .live
                .write(|client| client.call(Method::PUT, path.clone()).json(settings))
                .await
        };
        let rejection = match put(&settings).await {
            Err(error) if is_rejection(&error) => error,
            outcome => return outcome.map(drop),
        };
        // A cluster with fewer brokers than replicas accepts only its default number.
        let archived = number(&settings, "/replicas");
        if let Some(fields) = settings.as_object_mut() {
            fields.remove("replicas");
        }
        let created: Value = put(&settings).await?.json()?;
        let replicas = number(&created, "/replicas") + number(&created, "/config/replicas");
        if replicas != archived {
            report.add_omission(format!("the setting `replicas` is {replicas}: {rejection}"));
        }
        Ok(())
    }

    /// Names the archived settings that differ from those of the `live` target.
    pub(super) async fn compare_settings(
        &self,
        live: &Value,
        archived: &Definition,
        report: &mut Report,
    ) -> Result<()> {
        let title = self.title();
        let differences = differences(self.kind, live, &archived.settings);
        if !differences.is_empty() {
            let archived = Value::Object(differences);
            report.add_omission(format!(
                "{title} keeps its settings, which are not the archived ones: {archived}"
            ));
        }
        if let Some(sqs) = &archived.sqs {
            let request = MessageImport::QueueState(QueueImport::CompareSqs(sqs.clone()));
            let call = self.import_call(&request)?;
            if let Some(cause) = rejection_of(self.job.live.read(call).await)? {
                report.add_omission(format!("{title} keeps its SQS tags and attributes: {cause}"));
            }
        }
        Ok(())
    }
}

/// Returns the archived value of each setting that differs.
fn differences(kind: Kind, live: &Value, archived: &Value) -> Map<String, Value> {
    let mut current = Map::new();
    if kind == Kind::Topic {
        for name in ["retention", "compact_by_key", "settings"] {
            current.insert(name.to_owned(), live[name].clone());
        }
    } else {
        current = live["config"].as_object().cloned().unwrap_or_default();
        current.insert("options".to_owned(), live["options"].clone());
        current.insert("declare".to_owned(), live["declaration"].clone());
        for (name, _) in archived.as_object().into_iter().flatten() {
            current.entry(name.clone()).or_insert(Value::Null);
        }
    }
    let mut differences = Map::new();
    for (name, value) in current {
        let wanted = &archived[name.as_str()];
        let are_both_empty = value.is_null() && *wanted == json!({});
        if value != *wanted && !are_both_empty {
            differences.insert(name, wanted.clone());
        }
    }
    differences
}
