//! The header `JMSXGroupID`, which names the message group of a JMS message.

use amqp::{Properties, Value};
use messaging::dispatch::pipelined_group;
use messaging::ids::stable_hash;

use super::attributes;
use crate::encoding::kafka::text;
use crate::encoding::message::NewMessage;

const GROUP_ID: &str = "JMSXGroupID";
/// The attribute of a message whose group is [pipelined](pipelined_group).
const JMS_GROUP: &str = "amqp.jms-group";
/// The longest name of a group in the other APIs.
const MAX_NAME_BYTES: usize = 256;

/// Makes the header the key of the message. Its hash stands in for a name that other APIs cannot show.
pub(super) fn set_group(message: &mut NewMessage, properties: &Properties) {
    let Some(id) = properties.headers.as_ref().and_then(|headers| headers.get(GROUP_ID)) else {
        return;
    };
    message.key = match &id {
        Value::String(bytes) | Value::Bytes(bytes) if !bytes.is_empty() => {
            let name = text(bytes).filter(|name| name.len() <= MAX_NAME_BYTES);
            Some(name.map_or_else(|| format!("{:016x}", stable_hash(bytes)), str::to_owned))
        }
        other => other.as_integer().map(|number| number.to_string()),
    };
    if message.key.is_some() {
        message.set(JMS_GROUP, "true".to_owned());
    }
}

/// Returns the group in a queue for a message of any API that has this key.
pub(crate) fn group_of(key: &str, attributes: &[(String, String)]) -> u64 {
    let hash = stable_hash(key.as_bytes());
    if attributes::find(attributes, JMS_GROUP).is_some() { pipelined_group(hash) } else { hash }
}
