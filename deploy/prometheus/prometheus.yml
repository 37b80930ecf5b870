# Scrapes every service that is registered in the coordinator, and the coordinators themselves. Replace the names `coordinator-…`
# by where yours are; with tokens (crates/chassis/docs/security.md) take the comments away: the role `read` is enough.
# Keep `type`: without it the discovery of Prometheus 2.42 sends the token with no scheme, and is refused.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules.yml]

scrape_configs:
  - job_name: quartet
    # Each coordinator knows all of them. Who is named by several is read once.
    http_sd_configs:
      - url: http://coordinator-1:2379/v1/targets
        refresh_interval: 15s
        # authorization: { type: Bearer, credentials_file: /etc/prometheus/quartet.token }
      - url: http://coordinator-2:2379/v1/targets
        refresh_interval: 15s
        # authorization: { type: Bearer, credentials_file: /etc/prometheus/quartet.token }
      - url: http://coordinator-3:2379/v1/targets
        refresh_interval: 15s
        # authorization: { type: Bearer, credentials_file: /etc/prometheus/quartet.token }
    # Others may register there too, and need not have metrics.
    relabel_configs:
      - { source_labels: [service], regex: broker|replica|gateway, action: keep }
    # authorization: { type: Bearer, credentials_file: /etc/prometheus/quartet.token }

  - job_name: coordinator
    static_configs:
      - targets: ["coordinator-1:2379", "coordinator-2:2379", "coordinator-3:2379"]
        labels: { service: coordinator }
    # authorization: { type: Bearer, credentials_file: /etc/prometheus/quartet.token }
