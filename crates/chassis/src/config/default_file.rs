//! Checks a default configuration file against the defaults in the code.

use super::keys::Keys;
use super::{Schema, file, secrets_dir};

/// Returns an error that describes the first differing value or missing key.
pub(crate) fn check_default_file<C: Schema>(toml: &str) -> Result<(), String> {
    let tree = C::default_tree();
    let keys = Keys::of(&tree);
    let parse =
        |text: &str| file::parse(text, "the file", &keys).map_err(|error| error.to_string());
    let toml = if parse(toml)?.is_empty() { uncomment(toml) } else { toml.to_owned() };
    let settings = parse(&toml)?;
    for setting in &settings {
        let default = setting.key.split('.').try_fold(&tree, |tree, name| tree.get(name));
        if default != Some(&setting.value) {
            let default = default.map(ToString::to_string).unwrap_or_default();
            return Err(format!(
                "{}: `{}` is {}, the default is {default}",
                setting.origin, setting.key, setting.value
            ));
        }
    }
    let is_set = |key: &str| settings.iter().any(|setting| setting.key == key);
    // The files of programs that were written against a release lack this key.
    let mut required = keys.leaves().filter(|key| *key != secrets_dir::KEY);
    let missing = required.find(|key| !is_set(key) && !is_commented(&toml, key));
    missing.map_or(Ok(()), |key| Err(format!("the file does not name `{key}`")))
}

/// Activates the lines `#key = value` and `#[table]`. A description has a space after its `#`.
fn uncomment(toml: &str) -> String {
    let mut text = String::new();
    for line in toml.lines() {
        let default = line.strip_prefix('#').filter(|rest| !rest.starts_with(' '));
        text.push_str(default.unwrap_or(line));
        text.push('\n');
    }
    text
}

/// Returns true if `key` appears commented out, as in `# advertise = "broker:7070"`, in any table.
fn is_commented(toml: &str, key: &str) -> bool {
    let leaf = key.rsplit('.').next().unwrap_or(key);
    toml.lines().filter_map(|line| line.trim_start().strip_prefix('#')).any(|line| {
        let name = line.split_once('=').map(|(name, _)| name.trim());
        name == Some(leaf) || name == Some(key)
    })
}
