//! Warnings about etcd flags and variables of which all or a part has no effect.

use std::collections::BTreeMap;

use super::etcd_values::{flag_of_variable, unused_peer_urls};

/// Names each `ETCD_*` variable that stands for no flag. Values are never shown.
pub(super) fn unknown_variables(
    environment: &[(String, String)],
    is_flag: fn(&str) -> bool,
) -> Vec<String> {
    let is_unknown = |name: &str| flag_of_variable(name).is_some_and(|flag| !is_flag(&flag));
    environment
        .iter()
        .filter(|(name, value)| !value.is_empty() && is_unknown(name) && !is_service_link(name))
        .map(|(name, _)| format!("ignoring the unknown environment variable {name}"))
        .collect()
}

/// Kubernetes defines such variables for every Service whose name starts with `etcd`.
fn is_service_link(name: &str) -> bool {
    name.ends_with("_SERVICE_HOST") || name.ends_with("_PORT") || name.contains("_PORT_")
}

/// Names the values of supported flags that are not used.
pub(super) fn unused_values(flags: &BTreeMap<String, String>) -> Vec<String> {
    let mut warnings = Vec::new();
    let flag = "initial-advertise-peer-urls";
    for url in flags.get(flag).into_iter().flat_map(|urls| urls.split(',').skip(1)) {
        warnings.push(format!("--{flag}: ignoring {url}; only the first URL is used"));
    }
    if let Some(list) = flags.get("initial-cluster") {
        warnings.extend(unused_peer_urls(list));
    }
    let has = |flag: &str| flags.contains_key(flag);
    if has("auto-compaction-mode") && !has("auto-compaction-retention") {
        warnings.push(
            "--auto-compaction-mode has no effect without --auto-compaction-retention".into(),
        );
    }
    if has("experimental-max-learners") && has("max-learners") {
        warnings.push("--experimental-max-learners has no effect with --max-learners".into());
    }
    warnings
}

/// Names the native settings that etcd's defaults for `--name` and `--data-dir` override.
pub(super) fn overridden_settings(
    flags: &BTreeMap<String, String>,
    arguments: &[String],
    environment: &[(String, String)],
) -> Vec<String> {
    let is_set = |variable: &str| environment.iter().any(|(name, _)| name == variable);
    let has_file = is_set("QUARTET_CONFIG")
        || arguments.iter().any(|argument| argument.split('=').next() == Some("--config"));
    [("name", "node", "QUARTET_NODE"), ("data-dir", "data_dir", "QUARTET_DATA_DIR")]
        .into_iter()
        .filter(|(flag, _, variable)| !flags.contains_key(*flag) && (has_file || is_set(variable)))
        .map(|(flag, key, variable)| {
            format!(
                "`{key}` in the configuration file and {variable} have no effect together with \
                 etcd flags, which select etcd's default; pass --{flag}"
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use chassis::ProcessArgs;

    use super::super::etcd::translate;

    fn warnings(arguments: &str, variable: &str) -> String {
        let arguments = format!("coordinator {arguments}").split(' ').map(str::to_owned).collect();
        let environment = vec![(variable.to_owned(), "x".to_owned())];
        translate(ProcessArgs { arguments, environment }).unwrap().warnings.join("\n")
    }

    #[test]
    fn flag_or_variable_without_effect_is_named() {
        for (arguments, variable, expected) in [
            ("--pre-vote=false", "HOME", "--pre-vote=false"),
            ("--experimental-corrupt-check-time 5m", "HOME", "corrupt-check-time=5m"),
            ("--log-format xml", "HOME", "--log-format=xml"),
            ("--auto-compaction-mode revision", "HOME", "--auto-compaction-mode"),
            ("--advertise-client-urls http://a:1,http://b:1", "HOME", "http://b:1"),
            ("--advertise-client-urls http://localhost:1,http://b:1", "HOME", "only http://b:1"),
            ("--initial-cluster default=http://a:1,default=http://b:1", "HOME", "http://b:1"),
            ("--name a --config c.toml", "HOME", "pass --data-dir"),
            ("--insecure", "ETCD_LISTEN_CLIENT_URL", "ETCD_LISTEN_CLIENT_URL"),
        ] {
            let warnings = warnings(arguments, variable);
            assert!(warnings.contains(expected), "{arguments}: {warnings}");
        }
    }

    #[test]
    fn effective_flags_and_service_links_cause_no_warning() {
        let arguments = "--name a --enable-v2=false --log-format console";
        assert_eq!(warnings(arguments, "ETCD_SERVICE_HOST"), "");
    }
}
