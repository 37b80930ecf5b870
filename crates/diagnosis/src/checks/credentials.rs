//! Checks of the certificates and tokens that the nodes have loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use super::bounded;
use crate::Finding;
use crate::gauges::Scrape;
use crate::text::{count, duration, excerpt};

const DAY_SECONDS: f64 = 86_400.0;

pub(crate) fn check_credentials(scrapes: &[Scrape], now: SystemTime) -> Vec<Finding> {
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    let mut findings = Vec::new();
    for scrape in scrapes {
        let node = format!("the {} at {}", scrape.target.service, scrape.target.url);
        let accepts_token =
            |other: &Scrape| other.target.service == scrape.target.service && other.metrics.is_ok();
        match &scrape.metrics {
            Ok(metrics) => findings.extend(check_node(&node, metrics, now)),
            Err(Some(401 | 403)) if scrapes.iter().any(accepts_token) => {
                findings.push(Finding::error(
                    format!("{node} rejects this token, which other nodes accept"),
                    "Copy the same tokens file to every host.",
                ))
            }
            Err(_) => (),
        }
    }
    bounded(findings, "problems with certificates or tokens")
}

fn check_node(node: &str, metrics: &str, now: f64) -> Vec<Finding> {
    let mut findings = check_expiry(node, metrics, now);
    for (labels, value) in series(metrics, "file_reload_failing") {
        if value > 0.0 {
            findings.push(Finding::warning(
                format!(
                    "{node} cannot reload {}, and keeps the previous version",
                    label(labels, "setting")
                ),
                "Correct the file before the node restarts. The node's log has the cause.",
            ));
        }
    }
    for (labels, value) in series(metrics, "gateway_acme_hosts") {
        let hosts = count(value as u64, "ACME host");
        let remedy =
            "Check the hosts' DNS records and port 80. The gateway's log has the CA's error.";
        match label(labels, "state").as_str() {
            "missing" if value > 0.0 => findings
                .push(Finding::error(format!("{node} has no certificate for {hosts}"), remedy)),
            "failing" if value > 0.0 => findings.push(Finding::warning(
                format!("{node} cannot renew the certificate of {hosts}"),
                remedy,
            )),
            _ => (),
        }
    }
    findings
}

/// The thresholds are those of `QuartetCertificateExpiring` and `QuartetCertificateExpiryImminent`.
fn check_expiry(node: &str, metrics: &str, now: f64) -> Vec<Finding> {
    let starts = series(metrics, "certificate_start_timestamp_seconds");
    let mut reported = BTreeSet::new();
    let mut findings = Vec::new();
    for (labels, end) in series(metrics, "certificate_expiry_timestamp_seconds") {
        let lifetime = end - starts.get(labels).copied().unwrap_or_default();
        let remaining = end - now;
        if remaining >= (lifetime / 5.0).min(30.0 * DAY_SECONDS) {
            continue;
        }
        let setting = label(labels, "setting");
        let (kind, remedy) = match label(labels, "role").as_str() {
            "other_ca" => continue,
            "ca" => ("CA", "Replace it, for example with `quartet init --rotate ca`."),
            _ if setting == "acme" => {
                ("certificate", "The gateway's log shows why the renewal fails.")
            }
            _ => ("certificate", "Renew it, for example with `quartet init --renew`."),
        };
        let name = label(labels, "name");
        let state = if remaining > 0.0 {
            format!("expires in {}", duration(remaining))
        } else {
            "has expired".to_owned()
        };
        let problem = format!("the {kind} `{name}` in {setting} of {node} {state}");
        // Several settings usually name one file.
        if reported.insert((name, label(labels, "serial"))) {
            let grave = remaining < (lifetime / 20.0).min(3.0 * DAY_SECONDS);
            findings.push(Finding { grave, ..Finding::warning(problem, remedy) });
        }
    }
    findings
}

/// Returns the values of a metric by the text of their labels.
fn series<'a>(metrics: &'a str, name: &str) -> BTreeMap<&'a str, f64> {
    let parse = |line: &'a str| {
        let (labels, value) = line.strip_prefix(name)?.strip_prefix('{')?.rsplit_once("} ")?;
        Some((labels, value.parse::<f64>().ok()?))
    };
    metrics.lines().filter_map(parse).collect()
}

/// Returns the value of a label. The labels of these metrics contain no quotes.
fn label(labels: &str, name: &str) -> String {
    let value = labels.split("\",").find_map(|pair| pair.strip_prefix(name)?.strip_prefix("=\""));
    excerpt(value.unwrap_or_default().trim_end_matches('"'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Target;

    fn severities(metrics: &str, day: f64) -> Vec<bool> {
        check_node("n", metrics, day * DAY_SECONDS).iter().map(|finding| finding.grave).collect()
    }

    #[test]
    fn certificate_is_reported_once_by_remaining_life() {
        let series = [("tls", "leaf", 1), ("peer_tls", "leaf", 1), ("tls", "other_ca", 2)];
        let lines = series.map(|(setting, role, serial)| {
            let labels = format!(r#"setting="{setting}",role="{role}",name="a",serial="{serial}""#);
            format!("certificate_expiry_timestamp_seconds{{{labels}}} 8640000.0\n")
        });
        let metrics = lines.concat();
        assert!(severities(&metrics, 79.0).is_empty());
        assert_eq!(severities(&metrics, 81.0), [false]);
        assert_eq!(severities(&metrics, 98.0), [true]);
        assert_eq!(severities(&metrics, 101.0), [true]);
    }

    #[test]
    fn failing_reload_and_acme_hosts_are_reported() {
        for (series, is_error) in [
            (r#"file_reload_failing{setting="tls"}"#, false),
            (r#"gateway_acme_hosts{state="failing"}"#, false),
            (r#"gateway_acme_hosts{state="missing"}"#, true),
        ] {
            assert_eq!(severities(&format!("{series} 1.0"), 0.0), [is_error]);
            assert!(severities(&format!("{series} 0.0"), 0.0).is_empty());
        }
    }

    #[test]
    fn rejected_token_is_reported_only_if_same_service_accepts_it() {
        let scrape = |service, metrics| Scrape {
            target: Target { service, url: "u".to_owned(), name: None, endpoint: None },
            metrics,
        };
        let scrapes = [
            scrape("broker", Ok(String::new())),
            scrape("broker", Err(Some(401))),
            scrape("replica", Err(Some(401))),
        ];
        let findings = check_credentials(&scrapes, UNIX_EPOCH);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].what.starts_with("the broker at u rejects this token"));
    }
}
