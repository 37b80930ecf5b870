//! Builds the command line and the configuration file for starting a member that was just added.

use std::fmt::Write as _;

use api::coordinator::MemberStart;
use serde_json::Value;

use super::new_member::ListenerUrl;
use crate::config::{Failover, Member, Role, Settings};
use crate::replica::ReplicaHandle;

/// The settings and tables that a new member takes from the primary, if they differ from the defaults.
const INHERITED: [&str; 9] = [
    "insecure",
    "secrets_dir",
    "auth",
    "tls",
    "peer_tls",
    "coordinator",
    "replication",
    "store",
    "redis",
];
/// The keys of those tables that are secret, or that describe one node.
const EXCLUDED: [&str; 3] = ["coordinator.password", "redis.advertise", "redis.listeners"];

pub(super) fn instructions(replica: &ReplicaHandle, member: &Member) -> MemberStart {
    let mut settings = Settings::clone(&replica.shared.config);
    settings.replication.members = replica.roster().members().iter().map(Member::from).collect();
    if let Some(groups) = &replica.shared.groups {
        for (listed, group) in settings.replication.groups.iter_mut().zip(groups.all()) {
            listed.members = if group.name == groups.me() { Vec::new() } else { group.members() };
        }
    }
    render(settings, member)
}

/// Adapts the `settings` of the primary to `member`.
fn render(mut settings: Settings, member: &Member) -> MemberStart {
    // The role has no effect with a lease, and setting it causes a warning.
    let has_lease = settings.replication.failover == Failover::Lease;
    settings.replication.role = if has_lease { Role::default() } else { Role::Replica };
    settings.redis.listen = redis_address(&settings, member).into_iter().collect();
    let authority = |url: &str| {
        ListenerUrl::parse(url, "http").map_or_else(|_| url.to_owned(), |url| url.authority())
    };
    let mut command = "quartet-replica".to_owned();
    let mut config = String::new();
    for (key, text) in [
        ("node", member.name.clone()),
        ("data_dir", format!("./data/{}", member.name)),
        ("listen", authority(&member.url)),
        ("peer_listen", authority(&member.peer_url)),
    ] {
        let _ = write!(command, " --{} {}", key.replace('_', "-"), shell_word(&text));
        let _ = writeln!(config, "{key} = {}", Value::String(text));
    }
    for (key, value) in inherited(&settings) {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let _ = write!(command, " --set {}", shell_word(&format!("{key}={text}")));
        let _ = writeln!(config, "{key} = {}", inline_toml(&value));
    }
    MemberStart { command, config }
}

/// Returns the counterpart of the primary's Redis listener, at the same distance from the client port.
fn redis_address(settings: &Settings, member: &Member) -> Option<String> {
    let listen = settings.redis.listen.first()?.trim();
    let wildcard = if listen.starts_with(':') { "0.0.0.0" } else { "" };
    let mut redis = ListenerUrl::parse(&format!("{wildcard}{listen}"), "http").ok()?;
    let client = ListenerUrl::parse(&member.url, "http").ok()?;
    let distance = i32::from(redis.port) - i32::from(settings.base.listen.port());
    redis.port = u16::try_from(i32::from(client.port) + distance).unwrap_or(redis.port);
    let is_local =
        |url: &ListenerUrl| url.host == "localhost" || url.ip().is_some_and(|ip| ip.is_loopback());
    let is_wildcard = redis.ip().is_some_and(|ip| ip.is_unspecified());
    // A listener that serves only its own machine must not become public.
    let keeps_host = is_wildcard || (is_local(&redis) && !is_local(&client));
    if !keeps_host {
        redis.host = client.host;
    }
    Some(redis.authority())
}

/// Returns the inherited settings by their dotted keys.
fn inherited(settings: &Settings) -> Vec<(String, Value)> {
    let values = serde_json::to_value(settings).unwrap_or_default();
    let defaults = serde_json::to_value(Settings::default()).unwrap_or_default();
    let mut changed = Vec::new();
    for key in INHERITED {
        collect_changes(key, &values[key], &defaults[key], &mut changed);
    }
    // The new node finds the files of the secrets directory by itself.
    let secrets_dir = values["secrets_dir"].as_str().filter(|dir| !dir.is_empty());
    changed.retain(|(key, value)| {
        let path = value.as_str().filter(|_| key.ends_with("_file")).map(std::path::Path::new);
        !path.zip(secrets_dir).is_some_and(|(path, dir)| path.starts_with(dir))
    });
    changed
}

fn collect_changes(key: &str, value: &Value, default: &Value, changed: &mut Vec<(String, Value)>) {
    if value == default || EXCLUDED.contains(&key) {
        return;
    }
    if let Some(table) = value.as_object() {
        for (name, value) in table {
            collect_changes(&format!("{key}.{name}"), value, &default[name], changed);
        }
    } else {
        changed.push((key.to_owned(), value.clone()));
    }
}

/// JSON and TOML write strings, numbers and booleans alike.
fn inline_toml(value: &Value) -> String {
    match value {
        Value::Array(items) => {
            format!("[{}]", items.iter().map(inline_toml).collect::<Vec<_>>().join(", "))
        }
        Value::Object(table) => {
            let pairs = table.iter().map(|(key, value)| format!("{key} = {}", inline_toml(value)));
            format!("{{ {} }}", pairs.collect::<Vec<_>>().join(", "))
        }
        scalar => scalar.to_string(),
    }
}

fn shell_word(text: &str) -> String {
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:=".contains(c)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_member_inherits_settings_of_group_but_no_password() {
        let member = Member {
            name: "b".to_owned(),
            url: "http://b:16300".to_owned(),
            peer_url: "http://b:16301".to_owned(),
        };
        let mut settings = Settings::default();
        settings.auth.tokens_file = "ann's tokens".to_owned();
        settings.base.coordinator.password = serde_json::from_str("\"secret\"").unwrap();
        settings.redis.listen = vec!["10.0.0.1:6379".to_owned()];
        settings.redis.advertise = "a:6379".to_owned();
        assert_eq!(
            render(settings.clone(), &member).command,
            "quartet-replica --node b --data-dir ./data/b --listen b:16300 --peer-listen b:16301 \
             --set 'auth.tokens_file=ann'\\''s tokens' --set replication.role=replica \
             --set 'redis.listen=[\"b:16379\"]'"
        );

        settings.redis.listen = vec!["127.0.0.1:6379".to_owned()];
        settings.replication.members = vec![member.clone()];
        let config = render(settings, &member).config;
        let file: Value = chassis::extract::decode_toml(&config).unwrap();
        assert_eq!(file["replication"]["members"][0]["peer_url"], "http://b:16301");
        assert_eq!(file["redis"]["listen"][0], "127.0.0.1:16379");
    }
}
