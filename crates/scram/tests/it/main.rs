//! Logins and stored keys, checked against the example of RFC 7677 §3.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod fuzz;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use scram::{Challenge, ClientFirst, Credential, InvalidMessage, KeyLine, Mechanism, Salt};

const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
const PROOF: &str = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

fn salt() -> Salt {
    Salt::new(BASE64.decode(SALT).unwrap(), 4_096.try_into().unwrap())
}

fn credential(password: &str) -> Credential {
    Credential::derive(Mechanism::Sha256, password, salt())
}

fn challenge() -> Challenge {
    let message = format!("n,,n=user,r={CLIENT_NONCE}");
    ClientFirst::parse(message.as_bytes()).unwrap().challenge(&salt(), SERVER_NONCE)
}

#[test]
fn example_of_rfc_7677_logs_in_with_its_password_only() {
    let challenge = challenge();
    assert_eq!(challenge.message(), format!("r={CLIENT_NONCE}{SERVER_NONCE},s={SALT},i=4096"));
    let message = format!("c=biws,r={CLIENT_NONCE}{SERVER_NONCE},p={PROOF}");
    let response = challenge.parse_response(message.as_bytes()).unwrap();
    let stored: Credential = credential("pencil").to_string().parse().unwrap();
    let signature = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";
    assert_eq!(response.verify(&stored).as_deref(), Some(signature));
    assert_eq!(response.verify(&credential("pen")), None);
    assert_eq!(response.verify(&Credential::unmatchable(Mechanism::Sha256, salt())), None);
    assert_eq!(response.verify(&Credential::derive(Mechanism::Sha512, "pencil", salt())), None);
}

#[test]
fn repeated_client_nonce_of_old_librdkafka_is_accepted() {
    let proof = "1Y75+q7XaCGJj/r6vyQWwoNxSzV5ksS8xhp5Lqyriec=";
    let message = format!("c=biws,r={CLIENT_NONCE}{CLIENT_NONCE}{SERVER_NONCE},p={proof}");
    let response = challenge().parse_response(message.as_bytes()).unwrap();
    let signature = "v=3svB0h5EwFJ/+WVn2GpJ5uBzW8HEv9nm1rcYAhYlm0A=";
    assert_eq!(response.verify(&credential("pencil")).as_deref(), Some(signature));
}

#[test]
fn first_message_yields_user_or_reason_for_rejection() {
    for (message, expected) in [
        ("n,,n=a=2Cb=3D2C,r=x", Ok("a,b=2C")),
        ("y,,n=ops,r=x", Ok("ops")),
        ("n,a=a=2Cb,n=a=2Cb,r=x", Ok("a,b")),
        ("n,,n=zoë,r=x,zone=a=b,tokenauth=false", Ok("zoë")),
        ("n,a=admin,n=ops,r=x", Err(InvalidMessage::AuthorizationId)),
        ("p=tls-unique,,n=ops,r=x", Err(InvalidMessage::ChannelBinding)),
        ("n,,m=must,n=ops,r=x", Err(InvalidMessage::Extension)),
        ("n,,n=ops,r=x,tokenauth=true", Err(InvalidMessage::Extension)),
        ("n,,n=a=b,r=x", Err(InvalidMessage::Malformed)),
        ("n,,n=a=€,r=x", Err(InvalidMessage::Malformed)),
        ("n,,n=,r=x", Err(InvalidMessage::Malformed)),
        ("n,,n=ops,r=", Err(InvalidMessage::Malformed)),
        ("n,,n=ops,r=a b", Err(InvalidMessage::Malformed)),
        ("n,,n=ops,r=x,", Err(InvalidMessage::Malformed)),
        ("\0ops\0secret", Err(InvalidMessage::Malformed)),
        ("", Err(InvalidMessage::Malformed)),
    ] {
        let user = ClientFirst::parse(message.as_bytes()).map(|first| first.user);
        assert_eq!(user, expected.map(str::to_owned), "{message}");
    }
}

#[test]
fn final_message_of_other_login_is_rejected() {
    let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");
    for (message, expected) in [
        (format!("c=biws,r={CLIENT_NONCE}other,p={PROOF}"), InvalidMessage::OtherLogin),
        (format!("c=eSws,r={nonce},p={PROOF}"), InvalidMessage::OtherLogin),
        (format!("c=biws,r={nonce}"), InvalidMessage::Malformed),
        (format!("c=biws,r={nonce},p=?"), InvalidMessage::Malformed),
    ] {
        let rejection = challenge().parse_response(message.as_bytes()).err();
        assert_eq!(rejection, Some(expected), "{message}");
    }
}

/// The tokens of a rotation share their salt only if every release derives the same one.
#[test]
fn key_lines_have_stable_salt_and_survive_reformatting() {
    let hash = "ab".repeat(32);
    let lines = KeyLine::derive_all("ops", "qt_secret", &hash);
    let start = format!("#scram {hash} SCRAM-SHA-256$4096:tESO9PFuOhq3PnsSfVel2g==$");
    assert!(lines.starts_with(&start), "{lines}");
    for (line, mechanism) in lines.lines().zip([Mechanism::Sha256, Mechanism::Sha512]) {
        let reformatted = format!("  {} \r", line.replace('#', "# ").replace(' ', "\t"));
        let parsed = KeyLine::parse(&reformatted).unwrap();
        assert_eq!(parsed.token_hash, hash);
        assert_eq!(parsed.credential().unwrap().mechanism(), mechanism);
        assert!(KeyLine::parse(&line[..line.len() - 4]).unwrap().credential().is_err());
        let weak = line.replace("$4096:", "$1:");
        assert!(KeyLine::parse(&weak).unwrap().credential().is_err());
    }
    let comment = "# scram keys are added by `quartet token new`, and this comment is long enough.";
    assert!(KeyLine::parse(comment).is_none());
}
