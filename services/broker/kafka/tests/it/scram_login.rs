//! Logins with SCRAM, by a client that computes its proof itself.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kafka::ErrorCode;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, UserName,
};
use kafka::protocol::apis::metadata::MetadataRequest;
use kafka::protocol::apis::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use kafka::protocol::apis::sasl_handshake::SaslHandshakeRequest;
use ring::{digest, hmac, pbkdf2};

use crate::brokers::{Auth, CONSUMER, ROTATED_WRITER, SingleBroker, WRITER, single_broker};
use crate::client::Client;
use crate::requests::batch;

const SHA_256: &str = "SCRAM-SHA-256";
const SHA_512: &str = "SCRAM-SHA-512";

struct Login<'a> {
    mechanism: &'a str,
    user: &'a str,
    password: &'a str,
}

/// The final message of the client, and the one that it expects from the broker.
struct FinalMessages {
    client: String,
    server: String,
}

impl Login<'_> {
    fn first_message(&self) -> String {
        format!("n,,n={},r=nonce", self.user)
    }

    fn final_messages(&self, challenge: &[u8]) -> FinalMessages {
        let (derivation, signing) = match self.mechanism {
            SHA_256 => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
            _ => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
        };
        let sign =
            |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(signing, key), text.as_bytes());
        let challenge = str::from_utf8(challenge).unwrap();
        let values: Vec<_> = challenge.split(',').map(|attribute| &attribute[2..]).collect();
        let [nonce, salt, iterations] = values[..] else { panic!("{challenge}") };
        let salt = BASE64.decode(salt).unwrap();
        let mut salted = vec![0; signing.digest_algorithm().output_len()];
        let password = self.password.as_bytes();
        pbkdf2::derive(derivation, iterations.parse().unwrap(), &salt, password, &mut salted);

        let signed = format!("n={},r=nonce,{challenge},c=biws,r={nonce}", self.user);
        let client_key = sign(&salted, "Client Key");
        let stored_key = digest::digest(signing.digest_algorithm(), client_key.as_ref());
        let signature = sign(stored_key.as_ref(), &signed);
        let pairs = client_key.as_ref().iter().zip(signature.as_ref());
        let proof: Vec<u8> = pairs.map(|(key, signature)| key ^ signature).collect();
        let server_signature = sign(sign(&salted, "Server Key").as_ref(), &signed);
        FinalMessages {
            client: format!("c=biws,r={nonce},p={}", BASE64.encode(proof)),
            server: format!("v={}", BASE64.encode(server_signature)),
        }
    }

    /// Returns the connection and the broker's challenge.
    async fn start(&self, address: SocketAddr) -> (Client, Vec<u8>) {
        let mut client = Client::connect(address).await;
        let handshake = SaslHandshakeRequest::default().mechanism(self.mechanism.into());
        assert_eq!(client.call(handshake).await.error_code, ResponseCode::NONE);
        let challenge = authenticate(&mut client, self.first_message()).await;
        assert_eq!(challenge.error_code, ResponseCode::NONE);
        (client, challenge.auth_bytes.to_vec())
    }

    async fn succeed(&self, address: SocketAddr) -> Client {
        let (mut client, challenge) = self.start(address).await;
        let messages = self.final_messages(&challenge);
        let response = authenticate(&mut client, messages.client).await;
        assert_eq!(response.error_code, ResponseCode::NONE, "{response:?}");
        assert_eq!(response.auth_bytes, messages.server);
        client
    }

    /// Returns the error message.
    async fn fail(&self, address: SocketAddr) -> String {
        let (mut client, challenge) = self.start(address).await;
        let response = authenticate(&mut client, self.final_messages(&challenge).client).await;
        assert_eq!(response.error_code, ErrorCode::SaslAuthenticationFailed);
        client.assert_closed().await;
        response.error_message.unwrap()
    }
}

async fn authenticate(client: &mut Client, message: String) -> SaslAuthenticateResponse {
    client.call(SaslAuthenticateRequest::default().auth_bytes(message.into())).await
}

async fn exchange_bare(client: &mut Client, message: &str) -> Vec<u8> {
    client.write(&[&(message.len() as u32).to_be_bytes(), message.as_bytes()].concat()).await;
    client.read_frame().await.unwrap().to_vec()
}

#[tokio::test]
async fn both_tokens_of_rotation_log_in_with_their_own_permissions() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Tokens).await;
    client.create("orders", 1).await;
    let denied = ErrorCode::TopicAuthorizationFailed.into();
    for mechanism in [SHA_256, SHA_512] {
        for (password, expected) in [(WRITER, ResponseCode::NONE), (ROTATED_WRITER, denied)] {
            let mut writer = Login { mechanism, user: WRITER, password }.succeed(address).await;
            assert_eq!(writer.produce("orders", batch(&["a"])).await.error_code, expected);
        }
    }
    broker.stop().await;
}

#[tokio::test]
async fn unknown_user_wrong_password_and_missing_keys_look_alike() {
    let SingleBroker { broker, address, .. } = single_broker(Auth::Tokens).await;
    let login = |user, password| Login { mechanism: SHA_256, user, password };
    let wrong_password = login(WRITER, CONSUMER).fail(address).await;
    assert_eq!(login("unknown", WRITER).fail(address).await, wrong_password);
    assert_eq!(login(CONSUMER, CONSUMER).fail(address).await, wrong_password);

    let mut salts = Vec::new();
    for user in ["unknown", "unknown", WRITER] {
        let challenge = String::from_utf8(login(user, "").start(address).await.1).unwrap();
        salts.push(challenge.split_once(",s=").unwrap().1.to_owned());
    }
    assert_eq!(salts[0], salts[1]);
    assert!(salts[0] != salts[2] && salts[0].len() == salts[2].len(), "{salts:?}");
    broker.stop().await;
}

#[tokio::test]
async fn replayed_proof_and_request_before_proof_are_rejected() {
    let SingleBroker { broker, address, .. } = single_broker(Auth::Tokens).await;
    let login = Login { mechanism: SHA_256, user: WRITER, password: WRITER };
    let (mut first, challenge) = login.start(address).await;
    let (mut second, _) = login.start(address).await;
    let replayed = authenticate(&mut second, login.final_messages(&challenge).client).await;
    assert_eq!(replayed.error_code, ErrorCode::SaslAuthenticationFailed);
    second.assert_closed().await;
    first.send(MetadataRequest::default()).await;
    first.assert_closed().await;
    broker.stop().await;
}

#[tokio::test]
async fn failures_count_against_limit_but_do_not_block_valid_login() {
    let SingleBroker { broker, address, .. } = single_broker(Auth::Tokens).await;
    let mut is_limited = false;
    for _ in 0..500 {
        let (mut client, _) =
            Login { mechanism: SHA_256, user: WRITER, password: "" }.start(address).await;
        let response = authenticate(&mut client, "c=biws,r=other,p=AAAA".to_owned()).await;
        is_limited = response.error_message.unwrap().contains("too many failed");
        if is_limited {
            break;
        }
    }
    assert!(is_limited);
    Login { mechanism: SHA_256, user: WRITER, password: WRITER }.succeed(address).await;
    broker.stop().await;
}

#[tokio::test]
async fn handshake_of_version_0_is_followed_by_two_bare_rounds() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Tokens).await;
    client.create("orders", 1).await;
    let login = Login { mechanism: SHA_512, user: WRITER, password: WRITER };
    let mut writer = Client::connect(address).await;
    writer.call_version(SaslHandshakeRequest::default().mechanism(SHA_512.into()), 0).await;
    let challenge = exchange_bare(&mut writer, &login.first_message()).await;
    let messages = login.final_messages(&challenge);
    assert_eq!(exchange_bare(&mut writer, &messages.client).await, messages.server.as_bytes());
    assert_eq!(writer.produce("orders", batch(&["a"])).await.error_code, ResponseCode::NONE);
    broker.stop().await;
}

#[tokio::test]
async fn broker_without_tokens_offers_only_plain() {
    let SingleBroker { broker, address, .. } = single_broker(Auth::Off).await;
    let mut client = Client::connect(address).await;
    let rejected = client.call(SaslHandshakeRequest::default().mechanism(SHA_256.into())).await;
    assert_eq!(rejected.error_code, ErrorCode::UnsupportedSaslMechanism);
    assert_eq!(rejected.mechanisms, ["PLAIN"]);
    broker.stop().await;
}

#[tokio::test]
async fn administrator_sees_users_that_have_keys() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Tokens).await;
    let request = |names: &[&str]| {
        let users = names.iter().map(|name| UserName::default().name((*name).to_owned()));
        DescribeUserScramCredentialsRequest::default().users(Some(users.collect()))
    };
    let all = client.call(request(&[])).await.results;
    let [writer] = &all[..] else { panic!("{all:?}") };
    let infos = writer.credential_infos.iter().map(|info| (info.mechanism, info.iterations));
    assert_eq!(writer.user, WRITER);
    assert_eq!(infos.collect::<Vec<_>>(), [(1, 4_096), (2, 4_096)]);

    let named = client.call(request(&[CONSUMER, WRITER, WRITER])).await.results;
    assert_eq!(named[0].error_code, ErrorCode::ResourceNotFound);
    assert_eq!(named[1].error_code, ErrorCode::DuplicateResource);

    let mut other = Client::connect(address).await;
    other.log_in(WRITER).await;
    assert_eq!(other.call(request(&[])).await.error_code, ErrorCode::ClusterAuthorizationFailed);
    broker.stop().await;
}
