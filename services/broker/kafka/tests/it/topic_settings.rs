//! The settings, IDs and replicas of topics.

use futures_util::future::join_all;
use kafka::ErrorCode;
use kafka::protocol::apis::alter_configs::{self, AlterConfigsRequest};
use kafka::protocol::apis::create_partitions::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use kafka::protocol::apis::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use kafka::protocol::apis::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use kafka::protocol::apis::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResult, config_source,
    config_type,
};
use kafka::protocol::apis::incremental_alter_configs::config_operation::{
    APPEND, DELETE, SET, SUBTRACT,
};
use kafka::protocol::apis::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use kafka::protocol::apis::resource_type;
use kafka::protocol::{ApiKey, ResponseCode, Uuid};

use crate::brokers::{
    Auth, SingleBroker, connect_when_ready, single_broker, start_default_cluster,
};
use crate::client::Client;
use crate::requests::new_topic;

fn topic_with(name: &str, settings: &[(&str, &str)]) -> CreatableTopic {
    let config = |(name, value): &(&str, &str)| {
        CreatableTopicConfig::default().name((*name).into()).value(Some((*value).into()))
    };
    new_topic(name, 1).configs(settings.iter().map(config).collect())
}

/// Returns a request with changes of the topic `orders`, each a name, an operation and a value.
fn changes(changes: &[(&str, i8, &str)]) -> IncrementalAlterConfigsRequest {
    let config = |(name, operation, value): &(&str, i8, &str)| {
        let config = AlterableConfig::default().name((*name).into());
        config.config_operation(*operation).value(Some((*value).into()))
    };
    let resource = AlterConfigsResource::default()
        .resource_type(resource_type::TOPIC)
        .resource_name("orders".into())
        .configs(changes.iter().map(config).collect());
    IncrementalAlterConfigsRequest::default().resources(vec![resource])
}

async fn alter(client: &mut Client, request: IncrementalAlterConfigsRequest) -> ResponseCode {
    client.call(request).await.responses[0].error_code
}

async fn describe(client: &mut Client, resource_type: i8, name: &str) -> DescribeConfigsResult {
    let resource =
        DescribeConfigsResource::default().resource_type(resource_type).resource_name(name.into());
    let request = DescribeConfigsRequest::default().resources(vec![resource]);
    client.call(request.include_synonyms(true)).await.results.remove(0)
}

/// Returns `name=value` of each setting that was set for the topic `orders`.
async fn own_settings(client: &mut Client) -> Vec<String> {
    let mut entries = describe(client, resource_type::TOPIC, "orders").await.configs;
    entries.retain(|entry| entry.config_source == config_source::DYNAMIC_TOPIC_CONFIG);
    entries.into_iter().map(|entry| format!("{}={}", entry.name, entry.value.unwrap())).collect()
}

#[tokio::test]
async fn settings_read_back_with_source_type_and_synonyms() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let settings = [("cleanup.policy", "delete, compact"), ("min.compaction.lag.ms", " 87000000")];
    let request = CreateTopicsRequest::default().topics(vec![topic_with("orders", &settings)]);
    let created = client.call(request).await.topics.remove(0);
    assert_eq!((created.num_partitions, created.replication_factor), (1, 1));
    let expected = ["cleanup.policy=delete,compact", "min.compaction.lag.ms=87000000"];
    assert_eq!(own_settings(&mut client).await, expected);

    let entries = describe(&mut client, resource_type::TOPIC, "orders").await.configs;
    let in_result = created.configs.unwrap();
    assert_eq!(in_result.len(), entries.len());
    for (config, entry) in in_result.iter().zip(&entries) {
        assert_eq!((&config.name, &config.value), (&entry.name, &entry.value));
        assert_eq!(config.config_source, entry.config_source);
    }
    let find = |name: &str| entries.iter().find(|entry| entry.name == name).unwrap();
    let policy = find("cleanup.policy");
    assert_eq!(policy.config_type, config_type::LIST);
    let synonyms: Vec<_> = policy.synonyms.iter().map(|synonym| &synonym.name).collect();
    assert_eq!(synonyms, ["cleanup.policy", "log.cleanup.policy"]);
    assert_eq!(find("max.message.bytes").value.as_deref(), Some("1048588"));

    // MirrorMaker can copy every setting with its value.
    let all = entries.iter().map(|entry| (entry.name.as_str(), entry.value.as_deref().unwrap()));
    let copy = topic_with("copy", &all.collect::<Vec<_>>());
    assert_eq!(client.try_create(copy).await, ResponseCode::NONE);
    broker.stop().await;
}

#[tokio::test]
async fn incremental_change_keeps_other_settings_and_full_change_resets_them() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.try_create(topic_with("orders", &[("retention.ms", "60000")])).await;
    for (change, expected) in [
        (("cleanup.policy", APPEND, "compact"), &["cleanup.policy=delete,compact"][..]),
        (("cleanup.policy", SUBTRACT, "delete"), &["cleanup.policy=compact"]),
        (("cleanup.policy", SET, ""), &["cleanup.policy="]),
        (("cleanup.policy", DELETE, "ignored"), &[]),
        (("setting.of.a.later.kafka", DELETE, ""), &[]),
    ] {
        assert_eq!(alter(&mut client, changes(&[change])).await, ResponseCode::NONE);
        assert_eq!(own_settings(&mut client).await, [expected, &["retention.ms=60000"]].concat());
    }

    let config = alter_configs::AlterableConfig::default()
        .name("compression.type".into())
        .value(Some("zstd".into()));
    let resource = alter_configs::AlterConfigsResource::default()
        .resource_type(resource_type::TOPIC)
        .resource_name("orders".into())
        .configs(vec![config]);
    client.call(AlterConfigsRequest::default().resources(vec![resource])).await;
    assert_eq!(own_settings(&mut client).await, ["compression.type=zstd"]);
    broker.stop().await;
}

#[tokio::test]
async fn invalid_or_validated_change_stores_nothing() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let valid = ("segment.ms", SET, "5");
    let missing = alter(&mut client, changes(&[valid])).await;
    assert_eq!(missing, ErrorCode::UnknownTopicOrPartition);
    client.create("orders", 1).await;
    for (change, expected) in [
        (("retention.ms", SET, "soon"), ErrorCode::InvalidConfig),
        (("retention.ms", APPEND, "1"), ErrorCode::InvalidConfig),
        (("retention.hours", SET, "1"), ErrorCode::InvalidConfig),
        (("remote.storage.enable", SET, "true"), ErrorCode::InvalidConfig),
        (valid, ErrorCode::InvalidRequest),
    ] {
        assert_eq!(alter(&mut client, changes(&[valid, change])).await, expected, "{change:?}");
    }
    assert_eq!(alter(&mut client, changes(&[valid]).validate_only(true)).await, ResponseCode::NONE);
    assert_eq!(own_settings(&mut client).await, [""; 0]);

    let unknown_operation = 9;
    client.send(changes(&[("retention.ms", unknown_operation, "1")])).await;
    client.assert_closed().await;
    broker.stop().await;
}

#[tokio::test]
async fn concurrent_appends_lose_no_element() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    let append = |number: usize| async move {
        let element = format!("0:{number}");
        let request = changes(&[("leader.replication.throttled.replicas", APPEND, &element)]);
        alter(&mut Client::connect(address).await, request).await
    };
    assert_eq!(join_all((0..16).map(append)).await, [ResponseCode::NONE; 16]);
    assert_eq!(own_settings(&mut client).await[0].split(',').count(), 16);
    broker.stop().await;
}

#[tokio::test]
async fn deletion_by_id_spares_later_topic_of_same_name() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let create = |topic| CreateTopicsRequest::default().topics(vec![topic]);
    let compacted = topic_with("orders", &[("cleanup.policy", "compact")]);
    let id = client.call(create(compacted)).await.topics[0].topic_id;
    assert_ne!(id, Uuid::ZERO);
    let delete =
        DeleteTopicsRequest::default().topics(vec![DeleteTopicState::default().topic_id(id)]);
    let deleted = client.call(delete.clone()).await.responses.remove(0);
    assert_eq!((deleted.error_code, deleted.name.as_deref()), (ResponseCode::NONE, Some("orders")));

    assert_ne!(client.call(create(new_topic("orders", 1))).await.topics[0].topic_id, id);
    assert_eq!(client.call(delete).await.responses[0].error_code, ErrorCode::UnknownTopicId);
    assert_eq!(own_settings(&mut client).await, [""; 0]);
    broker.stop().await;
}

#[tokio::test]
async fn every_create_topics_version_has_one_result_per_name() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    for version in client.versions(ApiKey::CreateTopics) {
        let name = format!("orders-{version}");
        let topics = vec![new_topic("twice", 1), new_topic(&name, 1), new_topic("twice", 2)];
        let request = CreateTopicsRequest::default().topics(topics);
        let results = client.call_version(request, version).await.topics;
        let codes: Vec<_> = results.iter().map(|result| result.error_code).collect();
        assert_eq!(codes, [ErrorCode::InvalidRequest.into(), ResponseCode::NONE]);
    }
    broker.stop().await;
}

#[tokio::test]
async fn broker_describes_only_itself() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let entries = describe(&mut client, resource_type::BROKER, "1").await.configs;
    let policy = entries.iter().find(|entry| entry.name == "log.cleanup.policy").unwrap();
    assert_eq!((policy.value.as_deref(), policy.read_only), (Some("delete"), true));
    let other = describe(&mut client, resource_type::BROKER, "2").await;
    assert_eq!(other.error_code, ErrorCode::InvalidRequest);
    broker.stop().await;
}

#[test]
fn two_replicas_become_three_and_assignment_selects_broker() {
    simulator::test(async |world| {
        let (cluster, addresses) = start_default_cluster(&world).await;
        let mut client = connect_when_ready(addresses[0], Auth::Off, 3).await;
        let two =
            CreateTopicsRequest::default().topics(vec![new_topic("two", 1).replication_factor(2)]);
        assert_eq!(client.call(two.validate_only(true)).await.topics[0].replication_factor, 3);

        let assigned = |partition, broker_ids: &[i32]| {
            let assignment = CreatableReplicaAssignment::default()
                .partition_index(partition)
                .broker_ids(broker_ids.to_vec());
            let topic = topic_with("orders", &[("cleanup.policy", "compact")]);
            topic.num_partitions(-1).assignments(vec![assignment])
        };
        for invalid in
            [assigned(1, &[1]), assigned(0, &[4]), assigned(0, &[1, 1]), assigned(0, &[])]
        {
            assert_eq!(client.try_create(invalid).await, ErrorCode::InvalidReplicaAssignment);
        }
        assert_eq!(client.try_create(assigned(0, &[3])).await, ResponseCode::NONE);
        let added = vec![CreatePartitionsAssignment::default().broker_ids(vec![2])];
        let grow = CreatePartitionsTopic::default().name("orders".into()).count(2);
        let grow = CreatePartitionsRequest::default().topics(vec![grow.assignments(Some(added))]);
        assert_eq!(client.call(grow).await.results[0].error_code, ResponseCode::NONE);
        let partitions = client.wait_for_leaders("orders").await.topics.remove(0).partitions;
        let replicas: Vec<_> =
            partitions.into_iter().map(|partition| partition.replica_nodes).collect();
        assert_eq!(replicas, [[3], [2]]);
        cluster.stop().await;
    });
}
