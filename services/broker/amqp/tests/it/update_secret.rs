//! The replacement of a connection's token with `connection.update-secret`.

use amqp::method::*;
use chassis::testing::token_entry;

use crate::brokers::{ADMIN, Broker};
use crate::client::*;
use crate::cluster::{connect, connect_as, start_with_tokens};

/// Returns the entry of a token that has the name `app`.
fn app_token(token: &str, settings: &str) -> String {
    token_entry(token, settings).replace(&format!(r#"name = "{token}""#), r#"name = "app""#)
}

async fn update(client: &mut Client, token: &'static str) -> Result<Method, Closed> {
    let channel = std::mem::replace(&mut client.channel, 0);
    let method = ConnectionUpdateSecret { new_secret: token.into(), reason: "rotation".into() };
    let reply = client.try_call(method).await;
    client.channel = channel;
    reply
}

#[tokio::test]
async fn broker_without_tokens_accepts_any_secret() {
    let broker = Broker::start().await;
    let reply = update(&mut broker.connect().await, "anything").await.unwrap();
    assert_eq!(reply, ConnectionUpdateSecretOk {}.into());
}

#[test]
fn new_token_needs_same_name_and_permissions_and_outlasts_old_one() {
    simulator::test(async |world| {
        let new = app_token("new", "roles = ['write', 'consume']");
        let others = [
            app_token("old", "roles = ['write']"),
            app_token("reader", "roles = ['read']"),
            app_token("narrow", "roles = ['write']\nprefixes = ['jobs']"),
        ];
        let cluster = start_with_tokens(&world, &[new.clone(), others.concat()].concat()).await;
        let broker = &cluster.nodes[0];
        connect(broker).await.declare(durable("jobs")).await;
        for token in ["unknown", ADMIN, "reader", "narrow"] {
            let closed = update(&mut connect_as(broker, "old").await, token).await.unwrap_err();
            assert_eq!((closed.code, closed.method), (530, ConnectionUpdateSecret::ID), "{token}");
        }

        let mut unchanged = connect_as(broker, "old").await;
        let mut client = connect_as(broker, "old").await;
        assert_eq!(client.error(consumer("jobs")).await, 403);
        update(&mut client, "new").await.unwrap();
        let tokens_file = broker.config().auth.tokens_file;
        let admin = token_entry(ADMIN, "roles = ['admin']");
        std::fs::write(&tokens_file, [admin.as_str(), &new].concat()).unwrap();
        assert_eq!(unchanged.closed().await.code, 320);
        client.send_to("jobs", "job").await;
        assert_eq!(client.get("jobs").await.unwrap().body, "job");

        std::fs::write(&tokens_file, admin).unwrap();
        assert_eq!(client.closed().await.code, 320);
    });
}
