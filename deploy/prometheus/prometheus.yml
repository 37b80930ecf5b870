# Scrapes the coordinators and every Quartet service that is registered with them.
# Replace `coordinator-1` to `coordinator-3` with your hosts. If the services require tokens, uncomment the
# `authorization` lines and use a token with the `observe` role (docs/operations/security.md).
# Keep `type: Bearer`: without it, service discovery in Prometheus 2.42 sends the token without a scheme and is rejected.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules.yml]

scrape_configs:
  - job_name: quartet
    # Every coordinator returns all targets. Prometheus scrapes duplicate targets once.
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
    # Other applications can register with the coordinator too, and may not expose metrics.
    relabel_configs:
      - { source_labels: [service], regex: broker|replica|gateway, action: keep }
    # authorization: { type: Bearer, credentials_file: /etc/prometheus/quartet.token }

  - job_name: coordinator
    static_configs:
      - targets: ["coordinator-1:2379", "coordinator-2:2379", "coordinator-3:2379"]
        labels: { service: coordinator }
    # authorization: { type: Bearer, credentials_file: /etc/prometheus/quartet.token }

  # The archivers of continuous backups, at the addresses of their `--listen`. The alerts expect this job name.
  # - job_name: quartet-backup
  #   static_configs:
  #     - targets: ["backup-1:9190", "backup-1:9191", "backup-1:9192"]
  #       labels: { service: backup }
