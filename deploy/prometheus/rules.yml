# Recording and alerting rules. Severity `page` needs immediate action; `ticket` can wait for working hours.
# scripts/check-prometheus tests them with rules.test.yml.
groups:
  - name: quartet-recorded
    rules:
      - record: quartet:requests:rate5m
        expr: sum by (service, http_route) (rate(http_server_request_duration_seconds_count[5m]))
      - record: quartet:errors:ratio5m
        expr: >
          sum by (service) (rate(http_server_request_duration_seconds_count{http_response_status_code=~"5.."}[5m]))
          / sum by (service) (rate(http_server_request_duration_seconds_count[5m]))
      - record: quartet:latency:p99_5m
        expr: histogram_quantile(0.99, sum by (service, le) (rate(http_server_request_duration_seconds_bucket[5m])))

  - name: quartet
    rules:
      - alert: QuartetNodeDown
        # A dead node's registration expires within seconds and its `up` series disappears, so the rule covers every
        # node seen in the last hour. Gateways are interchangeable, so they alert only when none is left.
        expr: >
          up{job="coordinator"} == 0
          or present_over_time(up{job="quartet",service!="gateway"}[1h]) unless on (service, node) up{job="quartet"} == 1
          or present_over_time(up{job="quartet",service="gateway"}[1h]) unless on (service) up{job="quartet"} == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.service }} at {{ $labels.instance }} is down"
          description: >-
            A three-node cluster tolerates one failed node; a second failure stops writes. Check the node's log. If you removed
            the node on purpose, silence this alert. For registered services it resolves an hour after the last scrape.

      - alert: QuartetNoLeader
        expr: max by (service) (etcd_server_has_leader) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: The coordinator cluster has no leader
          description: "A majority of the members must be running and connected. Check GET /readyz?verbose on each member."

      - alert: QuartetErrors
        expr: quartet:errors:ratio5m > 0.05
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.service }} responses are 5xx errors"
          description: "Take the x-trace-id header of a failed response and run `quartet trace ID` to find the failing hop."

      - alert: QuartetGatewayStale
        expr: gateway_coordinator_stale_seconds > 60
        labels: { severity: page }
        annotations:
          summary: "The gateway at {{ $labels.instance }} has no current view of the coordinator"
          description: "The gateway serves its last known routes and instances. Check the coordinator's quorum and the network path to it."

      - alert: QuartetClusterConflict
        expr: max by (upstream) (gateway_conflicting_nodes) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "A {{ $labels.upstream }} node is excluded because of a conflict"
          description: "A node belongs to another cluster or has a duplicate name. Run `quartet doctor`, and see docs/operations/conflicting-clusters.md."

      - alert: QuartetLeaderChangesOften
        expr: increase(raft_leader_changes_total[15m]) > 5
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.service }} at {{ $labels.instance }} sees frequent leader changes"
          description: "Check for a slow disk (raft_persist_seconds) or packet loss between the nodes."

      - alert: QuartetSlowDisk
        expr: histogram_quantile(0.99, sum by (service, instance, le) (rate(raft_persist_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "p99 WAL write latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: Every acknowledged write waits for the disk. Check for other writers on the same disk and for disk errors.

      - alert: QuartetCoordinatorFull
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The coordinator has used {{ $value | humanizePercentage }} of its quota"
          description: "At 100% the coordinator rejects writes. Delete keys and compact (POST /v1/compact), or raise quota_bytes."

      - alert: QuartetReplicaBehind
        expr: max by (instance) (replica_unapplied_entries) > 100000
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} log entries that are not applied yet"
          description: The storage engine cannot keep up with the write rate, which delays reads of the latest state. Check the disk.

      - alert: QuartetDiscardedWrites
        expr: replica_discarded_entries > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} holds {{ $value }} writes that were discarded in a failover"
          description: "These writes had not reached a quorum, as can happen with ack=async or semi. List them with GET /v1/replication/discarded."
