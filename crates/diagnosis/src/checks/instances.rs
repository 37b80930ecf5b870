//! Checks of the service instances that applications have registered in the coordinator.

use api::coordinator::InstanceStatus;
use api::coordinator::latest::ServiceInstances;

use crate::Finding;
use crate::registry::UnhealthyServices;
use crate::text::{count, excerpt};

const REMEDY: &str = "Repair the instances that `quartet service show` lists as failing, or \
                      deregister them with `quartet service rm`.";

pub(crate) fn check_instances(unhealthy: &UnhealthyServices) -> Vec<Finding> {
    let mut findings: Vec<_> = unhealthy.services.iter().filter_map(check_service).collect();
    if unhealthy.unread > 0 {
        let problem = format!(
            "{} more services have instances that do not pass their checks",
            unhealthy.unread
        );
        findings.push(Finding::warning(problem, "List them with `quartet service ls`."));
    }
    findings
}

/// An instance whose check has no result yet is not reported.
fn check_service(
    ServiceInstances { service, instances, .. }: &ServiceInstances,
) -> Option<Finding> {
    let mut failing =
        instances.iter().filter(|instance| instance.status == InstanceStatus::Failing);
    let first = failing.next()?;
    let mut problem = format!(
        "service {service} fails its health check on {} of {}, such as {}",
        1 + failing.count(),
        count(instances.len() as u64, "instance"),
        first.instance
    );
    if let Some(reason) = &first.reason {
        problem = format!("{problem}: {}", excerpt(reason));
    }
    Some(Finding::warning(problem, REMEDY))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::fixtures::warnings;

    fn service(name: &str, statuses: &[&str]) -> ServiceInstances {
        let instance = |(number, status): (usize, &&str)| {
            json!({ "service": name, "instance": format!("i{number}"), "address": "a", "port": 1,
                "tags": [], "meta": {}, "status": status, "revision": 1, "reason": "HTTP status 500" })
        };
        let instances: Vec<_> = statuses.iter().enumerate().map(instance).collect();
        from_value(json!({ "service": name, "revision": 1, "instances": instances })).unwrap()
    }

    #[test]
    fn failing_instances_are_one_warning_per_service() {
        let services =
            vec![service("new", &["unknown"]), service("shop", &["passing", "failing", "failing"])];
        let unhealthy = UnhealthyServices { services, unread: 7, omissions: Vec::new() };
        let expected = [
            "service shop fails its health check on 2 of 3 instances, such as i1: HTTP status 500",
            "7 more services have instances that do not pass their checks",
        ];
        assert_eq!(warnings(check_instances(&unhealthy)), expected);
    }
}
