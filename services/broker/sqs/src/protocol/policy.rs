//! The statements of a queue's `Policy`. They are stored and returned but not enforced, because the
//! broker authorizes requests by its own tokens.

use serde_json::{Value, json};

use super::ACTIONS;
use super::error::{Code, Fault};

/// Maximum length of a permission's label.
const MAX_LABEL: usize = 80;
/// Maximum number of actions per permission.
const MAX_ACTIONS: usize = 7;
const MAX_STATEMENTS: usize = 20;

/// Adds a statement to a policy, which may be empty.
pub(crate) fn grant(
    policy: &str,
    arn: &str,
    label: &str,
    accounts: &[String],
    actions: &[String],
) -> Result<String, Fault> {
    let is_allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_');
    if !(1..=MAX_LABEL).contains(&label.len()) || !label.bytes().all(is_allowed) {
        return Err(Fault::value(
            "Label",
            label,
            "Must be 1 to 80 letters, digits, hyphens or underscores.",
        ));
    }
    if actions.len() > MAX_ACTIONS {
        let message = format!("{} Actions were found, maximum allowed is 7.", actions.len());
        return Err(Fault::new(Code::OverLimit, message));
    }
    let is_action = |action: &str| action == "*" || ACTIONS.contains(&action);
    if let Some(action) = actions.iter().find(|action| !is_action(action)) {
        let reason = "Must be the name of an SQS action, or *.";
        return Err(Fault::value("ActionName", action, reason));
    }
    let is_account = |id: &&String| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_digit());
    if let Some(account) = accounts.iter().find(|id| !is_account(id)) {
        return Err(Fault::value("PrincipalId", account, "Unable to verify."));
    }
    let mut policy = read(policy, arn);
    let statements = statements(&mut policy);
    if statements.iter().any(|statement| statement["Sid"] == label) {
        return Err(Fault::value("Label", label, "Already exists."));
    }
    if statements.len() >= MAX_STATEMENTS {
        let message = "20 Statements were found, maximum allowed is 20.";
        return Err(Fault::new(Code::OverLimit, message));
    }
    let principals: Vec<_> = accounts.iter().map(|id| format!("arn:aws:iam::{id}:root")).collect();
    let actions: Vec<_> = actions.iter().map(|action| format!("SQS:{action}")).collect();
    statements.push(json!({
        "Sid": label, "Effect": "Allow", "Principal": { "AWS": one_or_many(principals) },
        "Action": one_or_many(actions), "Resource": arn,
    }));
    Ok(policy.to_string())
}

/// Removes a statement from a policy. Returns an empty string if it was the last one.
pub(crate) fn revoke(policy: &str, arn: &str, label: &str) -> Result<String, Fault> {
    let mut policy = read(policy, arn);
    let statements = statements(&mut policy);
    let before = statements.len();
    statements.retain(|statement| statement["Sid"] != label);
    if statements.len() == before {
        return Err(Fault::value("Label", label, "can't find label on existing policy."));
    }
    Ok(if statements.is_empty() { String::new() } else { policy.to_string() })
}

fn read(policy: &str, arn: &str) -> Value {
    let parsed = serde_json::from_str(policy).ok().filter(Value::is_object);
    parsed.unwrap_or_else(
        || json!({ "Version": "2012-10-17", "Id": format!("{arn}/SQSDefaultPolicy"), "Statement": [] }),
    )
}

fn statements(policy: &mut Value) -> &mut Vec<Value> {
    let statement = &mut policy["Statement"];
    if !statement.is_array() {
        let only = statement.take();
        *statement = if only.is_null() { json!([]) } else { json!([only]) };
    }
    statement.as_array_mut().expect("Statement was just made an array")
}

fn one_or_many(mut texts: Vec<String>) -> Value {
    if texts.len() == 1 { texts.remove(0).into() } else { texts.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARN: &str = "arn:aws:sqs:us-east-1:000000000000:q";

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn granted_permission_can_be_revoked() {
        let accounts = texts(&["123456789012"]);
        let actions = texts(&["SendMessage", "*"]);
        let policy = grant("", ARN, "a", &accounts, &actions).unwrap();
        let both = grant(&policy, ARN, "b", &accounts, &actions).unwrap();
        let read: Value = serde_json::from_str(&both).unwrap();
        assert_eq!(read["Statement"][1]["Sid"], "b");
        assert_eq!(read["Statement"][0]["Principal"]["AWS"], "arn:aws:iam::123456789012:root");
        assert_eq!(read["Statement"][0]["Action"], json!(["SQS:SendMessage", "SQS:*"]));
        assert_eq!(revoke(&both, ARN, "b").unwrap(), policy);
        assert_eq!(revoke(&policy, ARN, "a").unwrap(), "");
        assert_eq!(revoke(&policy, ARN, "b").unwrap_err().code, Code::InvalidParameterValue);
    }

    #[test]
    fn invalid_permission_is_rejected() {
        let accounts = texts(&["123456789012"]);
        let actions = texts(&["SendMessage"]);
        let policy = grant("", ARN, "a", &accounts, &actions).unwrap();
        let code = |policy: &str, label: &str, accounts: &[String], actions: &[String]| {
            grant(policy, ARN, label, accounts, actions).unwrap_err().code
        };
        let invalid = Code::InvalidParameterValue;
        assert_eq!(code(&policy, "a", &accounts, &actions), invalid);
        assert_eq!(code("", "a b", &accounts, &actions), invalid);
        assert_eq!(code("", "a", &texts(&["12"]), &actions), invalid);
        assert_eq!(code("", "a", &accounts, &texts(&["Fly"])), invalid);
        assert_eq!(code("", "a", &accounts, &vec!["*".to_owned(); 8]), Code::OverLimit);
    }
}
