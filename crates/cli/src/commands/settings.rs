//! Creates a resource, or changes only the settings that the user named.
//!
//! The flags of a command become a JSON merge patch (RFC 7396), which is sent with `PATCH`. If the
//! resource does not exist, the same settings create it with a conditional `PUT`. A server without `PATCH`
//! responds with 405; the patch is then applied here to the current settings, which is not atomic.

use std::path::Path;

use anyhow::{Context, bail};
use client::request::{self, Response};
use erased::InsertEach as _;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::input;
use crate::http;

/// Pairs of a flag name and the JSON pointer of the setting that the flag controls.
pub(super) type Flags = &'static [(&'static str, &'static str)];

/// Flags whose setting is a map.
const MAPS: [&str; 4] = ["filter", "meta", "response-header", "setting"];

/// A JSON merge patch. `null` resets a setting to its default.
#[derive(Debug)]
pub(super) struct Patch {
    flags: Flags,
    document: Value,
    /// A top-level object that a new resource gets as `{}`, which differs from omitting it.
    empty_object: Option<&'static str>,
    /// A top-level object that a new resource gets as `{}` if no flag sets one of its members.
    required_object: Option<&'static str>,
}

impl Patch {
    pub(super) fn new(flags: Flags) -> Self {
        Self { flags, document: json!({}), empty_object: None, required_object: None }
    }

    /// Sets the setting of `flag`, if the user gave a value.
    pub(super) fn set(&mut self, flag: &str, value: Option<impl Serialize>) {
        let pointer = self.pointer(flag).expect("every flag is in the table of its command");
        if let Some(value) = value {
            *self.slot(pointer) = json!(value);
        }
    }

    /// Adds entries to the map of `flag`. Other entries of the map are kept.
    pub(super) fn insert(&mut self, flag: &str, entries: Vec<(String, String)>) {
        let map: Map<_, _> =
            entries.into_iter().map(|(name, value)| (name, json!(value))).insert_each();
        if !map.is_empty() {
            self.set(flag, Some(map));
        }
    }

    /// Clears settings that cannot be combined with one that is being set.
    pub(super) fn clear(&mut self, pointers: &[&str]) {
        for pointer in pointers {
            *self.slot(pointer) = Value::Null;
        }
    }

    /// Removes all members of a top-level object, also those that a new resource would inherit.
    pub(super) fn set_empty(&mut self, name: &'static str) {
        self.document[name] = Value::Null;
        self.empty_object = Some(name);
    }

    /// Makes the settings of a new resource have a top-level object, even if it is empty.
    pub(super) const fn require_object(&mut self, name: &'static str) {
        self.required_object = Some(name);
    }

    /// Applies `--unset`. Each name is a flag, or `FLAG.NAME` for one entry of a map.
    pub(super) fn unset(&mut self, names: &[String]) -> anyhow::Result<()> {
        for name in names {
            let (flag, entry) = match name.split_once('.') {
                Some((flag, entry)) => (flag, Some(entry)),
                None => (name.as_str(), None),
            };
            let flag = flag.replace('_', "-");
            let flag = match flag.as_str() {
                // A webhook cannot exist without its URL, forwarding without its exchange, nor a
                // check without its kind.
                "push-url" => "push",
                "forward-exchange" => "forward",
                "ttl-seconds" | "http" => "check",
                other => other,
            };
            let pointer = self.pointer(flag).with_context(|| {
                let flags: Vec<_> = self.flags.iter().map(|(flag, _)| *flag).collect();
                format!("--unset {name}: unknown setting; expected one of {}", flags.join(", "))
            })?;
            // Nothing is left to remove if the patch already removes the setting or one of its parents.
            let is_cleared = |at| self.document.pointer(&pointer[..at]) == Some(&Value::Null);
            let mut parents = pointer.match_indices('/').map(|(at, _)| at);
            if parents.any(is_cleared) || is_cleared(pointer.len()) {
                continue;
            }
            let slot = match entry {
                Some(_) if !MAPS.contains(&flag) => {
                    bail!("--unset {name}: {flag} has no entries; use --unset {flag}")
                }
                Some(entry) => member(self.slot(pointer), entry),
                None => self.slot(pointer),
            };
            if !slot.is_null() {
                bail!("--unset {name} conflicts with a flag that sets it");
            }
        }
        Ok(())
    }

    fn pointer(&self, flag: &str) -> Option<&'static str> {
        self.flags.iter().find(|(name, _)| *name == flag).map(|(_, pointer)| *pointer)
    }

    /// The value at `pointer`, inserted as `null` if it is absent.
    fn slot(&mut self, pointer: &str) -> &mut Value {
        pointer.split('/').skip(1).fold(&mut self.document, member)
    }

    /// The result of applying the patch to `settings`.
    pub(super) fn applied_to(&self, mut settings: Value) -> Value {
        merge(&mut settings, &self.document);
        if let Some(name) = self.empty_object {
            settings[name] = json!({});
        }
        if let Some(name) = self.required_object.filter(|name| settings[name].is_null()) {
            settings[name] = json!({});
        }
        settings
    }
}

/// A member of `object`, which becomes an empty object first if it is anything else.
fn member<'a>(object: &'a mut Value, name: &str) -> &'a mut Value {
    if !object.is_object() {
        *object = json!({});
    }
    &mut object[name]
}

/// RFC 7396, except that a patch that only removes members does not create their parent.
fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        *target = patch.clone();
        return;
    };
    for (name, change) in changes {
        if target.get(name).is_none() && only_removes(change) {
            continue;
        }
        let slot = member(target, name);
        merge(slot, change);
        if slot.is_null()
            && let Some(object) = target.as_object_mut()
        {
            object.remove(name);
        }
    }
}

fn only_removes(patch: &Value) -> bool {
    patch.is_null() || patch.as_object().is_some_and(|changes| changes.values().all(only_removes))
}

/// A resource that supports `GET`, `PUT` and `PATCH` at one URL.
pub(super) struct Resource<Spec, View, Saved> {
    pub(super) requests: request::Resource<Spec, View, Saved>,
    /// The resource's name in messages, such as `queue jobs`.
    pub(super) label: String,
    /// Extracts the body of a `PUT` from the response to a `GET`.
    pub(super) settings: fn(Value) -> Value,
    /// Settings that a new resource needs: at least one JSON pointer of each list, and the flags
    /// that provide them.
    pub(super) required: &'static [(&'static [&'static str], &'static str)],
}

/// The effect of creating a resource that another client has created since it was read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Creation {
    /// The creation fails, and the flags are applied as a patch.
    Conditional,
    /// Only the top-level fields that the flags name are replaced. The gateway supports this for routes.
    OwnFields,
}

impl<Spec: Serialize, View, Saved> Resource<Spec, View, Saved> {
    /// Changes the settings in `patch`, creating the resource if it does not exist. With a `spec`
    /// file, replaces all settings with those of the file plus the patch.
    pub(super) async fn apply(
        &self,
        patch: &Patch,
        spec: Option<&Path>,
    ) -> anyhow::Result<Response<Saved>> {
        self.apply_with(patch, spec, Creation::Conditional).await
    }

    /// Like [`Self::apply`], with a choice of how to create the resource.
    pub(super) async fn apply_with(
        &self,
        patch: &Patch,
        spec: Option<&Path>,
        creation: Creation,
    ) -> anyhow::Result<Response<Saved>> {
        let settings = match spec {
            Some(file) => patch.applied_to(input::json_file(file)?),
            None => {
                let update = self.requests.patch(&patch.document);
                let has_patch = match http::send(update.clone()).await {
                    Err(error) if error.status == Some(404) => true,
                    Err(error) if error.status == Some(405) => false,
                    result => return Ok(result?),
                };
                match self.read().await? {
                    None if creation == Creation::OwnFields => {
                        let fields = patch.document.as_object().into_iter().flat_map(Map::keys);
                        let fields: Vec<_> = fields.map(String::as_str).collect();
                        let create = self.requests.put_json(&self.initial(patch)?);
                        return Ok(http::send(create.replace_fields(&fields)).await?);
                    }
                    None if has_patch => {
                        let create = self.requests.put_json(&self.initial(patch)?).if_absent();
                        return Ok(match http::send(create).await {
                            Err(error) if error.status == Some(412) => http::send(update).await?,
                            result => result?,
                        });
                    }
                    None => self.initial(patch)?,
                    // The 404 was about something that the settings refer to, or another client
                    // has just created the resource. A PUT would discard its settings.
                    Some(_) if has_patch => return Ok(http::send(update).await?),
                    Some(current) => patch.applied_to(current),
                }
            }
        };
        Ok(http::send(self.requests.put_json(&settings)).await?)
    }

    /// The current settings, or `None` if the resource does not exist.
    async fn read(&self) -> anyhow::Result<Option<Value>> {
        match http::send(self.requests.get()).await {
            Err(error) if error.status == Some(404) => Ok(None),
            result => Ok(Some((self.settings)(http::json_value(&result?)?))),
        }
    }

    fn initial(&self, patch: &Patch) -> anyhow::Result<Value> {
        let settings = patch.applied_to(json!({}));
        for (pointers, flags) in self.required {
            if !pointers.iter().any(|pointer| settings.pointer(pointer).is_some()) {
                bail!("{} does not exist; creating it requires {flags}", self.label);
            }
        }
        Ok(settings)
    }
}

/// The members of `view` that are listed in `names`.
pub(super) fn only(mut view: Value, names: &[&str]) -> Value {
    if let Some(object) = view.as_object_mut() {
        object.retain(|name, _| names.contains(&name.as_str()));
    }
    view
}

/// The members of `view` that are not listed in `names`.
pub(super) fn except(mut view: Value, names: &[&str]) -> Value {
    if let Some(object) = view.as_object_mut() {
        object.retain(|name, _| !names.contains(&name.as_str()));
    }
    view
}

#[cfg(test)]
impl Patch {
    pub(super) const fn document(&self) -> &Value {
        &self.document
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: Flags =
        &[("capacity", "/capacity/messages"), ("dead-letter", "/dead_letter"), ("meta", "/meta")];

    fn unset(patch: &mut Patch, name: &str) -> anyhow::Result<()> {
        patch.unset(&[name.to_owned()])
    }

    #[test]
    fn patch_changes_only_named_settings() {
        let mut patch = Patch::new(FLAGS);
        patch.set("capacity", Some(20));
        patch.insert("meta", vec![("a/b".to_owned(), "1".to_owned())]);
        unset(&mut patch, "dead_letter").unwrap();
        unset(&mut patch, "meta.x.y").unwrap();
        let current = json!({
            "capacity": { "messages": 10, "bytes": 5 }, "fifo": true, "dead_letter": "dead",
            "meta": { "x.y": "1", "z": "2" },
        });
        let expected = json!({
            "capacity": { "messages": 20, "bytes": 5 }, "fifo": true,
            "meta": { "a/b": "1", "z": "2" },
        });
        assert_eq!(patch.applied_to(current), expected);
    }

    #[test]
    fn unset_on_new_resource_creates_no_empty_objects() {
        let mut patch = Patch::new(FLAGS);
        unset(&mut patch, "capacity").unwrap();
        assert_eq!(patch.document, json!({ "capacity": { "messages": null } }));
        assert_eq!(patch.applied_to(json!({})), json!({}));
    }

    #[test]
    fn unset_of_unknown_or_given_flag_is_rejected() {
        let mut patch = Patch::new(FLAGS);
        patch.set("capacity", Some(20));
        assert!(unset(&mut patch, "capacity").unwrap_err().to_string().contains("conflicts"));
        assert!(unset(&mut patch, "size").unwrap_err().to_string().contains("dead-letter"));
    }
}
