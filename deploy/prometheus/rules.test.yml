rule_files: [rules.yml]
evaluation_interval: 15s

tests:
  - name: dead node alerts after its registration expires
    interval: 15s
    input_series:
      - series: up{job="quartet",service="broker",node="broker-1",instance="10.0.0.1:7070"}
        values: 1x4 0x1 stale
      - series: up{job="quartet",service="broker",node="broker-2",instance="10.0.0.2:7070"}
        values: 1x400
      # Restarted with a new address.
      - series: up{job="quartet",service="broker",node="broker-3",instance="10.0.0.3:7070"}
        values: 1x4 stale
      - series: up{job="quartet",service="broker",node="broker-3",instance="10.0.0.4:7070"}
        values: _x6 1x400
    alert_rule_test:
      - { eval_time: 1m45s, alertname: QuartetNodeDown }
      - eval_time: 50m
        alertname: QuartetNodeDown
        exp_alerts:
          - exp_labels: { severity: page, job: quartet, service: broker, node: broker-1, instance: "10.0.0.1:7070" }
            exp_annotations:
              summary: broker at 10.0.0.1:7070 is down
              description: >-
                A three-node cluster tolerates one failed node; a second failure stops writes. Check the node's log. If you removed
                the node on purpose, silence this alert. For registered services it resolves an hour after the last scrape.
      - { eval_time: 1h5m, alertname: QuartetNodeDown }

  - name: unreachable coordinator keeps alerting as a static target
    interval: 15s
    input_series:
      - series: up{job="coordinator",service="coordinator",instance="coordinator-1:2379"}
        values: 1x4 0x400
      - series: up{job="coordinator",service="coordinator",instance="coordinator-2:2379"}
        values: 1x400
    alert_rule_test:
      - eval_time: 1h30m
        alertname: QuartetNodeDown
        exp_alerts:
          - exp_labels: { severity: page, job: coordinator, service: coordinator, instance: "coordinator-1:2379" }
            exp_annotations:
              summary: coordinator at coordinator-1:2379 is down
              description: >-
                A three-node cluster tolerates one failed node; a second failure stops writes. Check the node's log. If you removed
                the node on purpose, silence this alert. For registered services it resolves an hour after the last scrape.

  - name: gateways alert only when none is left
    interval: 15s
    input_series:
      - series: up{job="quartet",service="gateway",node="gateway-a",instance="10.0.0.1:8080"}
        values: 1x4 stale
      - series: up{job="quartet",service="gateway",node="gateway-b",instance="10.0.0.2:8080"}
        values: _x2 1x238 stale
    alert_rule_test:
      - { eval_time: 30m, alertname: QuartetNodeDown }
      - eval_time: 1h10m
        alertname: QuartetNodeDown
        exp_alerts:
          - exp_labels: { severity: page, job: quartet, service: gateway, node: gateway-b, instance: "10.0.0.2:8080" }
            exp_annotations:
              summary: gateway at 10.0.0.2:8080 is down
              description: >-
                A three-node cluster tolerates one failed node; a second failure stops writes. Check the node's log. If you removed
                the node on purpose, silence this alert. For registered services it resolves an hour after the last scrape.

  - name: low disk space alerts by share, and on a small disk by size
    interval: 1m
    input_series:
      - series: storage_filesystem_size_bytes{service="broker",instance="large"}
        values: 107374182400x40
      - series: storage_filesystem_free_bytes{service="broker",instance="large"}
        values: 21474836480x4 10737418240x19 4294967296x15
      - series: storage_filesystem_size_bytes{service="replica",instance="small"}
        values: 1073741824x40
      - series: storage_filesystem_free_bytes{service="replica",instance="small"}
        values: 536870912x24 209715200x15
    alert_rule_test:
      - { eval_time: 14m, alertname: QuartetDiskLow }
      - eval_time: 16m
        alertname: QuartetDiskLow
        exp_alerts:
          - exp_labels: { severity: ticket, service: broker, instance: large }
            exp_annotations:
              summary: The disk of broker at large has 10% free
              description: "Add space or delete data. `quartet doctor` names what grows without a limit."
      - { eval_time: 24m, alertname: QuartetDiskAlmostFull }
      - eval_time: 27m
        alertname: QuartetDiskAlmostFull
        exp_alerts:
          - exp_labels: { severity: page, service: broker, instance: large }
            exp_annotations:
              summary: The disk of broker at large has only 4GiB free
              description: "A node with a full disk rejects writes. See docs/reference/runbooks/full-disk.md."
          - exp_labels: { severity: page, service: replica, instance: small }
            exp_annotations:
              summary: The disk of replica at small has only 200MiB free
              description: "A node with a full disk rejects writes. See docs/reference/runbooks/full-disk.md."

  - name: disk that fills within hours alerts, and one that fills within days does not
    interval: 1m
    input_series:
      - series: storage_filesystem_size_bytes{service="broker",instance="fast"}
        values: 100000000000x60
      - series: storage_filesystem_free_bytes{service="broker",instance="fast"}
        values: 70000000000-500000000x60
      - series: storage_filesystem_size_bytes{service="broker",instance="slow"}
        values: 100000000000x60
      - series: storage_filesystem_free_bytes{service="broker",instance="slow"}
        values: 50000000000-10000000x60
    alert_rule_test:
      - { eval_time: 20m, alertname: QuartetDiskFillingUp }
      - eval_time: 30m
        alertname: QuartetDiskFillingUp
        exp_alerts:
          - exp_labels: { severity: page, service: broker, instance: fast }
            exp_annotations:
              summary: The disk of broker at fast will be full within 4 hours
              description: "Find the data that grows with `quartet doctor`, and limit it. See docs/reference/operations/quotas.md."

  - name: storage limit alerts once for all brokers, before and while it rejects writes
    interval: 15s
    input_series:
      - series: messaging_quartet_storage_limit_bytes{instance="a",prefix="billing."}
        values: 100x160
      - series: messaging_quartet_storage_limit_bytes{instance="b",prefix="billing."}
        values: 100x160
      - series: messaging_quartet_storage_limit_used_bytes{instance="a",prefix="billing."}
        values: 79x39 90x39 100x39 99x40
      - series: messaging_quartet_storage_limit_used_bytes{instance="b",prefix="billing."}
        values: 79x39 89x39 100x39 99x40
      - series: messaging_quartet_storage_limit_rejections_total{instance="a",prefix="billing."}
        values: 0x119 1+1x19 20x20
    alert_rule_test:
      - { eval_time: 14m, alertname: QuartetStorageLimitNear }
      - eval_time: 16m
        alertname: QuartetStorageLimitNear
        exp_alerts:
          - exp_labels: { severity: ticket, prefix: billing. }
            exp_annotations:
              summary: The prefix billing. uses 90% of its storage limit
              description: "At 100% the broker rejects new messages. Consume or purge messages, or raise the limit."
      - { eval_time: 21m, alertname: QuartetStorageLimitReached }
      - eval_time: 23m
        alertname: QuartetStorageLimitReached
        exp_alerts: &limit_reached
          - exp_labels: { severity: page, prefix: billing. }
            exp_annotations:
              summary: The prefix billing. has reached its storage limit
              description: "The broker rejects its new messages. Consume or purge messages, or run `quartet storage-limit set`."
      - { eval_time: 34m, alertname: QuartetStorageLimitReached, exp_alerts: *limit_reached }
      - { eval_time: 38m, alertname: QuartetStorageLimitReached }

  - name: error ratio of 10% alerts
    interval: 1m
    input_series:
      - series: http_server_request_duration_seconds_count{service="replica",http_route="/v1/kv/{*key}",http_response_status_code="200"}
        values: 0+540x20
      - series: http_server_request_duration_seconds_count{service="replica",http_route="/v1/kv/{*key}",http_response_status_code="503"}
        values: 0+60x20
    promql_expr_test:
      - expr: quartet:errors:ratio5m
        eval_time: 10m
        exp_samples: [{ labels: 'quartet:errors:ratio5m{service="replica"}', value: 0.1 }]
      - expr: quartet:requests:rate5m
        eval_time: 10m
        exp_samples: [{ labels: 'quartet:requests:rate5m{service="replica",http_route="/v1/kv/{*key}"}', value: 10 }]
    alert_rule_test:
      - { eval_time: 4m, alertname: QuartetErrors }
      - eval_time: 15m
        alertname: QuartetErrors
        exp_alerts:
          - exp_labels: { severity: page, service: replica }
            exp_annotations:
              summary: 10% of replica responses are 5xx errors
              description: "Take the x-trace-id header of a failed response and run `quartet trace ID` to find the failing hop."

  - name: missing leader alerts once no coordinator reports one
    interval: 15s
    input_series:
      - series: etcd_server_has_leader{service="coordinator",instance="a"}
        values: 1x4 0x20
      - series: etcd_server_has_leader{service="coordinator",instance="b"}
        values: 1x8 0x16
    alert_rule_test:
      - { eval_time: 2m, alertname: QuartetNoLeader }
      - eval_time: 4m
        alertname: QuartetNoLeader
        exp_alerts:
          - exp_labels: { severity: page, service: coordinator }
            exp_annotations:
              summary: The coordinator cluster has no leader
              description: "A majority of the members must be running and connected. Check GET /readyz?verbose on each member."

  - name: one leader change per minute alerts
    interval: 1m
    input_series:
      - series: raft_leader_changes_total{service="broker",instance="a"}
        values: 0+1x20
      - series: raft_leader_changes_total{service="broker",instance="b"}
        values: 0x10 1x10
    alert_rule_test:
      - { eval_time: 3m, alertname: QuartetLeaderChangesOften }
      - eval_time: 20m
        alertname: QuartetLeaderChangesOften
        exp_alerts:
          - exp_labels: { severity: ticket, service: broker, instance: a }
            exp_annotations:
              summary: broker at a sees frequent leader changes
              description: "Check for a slow disk (raft_persist_seconds) or packet loss between the nodes."

  - name: disk latency above 100 ms alerts and below 10 ms does not
    interval: 1m
    input_series:
      - series: raft_persist_seconds_bucket{service="broker",instance="a",le="0.1"}
        values: 0x30
      - series: raft_persist_seconds_bucket{service="broker",instance="a",le="0.2"}
        values: 0+60x30
      - series: raft_persist_seconds_bucket{service="broker",instance="a",le="+Inf"}
        values: 0+60x30
      - series: raft_persist_seconds_bucket{service="broker",instance="b",le="0.01"}
        values: 0+60x30
      - series: raft_persist_seconds_bucket{service="broker",instance="b",le="+Inf"}
        values: 0+60x30
    alert_rule_test:
      - { eval_time: 9m, alertname: QuartetSlowDisk }
      - eval_time: 15m
        alertname: QuartetSlowDisk
        exp_alerts:
          - exp_labels: { severity: ticket, service: broker, instance: a }
            exp_annotations:
              summary: p99 WAL write latency on a is 199ms
              description: Every acknowledged write waits for the disk. Check for other writers on the same disk and for disk errors.

  - name: quota usage of 90% alerts and 50% does not
    interval: 1m
    input_series:
      - series: etcd_mvcc_db_total_size_in_use_in_bytes{service="coordinator",instance="a"}
        values: 900x10
      - series: etcd_server_quota_backend_bytes{service="coordinator",instance="a"}
        values: 1000x10
      - series: etcd_mvcc_db_total_size_in_use_in_bytes{service="coordinator",instance="b"}
        values: 500x10
      - series: etcd_server_quota_backend_bytes{service="coordinator",instance="b"}
        values: 1000x10
    alert_rule_test:
      - { eval_time: 4m, alertname: QuartetCoordinatorFull }
      - eval_time: 6m
        alertname: QuartetCoordinatorFull
        exp_alerts:
          - exp_labels: { severity: ticket, service: coordinator, instance: a }
            exp_annotations:
              summary: The coordinator has used 90% of its quota
              description: "At 100% the coordinator rejects writes. Delete keys and compact (POST /v1/compact), or raise quota_bytes."

  - name: sustained apply backlog alerts
    interval: 1m
    input_series:
      - series: replica_unapplied_entries{service="replica",instance="a"}
        values: 200000x10
      - series: replica_unapplied_entries{service="replica",instance="b"}
        values: 200000x2 0x8
    alert_rule_test:
      - { eval_time: 4m, alertname: QuartetReplicaBehind }
      - eval_time: 6m
        alertname: QuartetReplicaBehind
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: a has 200000 log entries that are not applied yet
              description: The storage engine cannot keep up with the write rate, which delays reads of the latest state. Check the disk.

  - name: discarded writes on a former primary alert
    interval: 1m
    input_series:
      - series: replica_discarded_entries{service="replica",instance="a"}
        values: 0x2 7x8
    alert_rule_test:
      - { eval_time: 2m, alertname: QuartetDiscardedWrites }
      - eval_time: 3m
        alertname: QuartetDiscardedWrites
        exp_alerts:
          - exp_labels: { severity: ticket, service: replica, instance: a }
            exp_annotations:
              summary: a holds 7 writes that were discarded in a failover
              description: "These writes had not reached a quorum, as can happen with ack=async or semi. List them with GET /v1/replication/discarded."

  - name: stale gateway and cluster conflict alert after one minute
    interval: 1m
    input_series:
      - series: gateway_coordinator_stale_seconds{service="gateway",instance="a"}
        values: 0 30 90
      - series: gateway_conflicting_nodes{service="gateway",instance="a",upstream="replica"}
        values: 0 1 1
    alert_rule_test:
      - { eval_time: 1m, alertname: QuartetGatewayStale }
      - { eval_time: 1m, alertname: QuartetClusterConflict }
      - eval_time: 2m
        alertname: QuartetGatewayStale
        exp_alerts:
          - exp_labels: { severity: page, service: gateway, instance: a }
            exp_annotations:
              summary: The gateway at a has no current view of the coordinator
              description: "The gateway serves its last known routes and instances. Check the coordinator's quorum and the network path to it."
      - eval_time: 2m
        alertname: QuartetClusterConflict
        exp_alerts:
          - exp_labels: { severity: ticket, upstream: replica }
            exp_annotations:
              summary: A replica node is excluded because of a conflict
              description: "A node belongs to another cluster or has a duplicate name. Run `quartet doctor`, and see docs/reference/runbooks/conflicting-clusters.md."

  - name: p99 latency is computed from histogram buckets
    interval: 1m
    input_series:
      - series: http_server_request_duration_seconds_bucket{service="gateway",instance="a",le="0.1"}
        values: 0+50x10
      - series: http_server_request_duration_seconds_bucket{service="gateway",instance="a",le="0.2"}
        values: 0+100x10
      - series: http_server_request_duration_seconds_bucket{service="gateway",instance="a",le="+Inf"}
        values: 0+100x10
    promql_expr_test:
      - expr: quartet:latency:p99_5m
        eval_time: 10m
        exp_samples: [{ labels: 'quartet:latency:p99_5m{service="gateway"}', value: 0.198 }]

  - name: queue backlog alerts across a leader change, except for dead letters and RPC results
    interval: 1m
    input_series:
      - series: messaging_quartet_queue_ready_messages{node="broker-1",messaging_destination_name="jobs"}
        values: 20000x5 stale
      - series: messaging_quartet_queue_ready_messages{node="broker-2",messaging_destination_name="jobs"}
        values: _x6 20000x10 0x5
      - series: messaging_quartet_queue_ready_messages{node="broker-1",messaging_destination_name="dead"}
        values: 20000x20
      - series: messaging_quartet_queue_dead_letters{node="broker-1",messaging_destination_name="dead"}
        values: 20000x20
      - series: messaging_quartet_queue_ready_messages{node="broker-1",messaging_destination_name="quartet.rpc.results"}
        values: 20000x20
    alert_rule_test:
      - { eval_time: 9m, alertname: QuartetQueueBacklog }
      - eval_time: 11m
        alertname: QuartetQueueBacklog
        exp_alerts:
          - exp_labels: { severity: ticket, messaging_destination_name: jobs }
            exp_annotations:
              summary: Queue jobs has 20000 messages that wait for a consumer
              description: Producers are faster than consumers. Check the consumers for errors, or add more of them.
      - { eval_time: 19m, alertname: QuartetQueueBacklog }
      - { eval_time: 4m, alertname: QuartetDeadLetters }
      - eval_time: 6m
        alertname: QuartetDeadLetters
        exp_alerts:
          - exp_labels: { severity: ticket, messaging_destination_name: dead }
            exp_annotations:
              summary: Dead-letter queue dead holds 20000 messages
              description: "Read the failure reasons with GET /v1/queues/QUEUE/peek, fix the cause, then redrive the messages."

  - name: old message alerts only in a queue with ready messages
    interval: 1m
    input_series:
      - series: messaging_quartet_queue_oldest_message_age_seconds{node="broker-1",messaging_destination_name="jobs"}
        values: 0+60x30
      - series: messaging_quartet_queue_ready_messages{node="broker-1",messaging_destination_name="jobs"}
        values: 1x30
      - series: messaging_quartet_queue_oldest_message_age_seconds{node="broker-1",messaging_destination_name="delayed"}
        values: 0+60x30
      - series: messaging_quartet_queue_ready_messages{node="broker-1",messaging_destination_name="delayed"}
        values: 0x30
      - series: messaging_quartet_queue_oldest_message_age_seconds{node="broker-1",messaging_destination_name="dead"}
        values: 0+60x30
      - series: messaging_quartet_queue_ready_messages{node="broker-1",messaging_destination_name="dead"}
        values: 1x30
      - series: messaging_quartet_queue_dead_letters{node="broker-1",messaging_destination_name="dead"}
        values: 1x30
    alert_rule_test:
      - { eval_time: 19m, alertname: QuartetQueueMessageOld }
      - eval_time: 22m
        alertname: QuartetQueueMessageOld
        exp_alerts:
          - exp_labels: { severity: ticket, messaging_destination_name: jobs }
            exp_annotations:
              summary: The oldest message in queue jobs is 22m 0s old
              description: Check that the queue has a consumer, and that no message fails on every delivery.

  - name: subscription lag is summed over brokers and its age is their maximum
    interval: 1m
    input_series:
      - series: messaging_quartet_subscription_lag_messages{node="broker-1",messaging_destination_name="news",messaging_destination_subscription_name="mail"}
        values: 6000x15
      - series: messaging_quartet_subscription_lag_messages{node="broker-2",messaging_destination_name="news",messaging_destination_subscription_name="mail"}
        values: 6000x15
      - series: messaging_quartet_subscription_lag_messages{node="broker-1",messaging_destination_name="news",messaging_destination_subscription_name="audit"}
        values: 6000x15
      - series: messaging_quartet_subscription_oldest_message_age_seconds{node="broker-1",messaging_destination_name="news",messaging_destination_subscription_name="mail"}
        values: 1200x15
      - series: messaging_quartet_subscription_oldest_message_age_seconds{node="broker-2",messaging_destination_name="news",messaging_destination_subscription_name="mail"}
        values: 600x15
      - series: messaging_quartet_subscription_oldest_message_age_seconds{node="broker-1",messaging_destination_name="news",messaging_destination_subscription_name="audit"}
        values: 600x15
      - series: messaging_quartet_subscription_oldest_message_age_seconds{node="broker-2",messaging_destination_name="news",messaging_destination_subscription_name="audit"}
        values: 600x15
    alert_rule_test:
      - eval_time: 11m
        alertname: QuartetSubscriptionLag
        exp_alerts:
          - exp_labels: { severity: ticket, messaging_destination_name: news, messaging_destination_subscription_name: mail }
            exp_annotations:
              summary: Subscription mail of topic news is 12000 messages behind
              description: Check its consumers or its webhook. The topic's retention also deletes messages that are not yet acknowledged.
      - eval_time: 6m
        alertname: QuartetSubscriptionMessageOld
        exp_alerts:
          - exp_labels: { severity: ticket, messaging_destination_name: news, messaging_destination_subscription_name: mail }
            exp_annotations:
              summary: Subscription mail of topic news is 20m 0s behind
              description: Check that the subscription has a consumer, that its webhook is not paused, and that no message fails on every delivery.

  - name: dead letters alert as blocked only if they stay pending
    interval: 1m
    input_series:
      - series: messaging_quartet_queue_pending_dead_letters{node="broker-1",messaging_destination_name="jobs"}
        values: 3 0x10
      - series: messaging_quartet_subscription_pending_dead_letters{node="broker-1",messaging_destination_name="news",messaging_destination_subscription_name="mail"}
        values: 2x10
    alert_rule_test:
      - eval_time: 6m
        alertname: QuartetDeadLettersBlocked
        exp_alerts:
          - exp_labels: { severity: ticket, messaging_destination_name: news, messaging_destination_subscription_name: mail }
            exp_annotations:
              summary: 2 messages of news cannot be moved to the dead-letter queue
              description: The dead-letter queue is full or unavailable. Raise its capacity or redrive its messages.

  - name: QuartetGroupLeaderless fires only while the condition lasts
    interval: 1m
    input_series:
      - series: raft_groups_leaderless{service="broker",instance="a"}
        values: 0x1 1x2 0x5
    alert_rule_test:
      - { eval_time: 2m30s, alertname: QuartetGroupLeaderless }
      - eval_time: 4m
        alertname: QuartetGroupLeaderless
        exp_alerts:
          - exp_labels: { severity: page, service: broker }
            exp_annotations:
              summary: Raft groups of the broker have no leader
              description: "These groups accept no writes. `quartet doctor` names them. Start or reconnect a majority of their replicas."
      - { eval_time: 6m, alertname: QuartetGroupLeaderless }

  - name: QuartetGroupCorrupt fires only while the condition lasts
    interval: 1m
    input_series:
      - series: raft_groups_corrupt{service="broker",instance="a"}
        values: 0x1 1x2 0x5
    alert_rule_test:
      - { eval_time: 2m30s, alertname: QuartetGroupCorrupt }
      - eval_time: 4m
        alertname: QuartetGroupCorrupt
        exp_alerts:
          - exp_labels: { severity: page, service: broker }
            exp_annotations:
              summary: Raft groups of the broker have a corrupt replica
              description: "`quartet doctor` names them. See docs/reference/runbooks/corruption.md."
      - { eval_time: 6m, alertname: QuartetGroupCorrupt }

  - name: QuartetReplicaNoPrimary fires only while the condition lasts
    interval: 1m
    input_series:
      - series: replica_has_primary{service="replica",instance="a"}
        values: 1x1 0x2 1x5
    alert_rule_test:
      - { eval_time: 2m30s, alertname: QuartetReplicaNoPrimary }
      - eval_time: 4m
        alertname: QuartetReplicaNoPrimary
        exp_alerts:
          - exp_labels: { severity: page, service: replica, instance: a }
            exp_annotations:
              summary: The replica node at a has no primary
              description: "Check GET /readyz on the node. With manual failover, run `quartet replica promote`."
      - { eval_time: 6m, alertname: QuartetReplicaNoPrimary }

  - name: QuartetNodeStalled fires only while the condition lasts
    interval: 1m
    input_series:
      - series: node_stalled{service="coordinator",instance="a",cause="disk"}
        values: 0x1 1x2 0x5
    alert_rule_test:
      - { eval_time: 2m30s, alertname: QuartetNodeStalled }
      - eval_time: 4m
        alertname: QuartetNodeStalled
        exp_alerts:
          - exp_labels: { severity: page, service: coordinator, instance: a, cause: disk }
            exp_annotations:
              summary: coordinator at a is stalled (disk)
              description: "GET /readyz on the node has the reason. The node rejoins by itself when the cause ends."
      - { eval_time: 6m, alertname: QuartetNodeStalled }

  - name: QuartetDamageNotRepaired fires only while the condition lasts
    interval: 1m
    input_series:
      - series: storage_damaged_files{service="broker",instance="a"}
        values: 0x1 1x11 0x5
    alert_rule_test:
      - { eval_time: 11m30s, alertname: QuartetDamageNotRepaired }
      - eval_time: 13m
        alertname: QuartetDamageNotRepaired
        exp_alerts:
          - exp_labels: { severity: page, service: broker, instance: a }
            exp_annotations:
              summary: broker at a cannot repair damaged files
              description: "GET /readyz?verbose on the node names them. See docs/reference/runbooks/corruption.md."
      - { eval_time: 15m, alertname: QuartetDamageNotRepaired }

  - name: QuartetGroupUnderReplicated fires only while the condition lasts
    interval: 1m
    input_series:
      - series: raft_groups_under_replicated{service="broker",instance="a"}
        values: 0x1 1x11 0x5
      - series: replica_members_out_of_sync{service="replica",instance="a"}
        values: 0x1 1x11 0x5
    alert_rule_test:
      - { eval_time: 11m30s, alertname: QuartetGroupUnderReplicated }
      - eval_time: 13m
        alertname: QuartetGroupUnderReplicated
        exp_alerts:
          - exp_labels: { severity: ticket, service: broker }
            exp_annotations:
              summary: Groups of the broker service are under-replicated
              description: "A replica is down or behind, so another failure may stop writes. Run `quartet doctor`, and postpone maintenance."
          - exp_labels: { severity: ticket, service: replica }
            exp_annotations:
              summary: Groups of the replica service are under-replicated
              description: "A replica is down or behind, so another failure may stop writes. Run `quartet doctor`, and postpone maintenance."
      - { eval_time: 15m, alertname: QuartetGroupUnderReplicated }

  - name: QuartetJobStalled fires only while the condition lasts
    interval: 1m
    input_series:
      - series: background_jobs_stalled{service="coordinator",instance="a",name="compaction"}
        values: 0x1 1x6 0x5
    alert_rule_test:
      - { eval_time: 6m30s, alertname: QuartetJobStalled }
      - eval_time: 8m
        alertname: QuartetJobStalled
        exp_alerts:
          - exp_labels: { severity: ticket, service: coordinator, instance: a, name: compaction }
            exp_annotations:
              summary: The job compaction at a makes no progress
              description: "GET /readyz?verbose on the node shows the job's object and its last error."
      - { eval_time: 10m, alertname: QuartetJobStalled }

  - name: QuartetClientThrottled fires for a lasting excess, but not for a burst
    interval: 1m
    input_series:
      - series: rate_limit_throttled_total{service="broker",instance="a",kind="token",client="batch",limit="bytes",action="delayed"}
        values: 0+10x20
      - series: rate_limit_throttled_total{service="broker",instance="a",kind="token",client="web",limit="requests",action="rejected"}
        values: 0 500x19
    alert_rule_test:
      - { eval_time: 10m, alertname: QuartetClientThrottled }
      - eval_time: 18m
        alertname: QuartetClientThrottled
        exp_alerts:
          - exp_labels: { severity: ticket, service: broker, kind: token, client: batch }
            exp_annotations:
              summary: The broker service keeps throttling the token batch
              description: Check the client for a retry loop or a backlog, or raise its rate limit in the token file.

  - name: QuartetCopyStalled fires for a copy without progress, and not for a long one
    interval: 1m
    input_series:
      - series: copies_stalled{service="broker",instance="a",kind="backfill"}
        values: 0x1 1x3 0x30
      - series: copies_stalled{service="broker",instance="b",kind="backfill"}
        values: 0x35
      - series: copies_running{service="broker",instance="b",kind="backfill"}
        values: 1x35
    alert_rule_test:
      - { eval_time: 2m30s, alertname: QuartetCopyStalled }
      - eval_time: 4m
        alertname: QuartetCopyStalled
        exp_alerts:
          - exp_labels: { severity: ticket, service: broker, instance: a, kind: backfill }
            exp_annotations:
              summary: A backfill copy to broker at a makes no progress
              description: "GET /readyz?verbose on the node shows the copy's source and its last error."
      - { eval_time: 30m, alertname: QuartetCopyStalled }

  - name: QuartetDamageFound fires for an hour
    interval: 1m
    input_series:
      - series: storage_damage_found_total{service="broker",instance="a"}
        values: 0x1 1x70
    alert_rule_test:
      - { eval_time: 1m30s, alertname: QuartetDamageFound }
      - eval_time: 3m
        alertname: QuartetDamageFound
        exp_alerts:
          - exp_labels: { severity: ticket, service: broker, instance: a }
            exp_annotations:
              summary: broker at a has found damaged files
              description: "Even if the node has repaired them, its disk may be failing. Check or replace the disk."
      - { eval_time: 65m, alertname: QuartetDamageFound }

  - name: QuartetProtocolErrors fires for the failures of each protocol
    interval: 1m
    input_series:
      - series: 'kafka_server_request_duration_seconds_count{api="Produce"}'
        values: 0+60x20
      - series: 'redis_server_commands_total{command="set"}'
        values: 0+60x20
      - series: 'kafka_server_errors_total{error="RequestTimedOut"}'
        values: 0+60x20
      - series: 'redis_server_errors_total{error="INDETERMINATE"}'
        values: 0+60x20
      - series: 'coordinator_dns_responses_total{code="SERVFAIL"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="broker",http_request_method="POST",http_route="/{account}/{queue}",http_response_status_code="503"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="broker",http_request_method="GET",http_route="/streams/{*path}",http_response_status_code="503"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="coordinator",http_request_method="POST",http_route="/etcdserverpb.KV/Put",http_response_status_code="503"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="coordinator",http_request_method="POST",http_route="/v3/kv/put",http_response_status_code="503"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="coordinator",http_request_method="GET",http_route="/v1/kv/{*name}",http_response_status_code="503"}'
        values: 0+60x20
    alert_rule_test:
      - { eval_time: 4m, alertname: QuartetProtocolErrors }
      - eval_time: 10m
        alertname: QuartetProtocolErrors
        exp_alerts:
          - exp_labels: { severity: page, protocol: kafka }
            exp_annotations:
              summary: "More than 5% of kafka requests fail on the server"
              description: "Run `quartet doctor`, and search Jaeger for failed spans."
          - exp_labels: { severity: page, protocol: sqs }
            exp_annotations:
              summary: "More than 5% of sqs requests fail on the server"
              description: "Run `quartet doctor`, and search Jaeger for failed spans."
          - exp_labels: { severity: page, protocol: durable-streams }
            exp_annotations:
              summary: "More than 5% of durable-streams requests fail on the server"
              description: "Run `quartet doctor`, and search Jaeger for failed spans."
          - exp_labels: { severity: page, protocol: redis }
            exp_annotations:
              summary: "More than 5% of redis requests fail on the server"
              description: "Run `quartet doctor`, and search Jaeger for failed spans."
          - exp_labels: { severity: page, protocol: etcd-grpc }
            exp_annotations:
              summary: "More than 5% of etcd-grpc requests fail on the server"
              description: "Run `quartet doctor`, and search Jaeger for failed spans."
          - exp_labels: { severity: page, protocol: etcd-json }
            exp_annotations:
              summary: "More than 5% of etcd-json requests fail on the server"
              description: "Run `quartet doctor`, and search Jaeger for failed spans."
          - exp_labels: { severity: page, protocol: consul }
            exp_annotations:
              summary: "More than 5% of consul requests fail on the server"
              description: "Run `quartet doctor`, and search Jaeger for failed spans."
          - exp_labels: { severity: page, protocol: dns }
            exp_annotations:
              summary: "More than 5% of dns requests fail on the server"
              description: "Run `quartet doctor`, and search Jaeger for failed spans."

  - name: QuartetProtocolErrors ignores clients' mistakes and the native APIs
    interval: 1m
    input_series:
      - series: 'kafka_server_request_duration_seconds_count{api="Produce"}'
        values: 0+60x20
      - series: 'redis_server_commands_total{command="set"}'
        values: 0+60x20
      - series: 'kafka_server_errors_total{error="UnknownTopicOrPartition"}'
        values: 0+60x20
      - series: 'redis_server_errors_total{error="WRONGTYPE"}'
        values: 0+60x20
      - series: 'coordinator_dns_responses_total{code="SERVFAIL"}'
        values: 0+60x20
      - series: 'coordinator_dns_foreign_queries_total'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="broker",http_request_method="POST",http_route="/{account}/{queue}",http_response_status_code="400"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="broker",http_request_method="GET",http_route="/streams/{*path}",http_response_status_code="400"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="coordinator",http_request_method="POST",http_route="/etcdserverpb.KV/Put",http_response_status_code="400"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="coordinator",http_request_method="POST",http_route="/v3/kv/put",http_response_status_code="400"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="coordinator",http_request_method="GET",http_route="/v1/kv/{*name}",http_response_status_code="400"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="coordinator",http_request_method="GET",http_route="/v1/kv/{*key}",http_response_status_code="503"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="coordinator",http_request_method="POST",http_route="/v1/txn",http_response_status_code="503"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_count{service="gateway",http_request_method="POST",http_route="/",http_response_status_code="503"}'
        values: 0+60x20
    alert_rule_test:
      - { eval_time: 10m, alertname: QuartetProtocolErrors }

  - name: QuartetProtocolSlow fires for each protocol
    interval: 1m
    input_series:
      - series: 'kafka_server_request_duration_seconds_bucket{api="Produce",le="2.5"}'
        values: 0x20
      - series: 'kafka_server_request_duration_seconds_bucket{api="Produce",le="+Inf"}'
        values: 0+60x20
      - series: 'sqs_server_request_duration_seconds_bucket{action="SendMessage",le="2.5"}'
        values: 0x20
      - series: 'sqs_server_request_duration_seconds_bucket{action="SendMessage",le="+Inf"}'
        values: 0+60x20
      - series: 'durable_streams_server_request_duration_seconds_bucket{operation="append",le="2.5"}'
        values: 0x20
      - series: 'durable_streams_server_request_duration_seconds_bucket{operation="append",le="+Inf"}'
        values: 0+60x20
      - series: 'redis_server_request_duration_seconds_bucket{kind="write",le="2.5"}'
        values: 0x20
      - series: 'redis_server_request_duration_seconds_bucket{kind="write",le="+Inf"}'
        values: 0+60x20
      - series: 'grpc_server_handling_seconds_bucket{service="coordinator",grpc_type="unary",grpc_method="Put",le="2.5"}'
        values: 0x20
      - series: 'grpc_server_handling_seconds_bucket{service="coordinator",grpc_type="unary",grpc_method="Put",le="+Inf"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_bucket{service="coordinator",http_route="/v3/kv/put",le="2.5"}'
        values: 0x20
      - series: 'http_server_request_duration_seconds_bucket{service="coordinator",http_route="/v3/kv/put",le="+Inf"}'
        values: 0+60x20
      - series: 'consul_server_request_duration_seconds_bucket{blocking="false",le="2.5"}'
        values: 0x20
      - series: 'consul_server_request_duration_seconds_bucket{blocking="false",le="+Inf"}'
        values: 0+60x20
      - series: 'coordinator_dns_query_duration_seconds_bucket{le="2.5"}'
        values: 0x20
      - series: 'coordinator_dns_query_duration_seconds_bucket{le="+Inf"}'
        values: 0+60x20
    alert_rule_test:
      - { eval_time: 9m, alertname: QuartetProtocolSlow }
      - eval_time: 15m
        alertname: QuartetProtocolSlow
        exp_alerts:
          - exp_labels: { severity: ticket, protocol: kafka }
            exp_annotations:
              summary: "The p99 latency of kafka requests exceeds 1 second"
              description: "Check for a slow disk, leader changes and CPU starvation."
          - exp_labels: { severity: ticket, protocol: sqs }
            exp_annotations:
              summary: "The p99 latency of sqs requests exceeds 1 second"
              description: "Check for a slow disk, leader changes and CPU starvation."
          - exp_labels: { severity: ticket, protocol: durable-streams }
            exp_annotations:
              summary: "The p99 latency of durable-streams requests exceeds 1 second"
              description: "Check for a slow disk, leader changes and CPU starvation."
          - exp_labels: { severity: ticket, protocol: redis }
            exp_annotations:
              summary: "The p99 latency of redis requests exceeds 1 second"
              description: "Check for a slow disk, leader changes and CPU starvation."
          - exp_labels: { severity: ticket, protocol: etcd-grpc }
            exp_annotations:
              summary: "The p99 latency of etcd-grpc requests exceeds 1 second"
              description: "Check for a slow disk, leader changes and CPU starvation."
          - exp_labels: { severity: ticket, protocol: etcd-json }
            exp_annotations:
              summary: "The p99 latency of etcd-json requests exceeds 1 second"
              description: "Check for a slow disk, leader changes and CPU starvation."
          - exp_labels: { severity: ticket, protocol: consul }
            exp_annotations:
              summary: "The p99 latency of consul requests exceeds 1 second"
              description: "Check for a slow disk, leader changes and CPU starvation."
          - exp_labels: { severity: ticket, protocol: dns }
            exp_annotations:
              summary: "The p99 latency of dns requests exceeds 1 second"
              description: "Check for a slow disk, leader changes and CPU starvation."

  - name: QuartetProtocolSlow ignores requests that wait on purpose
    interval: 1m
    input_series:
      - series: 'kafka_server_request_duration_seconds_bucket{api="Fetch",le="2.5"}'
        values: 0x20
      - series: 'kafka_server_request_duration_seconds_bucket{api="Fetch",le="+Inf"}'
        values: 0+60x20
      - series: 'sqs_server_request_duration_seconds_bucket{action="ReceiveMessage",le="2.5"}'
        values: 0x20
      - series: 'sqs_server_request_duration_seconds_bucket{action="ReceiveMessage",le="+Inf"}'
        values: 0+60x20
      - series: 'durable_streams_server_request_duration_seconds_bucket{operation="live-read",le="2.5"}'
        values: 0x20
      - series: 'durable_streams_server_request_duration_seconds_bucket{operation="live-read",le="+Inf"}'
        values: 0+60x20
      - series: 'grpc_server_handling_seconds_bucket{service="coordinator",grpc_type="unary",grpc_method="Lock",le="2.5"}'
        values: 0x20
      - series: 'grpc_server_handling_seconds_bucket{service="coordinator",grpc_type="unary",grpc_method="Lock",le="+Inf"}'
        values: 0+60x20
      - series: 'http_server_request_duration_seconds_bucket{service="coordinator",http_route="/v3/lock/lock",le="2.5"}'
        values: 0x20
      - series: 'http_server_request_duration_seconds_bucket{service="coordinator",http_route="/v3/lock/lock",le="+Inf"}'
        values: 0+60x20
      - series: 'consul_server_request_duration_seconds_bucket{blocking="true",le="2.5"}'
        values: 0x20
      - series: 'consul_server_request_duration_seconds_bucket{blocking="true",le="+Inf"}'
        values: 0+60x20
    alert_rule_test:
      - { eval_time: 15m, alertname: QuartetProtocolSlow }

  - name: QuartetConnectionsRejected fires for failed logins, and not for idle clients
    interval: 1m
    input_series:
      - series: 'listener_closed_connections_total{service="broker",listener="kafka.listen",reason="login_failed"}'
        values: 0+60x20
      - series: 'listener_closed_connections_total{service="broker",listener="listen",reason="idle_timeout"}'
        values: 0+60x20
    alert_rule_test:
      - { eval_time: 9m, alertname: QuartetConnectionsRejected }
      - eval_time: 15m
        alertname: QuartetConnectionsRejected
        exp_alerts:
          - exp_labels: { severity: ticket, service: broker, listener: kafka.listen, reason: login_failed }
            exp_annotations:
              summary: "The broker keeps closing connections on kafka.listen (login_failed)"
              description: "The warning `closed a connection` in the node's log has the client's address."

  - name: QuartetKafkaMisrouted fires for lasting errors, and not for a failover
    interval: 1m
    input_series:
      - series: 'kafka_server_errors_total{instance="a",error="NotLeaderOrFollower"}'
        values: 0+60x20
      - series: 'kafka_server_errors_total{instance="b",error="NotLeaderOrFollower"}'
        values: 0 500x19
    alert_rule_test:
      - { eval_time: 9m, alertname: QuartetKafkaMisrouted }
      - eval_time: 14m
        alertname: QuartetKafkaMisrouted
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: "Kafka clients keep sending the broker at a requests for other brokers"
              description: "Check kafka.advertise. See docs/operations/troubleshooting.md#a-kafka-client-cannot-connect."

  - name: QuartetProtocolErrors counts AMQP publishes with an unknown outcome, and not those that a queue rejects
    interval: 1m
    input_series:
      - series: 'amqp_server_method_duration_seconds_count{method="queue.declare"}'
        values: 0+60x30
      - series: 'amqp_server_published_messages_total{outcome="rejected"}'
        values: 0+60x30
      - series: 'amqp_server_published_messages_total{outcome="unknown"}'
        values: 0x12 0+60x17
    alert_rule_test:
      - { eval_time: 12m, alertname: QuartetProtocolErrors }
      - eval_time: 25m
        alertname: QuartetProtocolErrors
        exp_alerts:
          - exp_labels: { severity: page, protocol: amqp }
            exp_annotations:
              summary: "More than 5% of amqp requests fail on the server"
              description: "Run `quartet doctor`, and search Jaeger for failed spans."

  - name: QuartetProtocolSlow fires for slow AMQP methods
    interval: 1m
    input_series:
      - series: 'amqp_server_method_duration_seconds_bucket{method="queue.declare",le="1"}'
        values: 0+60x30
      - series: 'amqp_server_method_duration_seconds_bucket{method="queue.declare",le="5"}'
        values: 0+120x30
      - series: 'amqp_server_method_duration_seconds_bucket{method="queue.declare",le="+Inf"}'
        values: 0+120x30
    alert_rule_test:
      - { eval_time: 5m, alertname: QuartetProtocolSlow }
      - eval_time: 20m
        alertname: QuartetProtocolSlow
        exp_alerts:
          - exp_labels: { severity: ticket, protocol: amqp }
            exp_annotations:
              summary: "The p99 latency of amqp requests exceeds 1 second"
              description: "Check for a slow disk, leader changes and CPU starvation."

  - name: QuartetAmqpMessagesLost fires for one lost message, and ends
    interval: 1m
    input_series:
      - series: 'amqp_server_lost_messages_total{instance="a"}'
        values: 0x4 1x20
    alert_rule_test:
      - { eval_time: 4m, alertname: QuartetAmqpMessagesLost }
      - eval_time: 6m
        alertname: QuartetAmqpMessagesLost
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: "The broker at a could not store AMQP messages whose publishers use no confirms"
              description: "See docs/operations/troubleshooting.md#amqp-messages-do-not-arrive."
      - { eval_time: 20m, alertname: QuartetAmqpMessagesLost }

  - name: QuartetAmqpChannelErrors fires for lasting errors, and not for the probes of a starting application
    interval: 1m
    input_series:
      - series: 'amqp_server_errors_total{code="406"}'
        values: 0+60x25
      - series: 'amqp_server_errors_total{code="404"}'
        values: 0 500x24
    alert_rule_test:
      - { eval_time: 14m, alertname: QuartetAmqpChannelErrors }
      - eval_time: 20m
        alertname: QuartetAmqpChannelErrors
        exp_alerts:
          - exp_labels: { severity: ticket, code: "406" }
            exp_annotations:
              summary: "The brokers keep closing AMQP channels or connections with the code 406"
              description: "See docs/operations/troubleshooting.md#an-amqp-client-fails."

  - name: QuartetProtocolErrors counts live messages that a link drops, and not those that a capture rejects
    interval: 1m
    input_series:
      - series: 'nats_server_published_messages_total'
        values: 0+120x30
      - series: 'messaging_quartet_capture_lost_messages_total{reason="rejected"}'
        values: 0+60x30
      - series: 'messaging_quartet_live_link_dropped_messages_total{peer="2"}'
        values: 0x12 0+60x17
    alert_rule_test:
      - { eval_time: 12m, alertname: QuartetProtocolErrors }
      - eval_time: 25m
        alertname: QuartetProtocolErrors
        exp_alerts:
          - exp_labels: { severity: page, protocol: nats }
            exp_annotations:
              summary: "More than 5% of nats requests fail on the server"
              description: "Run `quartet doctor`, and search Jaeger for failed spans."

  - name: QuartetProtocolErrors does not fire for NATS while only REST clients publish
    interval: 1m
    input_series:
      - series: 'nats_server_published_messages_total'
        values: 0x30
      - series: 'messaging_quartet_live_link_dropped_messages_total{peer="2"}'
        values: 0+60x30
    alert_rule_test:
      - { eval_time: 25m, alertname: QuartetProtocolErrors }

  - name: QuartetProtocolSlow fires for slow NATS flushes
    interval: 1m
    input_series:
      - series: 'nats_server_flush_duration_seconds_bucket{le="1"}'
        values: 0+60x30
      - series: 'nats_server_flush_duration_seconds_bucket{le="5"}'
        values: 0+120x30
      - series: 'nats_server_flush_duration_seconds_bucket{le="+Inf"}'
        values: 0+120x30
    alert_rule_test:
      - { eval_time: 5m, alertname: QuartetProtocolSlow }
      - eval_time: 20m
        alertname: QuartetProtocolSlow
        exp_alerts:
          - exp_labels: { severity: ticket, protocol: nats }
            exp_annotations:
              summary: "The p99 latency of nats requests exceeds 1 second"
              description: "Check for a slow disk, leader changes and CPU starvation."

  - name: QuartetLiveLinkDown and QuartetLiveLinkDropsMessages fire for lasting faults, and not for a restart
    interval: 1m
    input_series:
      - series: 'messaging_quartet_live_link_connected{instance="a",peer="2"}'
        values: 1 0x20
      - series: 'messaging_quartet_live_link_connected{instance="a",peer="3"}'
        values: 1x10 0x3 1x6
      - series: 'messaging_quartet_live_link_dropped_messages_total{instance="a",peer="3"}'
        values: 0x10 500x10
      - series: 'messaging_quartet_live_link_dropped_messages_total{instance="b",peer="3"}'
        values: 0+60x20
    alert_rule_test:
      - eval_time: 13m
        alertname: QuartetLiveLinkDown
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, peer: "2" }
            exp_annotations:
              summary: "The broker at a exchanges no live messages with its peer 2"
              description: "See docs/operations/troubleshooting.md#live-messages-do-not-arrive."
      - eval_time: 13m
        alertname: QuartetLiveLinkDropsMessages
        exp_alerts:
          - exp_labels: { severity: ticket, instance: b }
            exp_annotations:
              summary: "The broker at b keeps dropping live messages for other brokers"
              description: "See docs/operations/troubleshooting.md#live-messages-do-not-arrive."

  - name: QuartetSlowSubscribers fires for repeated disconnects, and not for one
    interval: 1m
    input_series:
      - series: 'messaging_quartet_live_slow_subscribers_total{instance="a",protocol="nats"}'
        values: 0x5 1x2 2x2 3x8
      - series: 'messaging_quartet_live_slow_subscribers_total{instance="b",protocol="nats"}'
        values: 0x5 1x14
    alert_rule_test:
      - eval_time: 15m
        alertname: QuartetSlowSubscribers
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: "The broker at a keeps disconnecting subscribers that read too slowly"
              description: "See docs/operations/troubleshooting.md#live-messages-do-not-arrive."

  - name: QuartetCaptureLosesMessages fires for one lost message, and ends
    interval: 1m
    input_series:
      - series: 'messaging_quartet_capture_lost_messages_total{messaging_destination_name="orders",reason="rejected"}'
        values: 0x4 1x20
    alert_rule_test:
      - { eval_time: 4m, alertname: QuartetCaptureLosesMessages }
      - eval_time: 6m
        alertname: QuartetCaptureLosesMessages
        exp_alerts:
          - exp_labels: { severity: ticket, messaging_destination_name: orders, reason: rejected }
            exp_annotations:
              summary: "The capture of orders could not store live messages (rejected)"
              description: "See docs/operations/troubleshooting.md#captured-messages-are-missing."
      - { eval_time: 20m, alertname: QuartetCaptureLosesMessages }

  - name: QuartetRedisMisrouted fires for lasting errors, and not for a failover
    interval: 1m
    input_series:
      - series: 'redis_server_errors_total{instance="a",error="READONLY"}'
        values: 0+60x20
      - series: 'redis_server_errors_total{instance="b",error="READONLY"}'
        values: 0 500x19
    alert_rule_test:
      - { eval_time: 9m, alertname: QuartetRedisMisrouted }
      - eval_time: 14m
        alertname: QuartetRedisMisrouted
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: "Redis clients keep writing to a, which is not the primary"
              description: "Configure the clients for Sentinel. See docs/operations/troubleshooting.md#a-redis-client-cannot-connect."

  - name: QuartetConsumerGroupLag continues when the group's coordinator moves
    interval: 1m
    input_series:
      - series: 'messaging_quartet_consumer_group_lag_messages{instance="a",messaging_consumer_group_name="billing",messaging_destination_name="orders"}'
        values: 20000x5 stale
      - series: 'messaging_quartet_consumer_group_lag_messages{instance="b",messaging_consumer_group_name="billing",messaging_destination_name="orders"}'
        values: _x5 20000x15
      - series: 'messaging_quartet_consumer_group_lag_messages{instance="a",messaging_consumer_group_name="audit",messaging_destination_name="orders"}'
        values: 20000x5 100x15
    alert_rule_test:
      - { eval_time: 9m, alertname: QuartetConsumerGroupLag }
      - eval_time: 12m
        alertname: QuartetConsumerGroupLag
        exp_alerts:
          - exp_labels: { severity: ticket, messaging_consumer_group_name: billing, messaging_destination_name: orders }
            exp_annotations:
              summary: "Kafka consumer group billing is 20000 messages behind in topic orders"
              description: "See docs/operations/troubleshooting.md#consumer-group-lag-grows."

  - name: QuartetKafkaTransactionOld fires for a transaction that stays open, and not for one that times out
    interval: 1m
    input_series:
      - series: 'kafka_server_oldest_transaction_age_seconds{instance="a"}'
        values: 0+60x10
      - series: 'kafka_server_oldest_transaction_age_seconds{instance="b"}'
        values: 0 60 0x9
    alert_rule_test:
      - { eval_time: 5m, alertname: QuartetKafkaTransactionOld }
      - eval_time: 8m
        alertname: QuartetKafkaTransactionOld
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: "A Kafka transaction on a has been open for 480 s, and holds back the readers of its partitions"
              description: "See docs/operations/troubleshooting.md#a-transaction-holds-back-readers."

  - name: QuartetTopicHeldBack fires for a transaction that outlasts the maximum timeout
    interval: 1m
    input_series:
      - series: 'messaging_quartet_topic_oldest_transaction_age_seconds{messaging_destination_name="orders"}'
        values: 0+60x20
      - series: 'messaging_quartet_topic_oldest_transaction_age_seconds{messaging_destination_name="counts"}'
        values: 0+60x15 stale
    alert_rule_test:
      - { eval_time: 15m, alertname: QuartetTopicHeldBack }
      - eval_time: 17m
        alertname: QuartetTopicHeldBack
        exp_alerts:
          - exp_labels: { severity: page, messaging_destination_name: orders }
            exp_annotations:
              summary: "A Kafka transaction has held back the readers of topic orders for 1020 s"
              description: "See docs/operations/troubleshooting.md#a-transaction-holds-back-readers."

  - name: QuartetKafkaTransactionalIds fires for the sum over all brokers
    interval: 1m
    input_series:
      - series: 'kafka_server_transactional_ids{instance="a"}'
        values: 200000x30
      - series: 'kafka_server_transactional_ids{instance="b"}'
        values: 0x14 200000x15
    alert_rule_test:
      - { eval_time: 14m, alertname: QuartetKafkaTransactionalIds }
      - eval_time: 26m
        alertname: QuartetKafkaTransactionalIds
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: "The brokers store 400000 transactional IDs, and reject new ones at their limit"
              description: "Find the application that creates an ID for each run, or lower kafka.transactional_id_retention_seconds."

  - name: QuartetKafkaUnsupportedRequests fires for lasting requests, and not for probes or the negotiation of versions
    interval: 1m
    input_series:
      - series: 'kafka_server_unserved_requests_total{api="Fetch", reason="unsupported_version"}'
        values: 0+5x30
      - series: 'kafka_server_unserved_requests_total{api="ApiVersions", reason="unsupported_version"}'
        values: 0+5x30
      - series: 'kafka_server_unserved_requests_total{api="Produce", reason="unsupported_version"}'
        values: 0 1x29
    alert_rule_test:
      - eval_time: 20m
        alertname: QuartetKafkaUnsupportedRequests
        exp_alerts:
          - exp_labels: { severity: ticket, api: Fetch, reason: unsupported_version }
            exp_annotations:
              summary: "A Kafka client keeps sending Fetch requests that the broker cannot serve (unsupported_version)"
              description: "The broker's log has the client ID and the version."

  - name: QuartetConsumerGroupRebalances fires for lasting rebalances, and not for a rolling restart
    interval: 1m
    input_series:
      - series: 'messaging_quartet_consumer_group_rebalances_total{messaging_consumer_group_name="billing"}'
        values: 0+1x40
      - series: 'messaging_quartet_consumer_group_rebalances_total{messaging_consumer_group_name="audit"}'
        values: 0+2x10 20x30
    alert_rule_test:
      - { eval_time: 25m, alertname: QuartetConsumerGroupRebalances }
      - eval_time: 35m
        alertname: QuartetConsumerGroupRebalances
        exp_alerts:
          - exp_labels: { severity: ticket, messaging_consumer_group_name: billing }
            exp_annotations:
              summary: "Kafka consumer group billing keeps rebalancing"
              description: "See docs/operations/troubleshooting.md#a-consumer-group-keeps-rebalancing."

  - name: QuartetSpansDropped fires while exports keep failing
    interval: 1m
    input_series:
      - series: 'telemetry_spans_dropped_total{service="broker",reason="export_failed"}'
        values: 0+60x20
      - series: 'telemetry_spans_dropped_total{service="broker",reason="queue_full"}'
        values: 0 500x19
    alert_rule_test:
      - { eval_time: 10m, alertname: QuartetSpansDropped }
      - eval_time: 18m
        alertname: QuartetSpansDropped
        exp_alerts:
          - exp_labels: { severity: ticket, service: broker, reason: export_failed }
            exp_annotations:
              summary: "The broker loses spans (export_failed)"
              description: "See docs/operations/troubleshooting.md#no-trace-in-jaeger."

  - name: stale archive alerts until it is retired, but not after a failover or without an archiver
    interval: 1m
    input_series:
      # The archiver and the node that it polls are lost after 2 minutes. Another node retires the archiver after 20.
      - series: archive_newest_point_timestamp_seconds{service="broker",node="broker-1"}
        values: 0+60x2 stale
      - series: archive_retired_timestamp_seconds{service="broker",node="broker-1"}
        values: 0x2 stale
      - series: archive_newest_point_timestamp_seconds{service="broker",node="broker-2"}
        values: 0x30
      - series: archive_retired_timestamp_seconds{service="broker",node="broker-2"}
        values: 0x19 1200x10
      # The archiver fails over to another node.
      - series: archive_newest_point_timestamp_seconds{service="replica",node="replica-1"}
        values: 0+60x2 120x27
      - series: archive_retired_timestamp_seconds{service="replica",node="replica-1"}
        values: 0x30
      - series: archive_newest_point_timestamp_seconds{service="replica",node="replica-2"}
        values: 0x2 180+60x27
      - series: archive_retired_timestamp_seconds{service="replica",node="replica-2"}
        values: 0x30
      # Never archived.
      - series: archive_newest_point_timestamp_seconds{service="coordinator",node="coordinator-1"}
        values: 0x30
      - series: archive_retired_timestamp_seconds{service="coordinator",node="coordinator-1"}
        values: 0x30
    alert_rule_test:
      - { eval_time: 7m, alertname: QuartetArchiveStale }
      - eval_time: 12m
        alertname: QuartetArchiveStale
        exp_alerts:
          - exp_labels: { severity: page, service: broker }
            exp_annotations:
              summary: The newest recoverable point of the broker is 10m 0s old
              description: >-
                Start its archiver or check the archiver's log; after about 15 minutes the archive has a gap. If you stopped it on
                purpose, run `quartet backup retire`.
      - { eval_time: 21m, alertname: QuartetArchiveStale }

  - name: archiver alerts when it is down, behind or keeps failing
    interval: 1m
    input_series:
      - series: up{job="quartet-backup",instance="a"}
        values: 1 0x60
      - series: up{job="quartet-backup",instance="b"}
        values: 1x60
      - series: archiver_newest_point_age_seconds{job="quartet-backup",instance="b"}
        values: 0+60x60
      - series: archiver_failures_total{job="quartet-backup",instance="b",cause="storage"}
        values: 0+60x60
      # One failover, and one failed run of retention.
      - series: archiver_failures_total{job="quartet-backup",instance="b",cause="service"}
        values: 0x20 3x40
      - series: archiver_failures_total{job="quartet-backup",instance="b",cause="retention"}
        values: 0x5 1x55
    alert_rule_test:
      - eval_time: 5m
        alertname: QuartetArchiverDown
        exp_alerts:
          - exp_labels: { severity: ticket, job: quartet-backup, instance: a }
            exp_annotations:
              summary: The archiver at a is down
              description: Check its log. It exits if a service rejects its token, or if its archive belongs to another cluster.
      - eval_time: 40m
        alertname: QuartetArchiverBehind
        exp_alerts:
          - exp_labels: { severity: ticket, job: quartet-backup, instance: b }
            exp_annotations:
              summary: The archiver at b is 40m 0s behind
              description: It is still storing a base, or the storage is slower than the writes. Check its log and its bandwidth.
      - eval_time: 45m
        alertname: QuartetArchiverFailing
        exp_alerts:
          - exp_labels: { severity: ticket, job: quartet-backup, instance: b, cause: storage }
            exp_annotations:
              summary: The archiver at b keeps failing because of its storage
              description: Its log has the error. It retries by itself once you have removed the cause.

  - name: gap before the first scrape alerts for an hour
    interval: 1m
    input_series:
      - series: archiver_gaps_total{job="quartet-backup",instance="a"}
        values: 1x90
      - series: process_start_time_seconds{job="quartet-backup",instance="a"}
        values: 0x90
    alert_rule_test:
      - eval_time: 10m
        alertname: QuartetArchiveGap
        exp_alerts:
          - exp_labels: { severity: ticket, job: quartet-backup, instance: a }
            exp_annotations:
              summary: The archive of the archiver at a has a new gap
              description: The archiver takes a new base by itself. `quartet backup list` shows the times that cannot be restored.
      - { eval_time: 65m, alertname: QuartetArchiveGap }

  - name: certificate alerts depend on the lifetime and ignore a retired CA
    interval: 1m
    input_series:
      # 29 of 90 days left.
      - series: certificate_start_timestamp_seconds{instance="a",setting="tls",role="leaf",name="acme-due"}
        values: -5270400+0x30
      - series: certificate_expiry_timestamp_seconds{instance="a",setting="tls",role="leaf",name="acme-due"}
        values: 2505600+0x30
      # 17 of 90 days left.
      - series: certificate_start_timestamp_seconds{instance="a",setting="tls",role="leaf",name="acme-late"}
        values: -6307200+0x30
      - series: certificate_expiry_timestamp_seconds{instance="a",setting="tls",role="leaf",name="acme-late"}
        values: 1468800+0x30
      # 2 of 6 days left.
      - series: certificate_start_timestamp_seconds{instance="a",setting="tls",role="leaf",name="short"}
        values: -345600+0x30
      - series: certificate_expiry_timestamp_seconds{instance="a",setting="tls",role="leaf",name="short"}
        values: 172800+0x30
      # 31 of 825 days left.
      - series: certificate_start_timestamp_seconds{instance="a",setting="tls",role="leaf",name="node"}
        values: -68601600+0x30
      - series: certificate_expiry_timestamp_seconds{instance="a",setting="tls",role="leaf",name="node"}
        values: 2678400+0x30
      # 2 of 7300 days left.
      - series: certificate_start_timestamp_seconds{instance="a",setting="tls",role="ca",name="root"}
        values: -630547200+0x30
      - series: certificate_expiry_timestamp_seconds{instance="a",setting="tls",role="ca",name="root"}
        values: 172800+0x30
      # 1 of 7300 days left.
      - series: certificate_start_timestamp_seconds{instance="a",setting="tls",role="other_ca",name="retired"}
        values: -630633600+0x30
      - series: certificate_expiry_timestamp_seconds{instance="a",setting="tls",role="other_ca",name="retired"}
        values: 86400+0x30
    alert_rule_test:
      - eval_time: 20m
        alertname: QuartetCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, role: leaf, name: acme-late }
            exp_annotations:
              summary: The certificate acme-late at a expires soon
              description: Renew it. For an ACME certificate, the gateway's log shows why the renewal fails.
          - exp_labels: { severity: ticket, instance: a, role: ca, name: root }
            exp_annotations:
              summary: The certificate root at a expires soon
              description: Renew it. For an ACME certificate, the gateway's log shows why the renewal fails.
      - eval_time: 20m
        alertname: QuartetCertificateExpiryImminent
        exp_alerts:
          - exp_labels: { severity: page, instance: a, role: ca, name: root }
            exp_annotations:
              summary: The certificate root at a is about to expire, or has expired
              description: New connections fail after its end date. Replace its file; no restart is needed.

  - name: site without certificate alerts unless its order completes
    interval: 1m
    input_series:
      - series: gateway_acme_hosts{instance="a",state="missing"}
        values: 1x30
      - series: gateway_acme_hosts{instance="b",state="missing"}
        values: 1x5 0x25
    alert_rule_test:
      - eval_time: 20m
        alertname: QuartetSiteWithoutCertificate
        exp_alerts:
          - exp_labels: { severity: page, instance: a, state: missing }
            exp_annotations:
              summary: A site at a has no valid certificate
              description: Run `quartet site ls`, then `quartet site show HOST` for the cause. Check the DNS record and port 80.

  - name: rejected file alerts unless it is corrected
    interval: 1m
    input_series:
      - series: file_reload_failing{instance="a",setting="tls"}
        values: 1x30
      - series: file_reload_failing{instance="b",setting="tls"}
        values: 1x2 0x30
    alert_rule_test:
      - eval_time: 20m
        alertname: QuartetFileReloadFailing
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, setting: tls }
            exp_annotations:
              summary: a rejects the changed file of tls
              description: The previous contents stay in use until a restart. The log has the reason.
