//! Finds the variables of nginx and Caddy in header values, which the gateway sends literally.

use api::gateway::latest::RouteSpec;

/// Names each header that seems to have a variable. The value is omitted, because it may be a secret.
pub(super) fn warnings(spec: &RouteSpec) -> Vec<String> {
    let mut settings = Vec::new();
    if let Some(rewrite) = &spec.rewrite {
        settings.push(("rewrite.request_headers", &rewrite.request_headers.set));
        settings.push(("rewrite.response_headers", &rewrite.response_headers.set));
    }
    if let Some(respond) = &spec.respond {
        settings.push(("respond.headers", &respond.headers));
    }
    let mut warnings = Vec::new();
    for (field, headers) in settings {
        for (name, _) in headers.iter().filter(|(_, value)| has_variable(value)) {
            warnings.push(format!(
                "{field}: the value of `{name}` is sent literally, because there are no variables such \
                 as $remote_addr or {{remote_host}}; the gateway itself sends X-Real-IP and \
                 X-Forwarded-*, and X-Request-ID with `add_request_id = true`"
            ));
        }
    }
    warnings
}

fn has_variable(value: &str) -> bool {
    let starts_name = |text: &str| text.starts_with(|first: char| first.is_ascii_alphabetic());
    let is_placeholder = |text: &str| {
        let rest =
            text.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "._-".contains(c));
        starts_name(text) && rest.starts_with('}')
    };
    value.split('$').skip(1).any(starts_name) || value.split('{').skip(1).any(is_placeholder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_distinguished_from_text() {
        for value in ["$remote_addr", "https://${host}/", "{remote_host}", "{http.request.uuid}"] {
            assert!(has_variable(value), "{value}");
        }
        for value in ["$5", "{}", r#"{"max_age":1}"#] {
            assert!(!has_variable(value), "{value}");
        }
    }
}
