//! `DeleteTopics`, by name or by ID.

use api::auth::Role;
use erased::join_all;
use kafka::protocol::apis::delete_topics::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse,
};
use kafka::protocol::{ResponseCode, Uuid};
use kafka::{Error, ErrorCode};
use messaging::catalog::CatalogCommand;

use super::{CONCURRENCY, distinct, duplicates};
use crate::client::Client;
use crate::errors;
use crate::routing::topic_id;

fn identity(topic: &DeleteTopicState) -> (Option<&str>, Uuid) {
    (topic.name.as_deref(), topic.topic_id)
}

impl Client {
    pub(in crate::requests) async fn delete_topics(
        &self,
        request: DeleteTopicsRequest,
    ) -> DeleteTopicsResponse {
        let mut requested = request.topics;
        for name in request.topic_names {
            requested.push(DeleteTopicState::default().name(Some(name)));
        }
        let repeated = duplicates(requested.iter().map(identity));
        let topics = distinct(&requested, identity);
        let mut response = DeleteTopicsResponse::default();
        for chunk in topics.chunks(CONCURRENCY) {
            let mut deletions = Vec::new();
            for topic in chunk {
                let is_repeated = repeated.contains(&identity(topic));
                deletions.push(async move {
                    let mut known = DeleteTopicState::clone(topic);
                    let deleted = if is_repeated {
                        Err(ErrorCode::InvalidRequest.with("Duplicate topic name or ID."))
                    } else {
                        self.delete_topic(&mut known).await
                    };
                    self.audit("DeleteTopics", known.name.as_deref().unwrap_or_default(), &deleted);
                    DeletableTopicResult::default()
                        .name(known.name)
                        .topic_id(known.topic_id)
                        .error_code(ResponseCode::of(&deleted))
                        .error_message(Error::message_of(&deleted))
                });
            }
            response.responses.extend(join_all(deletions).await);
        }
        response
    }

    /// Also completes `topic` with the name or the ID that the request lacks.
    async fn delete_topic(&self, topic: &mut DeleteTopicState) -> Result<(), Error> {
        let broker = self.broker();
        match (&topic.name, topic.topic_id == Uuid::ZERO) {
            (Some(name), true) => {
                self.may(Role::Admin, name)?;
                let found = self.topic(name).await?;
                topic.topic_id = topic_id(&found);
                let command = CatalogCommand::DeleteTopic { name: found.name.clone() };
                broker.catalog.change(command).await.map(drop).map_err(errors::of_admin)
            }
            (None, false) => {
                let found = self.topic_by_id(topic.topic_id).await?;
                let name = found.name.as_str();
                // The message of the error would reveal the name.
                self.may_describe(name).map_err(|error| error.code)?;
                topic.name = Some(name.to_owned());
                self.may(Role::Admin, name)?;
                let deleted = broker.catalog.delete_topic_with_id(&found.name, found.kafka_id());
                match deleted.await.map_err(errors::of_admin) {
                    Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => {
                        Err(ErrorCode::UnknownTopicId.into())
                    }
                    result => result.map(drop),
                }
            }
            _ => Err(ErrorCode::InvalidRequest.with("give either the name or the ID of a topic")),
        }
    }
}
