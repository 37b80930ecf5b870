//! Fuzz tests of the parsers for a client's two messages and for the keys in a tokens file.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use scram::{ClientFirst, Credential, KeyLine};
use sim::given_anything;

use crate::{CLIENT_NONCE, PROOF, SALT, SERVER_NONCE, challenge, credential, salt};

/// The keys of the password in the example of the RFC. Their derivation is slow.
static CREDENTIAL: LazyLock<Credential> = LazyLock::new(|| credential("pencil"));

/// The attributes of the messages, and the escapes in names.
const ATTRIBUTES: &[&str] = &[
    "n,,",
    "y,a=user,",
    "n=user",
    ",r=nonce",
    "c=biws",
    ",p=",
    ",m=1",
    ",zone=a",
    ",tokenauth=true",
    "=2C",
    "=3D",
    "=",
    ",",
    "user",
    PROOF,
];

/// The parts of a line with keys. The proof has the length of a key.
const KEY_PARTS: &[&str] =
    &["#scram ", "SCRAM-SHA-256", "SCRAM-SHA-512", "$", ":", "4096", "0", "+", " ", SALT, PROOF];

given_anything! {
    accepted_first_message_names_its_user_and_can_be_continued: first_message, ATTRIBUTES;
    only_final_message_with_right_proof_logs_in: final_message, ATTRIBUTES;
    accepted_keys_survive_formatting: key_line, KEY_PARTS;
}

/// Tries `input` as the whole message, as its user name, and as the rest after its nonce.
fn first_message(input: &[u8]) {
    for (before, after) in [("", ""), ("n,,n=", ",r=nonce"), ("n,,n=user,r=nonce", "")] {
        let message = [before.as_bytes(), input, after.as_bytes()].concat();
        let Ok(first) = ClientFirst::parse(&message) else { continue };
        let attributes: Vec<_> = str::from_utf8(&message).unwrap().split(',').collect();
        let [binding, authorization, user, nonce, ..] = attributes[..] else {
            panic!("an incomplete message was accepted");
        };
        let escaped_user = first.user.replace('=', "=3D").replace(',', "=2C");
        assert_eq!(user, format!("n={escaped_user}"));
        assert!(authorization.is_empty() || authorization == format!("a={escaped_user}"));

        let challenge = first.challenge(&salt(), SERVER_NONCE);
        assert_eq!(challenge.message(), format!("{nonce}{SERVER_NONCE},s={SALT},i=4096"));
        assert!(challenge.message().bytes().all(|byte| byte.is_ascii_graphic()));
        let header = BASE64.encode(format!("{binding},{authorization},"));
        let response = format!("c={header},{nonce}{SERVER_NONCE},p={PROOF}");
        assert!(challenge.parse_response(response.as_bytes()).is_ok());
    }
}

/// Tries `input` as the whole message, and in each attribute of the right one.
fn final_message(input: &[u8]) {
    let challenge = challenge();
    let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");
    let right_message = format!("c=biws,r={nonce},p={PROOF}");
    for (before, after) in [
        (String::new(), String::new()),
        ("c=".to_owned(), format!(",r={nonce},p={PROOF}")),
        ("c=biws,r=".to_owned(), format!("{nonce},p={PROOF}")),
        (format!("c=biws,r={nonce}"), format!(",p={PROOF}")),
        (format!("c=biws,r={nonce},p="), String::new()),
    ] {
        let message = [before.as_bytes(), input, after.as_bytes()].concat();
        let response = challenge.parse_response(&message);
        let logs_in = response.is_ok_and(|response| response.verify(&CREDENTIAL).is_some());
        assert_eq!(logs_in, message == right_message.as_bytes());
    }
}

/// Tries `input` as the whole line, as its iteration count, and as its salt.
fn key_line(input: &str) {
    let start = format!("#scram {} SCRAM-SHA-256", "0".repeat(64));
    for line in [
        input.to_owned(),
        format!("{start}${input}:{SALT}${PROOF}:{PROOF}"),
        format!("{start}$4096:{input}${PROOF}:{PROOF}"),
    ] {
        let Some(Ok(parsed)) = KeyLine::parse(&line).map(|line| line.credential()) else {
            continue;
        };
        assert!(parsed.salt().iterations() >= 4_096);
        let text = parsed.to_string();
        assert_eq!(text.parse::<Credential>().unwrap().to_string(), text);
    }
}
