//! SASL, and the permissions of tokens.

use kafka::ErrorCode;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::metadata::MetadataRequest;
use kafka::protocol::apis::sasl_authenticate::SaslAuthenticateRequest;
use kafka::protocol::apis::sasl_handshake::SaslHandshakeRequest;

use crate::brokers::{Auth, CONSUMER, SingleBroker, WRITER, single_broker};
use crate::client::Client;
use crate::groups::join_request;
use crate::requests::{batch, new_topic, values};

#[tokio::test]
async fn client_without_valid_token_is_disconnected() {
    let SingleBroker { broker, address, .. } = single_broker(Auth::Tokens).await;

    let mut anonymous = Client::connect(address).await;
    anonymous.send(MetadataRequest::default()).await;
    anonymous.assert_closed().await;

    let mut wrong = Client::connect(address).await;
    assert_eq!(wrong.try_log_in("wrong").await.error_code, ErrorCode::SaslAuthenticationFailed);
    wrong.assert_closed().await;

    let mut kerberos = Client::connect(address).await;
    let rejected = kerberos.call(SaslHandshakeRequest::default().mechanism("GSSAPI".into())).await;
    assert_eq!(rejected.error_code, ErrorCode::UnsupportedSaslMechanism);
    assert_eq!(rejected.mechanisms, ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]);
    kerberos.assert_closed().await;

    let mut hasty = Client::connect(address).await;
    let without_handshake = hasty.call(SaslAuthenticateRequest::default()).await;
    assert_eq!(without_handshake.error_code, ErrorCode::IllegalSaslState);
    hasty.assert_closed().await;

    // This size is allowed only after the login.
    let mut large = Client::connect(address).await;
    large.write(&(1_u32 << 20).to_be_bytes()).await;
    large.assert_closed().await;
    broker.stop().await;
}

#[tokio::test]
async fn handshake_of_version_0_is_followed_by_bare_message() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Tokens).await;
    client.create("orders", 1).await;
    let mut writer = Client::connect(address).await;
    writer.call_version(SaslHandshakeRequest::default().mechanism("PLAIN".into()), 0).await;
    let message = format!("\0user\0{WRITER}");
    writer.write(&[&(message.len() as u32).to_be_bytes(), message.as_bytes()].concat()).await;
    assert_eq!(writer.read_frame().await.unwrap(), "");
    assert_eq!(writer.produce("orders", batch(&["a"])).await.error_code, ResponseCode::NONE);
    broker.stop().await;
}

#[tokio::test]
async fn token_is_limited_to_its_roles_and_prefixes() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Tokens).await;
    client.create("orders", 1).await;
    client.create("salaries", 1).await;
    let denied = ErrorCode::TopicAuthorizationFailed;

    let mut writer = Client::connect(address).await;
    writer.log_in(WRITER).await;
    assert_eq!(writer.produce("orders", batch(&["a"])).await.error_code, ResponseCode::NONE);
    assert_eq!(writer.produce("salaries", batch(&["a"])).await.error_code, denied);
    assert_eq!(writer.fetch("orders", 0).await.error_code, denied);
    assert_eq!(writer.try_create(new_topic("orders-2", 1)).await, denied);
    assert_eq!(writer.call(join_request("")).await.error_code, ErrorCode::GroupAuthorizationFailed);
    let visible = writer.call(MetadataRequest::default()).await.topics;
    assert!(visible.iter().map(|topic| topic.name.as_deref()).eq([Some("orders")]), "{visible:?}");

    let mut consumer = Client::connect(address).await;
    consumer.log_in(CONSUMER).await;
    assert_eq!(values(&consumer.fetch("orders", 0).await), ["a"]);
    assert_eq!(consumer.produce("orders", batch(&["b"])).await.error_code, denied);
    broker.stop().await;
}
