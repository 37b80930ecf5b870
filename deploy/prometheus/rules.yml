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

  # Every protocol has the same three series. A failure is the server's fault, not the client's. The latency leaves out the
  # requests that wait on purpose. The protocols on HTTP use its metric, which also counts the requests that no handler sees.
  - name: quartet-protocols-recorded
    rules:
      - record: quartet:protocol_requests:rate5m
        labels: { protocol: kafka }
        expr: sum(rate(kafka_server_request_duration_seconds_count[5m]))
      - record: quartet:protocol_failures:rate5m
        labels: { protocol: kafka }
        expr: sum(rate(kafka_server_errors_total{error=~"UnknownServerError|RequestTimedOut|NotEnoughReplicas|StorageError|(Leader|Coordinator)NotAvailable"}[5m]))
      - record: quartet:protocol_latency:p99_5m
        labels: { protocol: kafka }
        expr: histogram_quantile(0.99, sum by (le) (rate(kafka_server_request_duration_seconds_bucket{api!~"Fetch|JoinGroup|SyncGroup"}[5m])))

      - record: quartet:protocol_requests:rate5m
        labels: { protocol: amqp }
        expr: sum(rate(amqp_server_published_messages_total[5m]) or rate(amqp_server_method_duration_seconds_count[5m]))
      - record: quartet:protocol_failures:rate5m
        labels: { protocol: amqp }
        expr: sum(rate(amqp_server_published_messages_total{outcome="unknown"}[5m]) or rate(amqp_server_errors_total{code=~"506|541"}[5m]))
      - record: quartet:protocol_latency:p99_5m
        labels: { protocol: amqp }
        expr: histogram_quantile(0.99, sum by (le) (rate(amqp_server_method_duration_seconds_bucket[5m])))

      - record: quartet:protocol_requests:rate5m
        labels: { protocol: nats }
        expr: sum(rate(nats_server_published_messages_total[5m]))
      - record: quartet:protocol_failures:rate5m
        labels: { protocol: nats }
        # Links and captures also carry the live messages of REST clients, so their losses count only while NATS is in use.
        expr: >
          sum(
            rate(messaging_quartet_live_link_dropped_messages_total[5m])
            or rate(messaging_quartet_capture_lost_messages_total{reason!="rejected"}[5m])
          )
          and sum(rate(nats_server_published_messages_total[5m])) > 0
      - record: quartet:protocol_latency:p99_5m
        labels: { protocol: nats }
        expr: histogram_quantile(0.99, sum by (le) (rate(nats_server_flush_duration_seconds_bucket[5m])))

      - record: quartet:protocol_requests:rate5m
        labels: { protocol: sqs }
        expr: sum(rate(http_server_request_duration_seconds_count{service="broker",http_request_method="POST",http_route=~"/|/.account./.queue."}[5m]))
      - record: quartet:protocol_failures:rate5m
        labels: { protocol: sqs }
        expr: sum(rate(http_server_request_duration_seconds_count{service="broker",http_request_method="POST",http_route=~"/|/.account./.queue.",http_response_status_code=~"5.."}[5m]))
      - record: quartet:protocol_latency:p99_5m
        labels: { protocol: sqs }
        expr: histogram_quantile(0.99, sum by (le) (rate(sqs_server_request_duration_seconds_bucket{action!="ReceiveMessage"}[5m])))

      - record: quartet:protocol_requests:rate5m
        labels: { protocol: durable-streams }
        expr: sum(rate(http_server_request_duration_seconds_count{service="broker",http_route=~"/streams/.+"}[5m]))
      - record: quartet:protocol_failures:rate5m
        labels: { protocol: durable-streams }
        expr: sum(rate(http_server_request_duration_seconds_count{service="broker",http_route=~"/streams/.+",http_response_status_code=~"5.."}[5m]))
      - record: quartet:protocol_latency:p99_5m
        labels: { protocol: durable-streams }
        expr: histogram_quantile(0.99, sum by (le) (rate(durable_streams_server_request_duration_seconds_bucket{operation!="live-read"}[5m])))

      - record: quartet:protocol_requests:rate5m
        labels: { protocol: redis }
        expr: sum(rate(redis_server_commands_total[5m]))
      - record: quartet:protocol_failures:rate5m
        labels: { protocol: redis }
        expr: sum(rate(redis_server_errors_total{error=~"INDETERMINATE|MASTERDOWN|OOM|TRYAGAIN"}[5m]))
      - record: quartet:protocol_latency:p99_5m
        labels: { protocol: redis }
        expr: histogram_quantile(0.99, sum by (le) (rate(redis_server_request_duration_seconds_bucket{kind!="scan"}[5m])))

      - record: quartet:protocol_requests:rate5m
        labels: { protocol: etcd-grpc }
        expr: sum(rate(http_server_request_duration_seconds_count{service="coordinator",http_route=~"/(etcdserver|v3lock|v3election)pb.+"}[5m]))
      - record: quartet:protocol_failures:rate5m
        labels: { protocol: etcd-grpc }
        expr: sum(rate(http_server_request_duration_seconds_count{service="coordinator",http_route=~"/(etcdserver|v3lock|v3election)pb.+",http_response_status_code=~"5.."}[5m]))
      - record: quartet:protocol_latency:p99_5m
        labels: { protocol: etcd-grpc }
        expr: histogram_quantile(0.99, sum by (le) (rate(grpc_server_handling_seconds_bucket{service="coordinator",grpc_type="unary",grpc_method!~"Lock|Campaign"}[5m])))

      - record: quartet:protocol_requests:rate5m
        labels: { protocol: etcd-json }
        expr: sum(rate(http_server_request_duration_seconds_count{service="coordinator",http_route=~"/v3(beta)?/.+"}[5m]))
      - record: quartet:protocol_failures:rate5m
        labels: { protocol: etcd-json }
        expr: sum(rate(http_server_request_duration_seconds_count{service="coordinator",http_route=~"/v3(beta)?/.+",http_response_status_code=~"5.."}[5m]))
      - record: quartet:protocol_latency:p99_5m
        labels: { protocol: etcd-json }
        expr: histogram_quantile(0.99, sum by (le) (rate(http_server_request_duration_seconds_bucket{service="coordinator",http_route=~"/v3(beta)?/.+",http_route!~".+/(lock|campaign|observe|watch|keepalive)"}[5m])))

      - record: quartet:protocol_requests:rate5m
        labels: { protocol: consul }
        expr: >
          sum(
            rate(http_server_request_duration_seconds_count{service="coordinator",http_route=~"/v1/((agent|catalog|health|operator|session|status)/.+|kv/.+name.+)"}[5m])
            or rate(http_server_request_duration_seconds_count{service="coordinator",http_request_method="PUT",http_route="/v1/txn"}[5m])
          )
      - record: quartet:protocol_failures:rate5m
        labels: { protocol: consul }
        expr: >
          sum(
            rate(http_server_request_duration_seconds_count{service="coordinator",http_route=~"/v1/((agent|catalog|health|operator|session|status)/.+|kv/.+name.+)",http_response_status_code=~"5.."}[5m])
            or rate(http_server_request_duration_seconds_count{service="coordinator",http_request_method="PUT",http_route="/v1/txn",http_response_status_code=~"5.."}[5m])
          )
      - record: quartet:protocol_latency:p99_5m
        labels: { protocol: consul }
        expr: histogram_quantile(0.99, sum by (le) (rate(consul_server_request_duration_seconds_bucket{blocking="false"}[5m])))

      - record: quartet:protocol_requests:rate5m
        labels: { protocol: dns }
        expr: sum(rate(coordinator_dns_responses_total[5m]))
      - record: quartet:protocol_failures:rate5m
        labels: { protocol: dns }
        # A query for another domain also gets SERVFAIL, although it is the client's mistake.
        expr: >
          sum(rate(coordinator_dns_responses_total{code=~"SERVFAIL|dropped"}[5m]))
          - (sum(rate(coordinator_dns_foreign_queries_total[5m])) or vector(0))
      - record: quartet:protocol_latency:p99_5m
        labels: { protocol: dns }
        expr: histogram_quantile(0.99, sum by (le) (rate(coordinator_dns_query_duration_seconds_bucket[5m])))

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

      - alert: QuartetClientThrottled
        expr: sum by (service, kind, client) (rate(rate_limit_throttled_total[5m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The {{ $labels.service }} service keeps throttling the {{ $labels.kind }} {{ $labels.client }}"
          description: Check the client for a retry loop or a backlog, or raise its rate limit in the token file.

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
          description: "A node belongs to another cluster or has a duplicate name. Run `quartet doctor`, and see docs/reference/runbooks/conflicting-clusters.md."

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

      - alert: QuartetSpansDropped
        expr: sum by (service, reason) (rate(telemetry_spans_dropped_total[5m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The {{ $labels.service }} loses spans ({{ $labels.reason }})"
          description: "See docs/operations/troubleshooting.md#no-trace-in-jaeger."

  - name: quartet-protocols
    rules:
      - alert: QuartetProtocolErrors
        expr: quartet:protocol_failures:rate5m / quartet:protocol_requests:rate5m > 0.05
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "More than 5% of {{ $labels.protocol }} requests fail on the server"
          description: "Run `quartet doctor`, and search Jaeger for failed spans."

      - alert: QuartetProtocolSlow
        expr: quartet:protocol_latency:p99_5m > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The p99 latency of {{ $labels.protocol }} requests exceeds 1 second"
          description: "Check for a slow disk, leader changes and CPU starvation."

      - alert: QuartetConnectionsRejected
        expr: sum by (service, listener, reason) (rate(listener_closed_connections_total{reason!~"idle_timeout|starting|unresponsive"}[5m])) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The {{ $labels.service }} keeps closing connections on {{ $labels.listener }} ({{ $labels.reason }})"
          description: "The warning `closed a connection` in the node's log has the client's address."

      - alert: QuartetKafkaTransactionOld
        expr: kafka_server_oldest_transaction_age_seconds > 300
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "A Kafka transaction on {{ $labels.instance }} has been open for {{ $value }} s, and holds back the readers of its partitions"
          description: "See docs/operations/troubleshooting.md#a-transaction-holds-back-readers."

      - alert: QuartetTopicHeldBack
        # A coordinator aborts each transaction within kafka.max_transaction_timeout_ms, which is 15 minutes by default.
        expr: max by (messaging_destination_name) (messaging_quartet_topic_oldest_transaction_age_seconds) > 960
        labels: { severity: page }
        annotations:
          summary: "A Kafka transaction has held back the readers of topic {{ $labels.messaging_destination_name }} for {{ $value }} s"
          description: "See docs/operations/troubleshooting.md#a-transaction-holds-back-readers."

      - alert: QuartetKafkaTransactionalIds
        # A cluster holds about 700,000 IDs of 40 bytes, and fewer longer ones.
        expr: sum(kafka_server_transactional_ids) > 350000
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The brokers store {{ $value }} transactional IDs, and reject new ones at their limit"
          description: "Find the application that creates an ID for each run, or lower kafka.transactional_id_retention_seconds."

      - alert: QuartetKafkaUnsupportedRequests
        # A client may try a version of ApiVersions that is too new, and then falls back.
        expr: sum by (api, reason) (rate(kafka_server_unserved_requests_total{reason=~"unsupported_.*", api!="ApiVersions"}[5m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "A Kafka client keeps sending {{ $labels.api }} requests that the broker cannot serve ({{ $labels.reason }})"
          description: "The broker's log has the client ID and the version."

      - alert: QuartetKafkaMisrouted
        # Every leader change causes these errors for a moment.
        expr: sum by (instance) (rate(kafka_server_errors_total{error=~"NotLeaderOrFollower|NotCoordinator"}[2m])) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Kafka clients keep sending the broker at {{ $labels.instance }} requests for other brokers"
          description: "Check kafka.advertise. See docs/operations/troubleshooting.md#a-kafka-client-cannot-connect."

      - alert: QuartetAmqpMessagesLost
        expr: sum by (instance) (increase(amqp_server_lost_messages_total[10m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "The broker at {{ $labels.instance }} could not store AMQP messages whose publishers use no confirms"
          description: "See docs/operations/troubleshooting.md#amqp-messages-do-not-arrive."

      - alert: QuartetAmqpChannelErrors
        # Frameworks cause a few errors at startup, when they probe for queues with passive declarations.
        expr: sum by (code) (rate(amqp_server_errors_total{code=~"40[3-6]|540"}[5m])) > 0.1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The brokers keep closing AMQP channels or connections with the code {{ $labels.code }}"
          description: "See docs/operations/troubleshooting.md#an-amqp-client-fails."

      - alert: QuartetLiveLinkDown
        # The delay covers a restart. The alert also fires for a peer that has yet to be upgraded from 0.2.0.
        expr: max by (instance, peer) (messaging_quartet_live_link_connected) == 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The broker at {{ $labels.instance }} exchanges no live messages with its peer {{ $labels.peer }}"
          description: "See docs/operations/troubleshooting.md#live-messages-do-not-arrive."

      - alert: QuartetLiveLinkDropsMessages
        expr: sum by (instance) (rate(messaging_quartet_live_link_dropped_messages_total[5m])) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The broker at {{ $labels.instance }} keeps dropping live messages for other brokers"
          description: "See docs/operations/troubleshooting.md#live-messages-do-not-arrive."

      - alert: QuartetSlowSubscribers
        expr: sum by (instance) (increase(messaging_quartet_live_slow_subscribers_total[15m])) > 2.5
        labels: { severity: ticket }
        annotations:
          summary: "The broker at {{ $labels.instance }} keeps disconnecting subscribers that read too slowly"
          description: "See docs/operations/troubleshooting.md#live-messages-do-not-arrive."

      - alert: QuartetCaptureLosesMessages
        expr: sum by (messaging_destination_name, reason) (increase(messaging_quartet_capture_lost_messages_total[10m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "The capture of {{ $labels.messaging_destination_name }} could not store live messages ({{ $labels.reason }})"
          description: "See docs/operations/troubleshooting.md#captured-messages-are-missing."

      - alert: QuartetRedisMisrouted
        expr: sum by (instance) (rate(redis_server_errors_total{error="READONLY"}[2m])) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Redis clients keep writing to {{ $labels.instance }}, which is not the primary"
          description: "Configure the clients for Sentinel. See docs/operations/troubleshooting.md#a-redis-client-cannot-connect."

      - alert: QuartetConsumerGroupLag
        # After a failover, two brokers report a group for a few seconds.
        expr: max by (messaging_consumer_group_name, messaging_destination_name) (messaging_quartet_consumer_group_lag_messages) > 10000
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Kafka consumer group {{ $labels.messaging_consumer_group_name }} is {{ $value }} messages behind in topic {{ $labels.messaging_destination_name }}"
          description: "See docs/operations/troubleshooting.md#consumer-group-lag-grows."

      - alert: QuartetConsumerGroupRebalances
        # A rolling restart of the consumers causes a burst that ends within this time.
        expr: sum by (messaging_consumer_group_name) (increase(messaging_quartet_consumer_group_rebalances_total[10m])) > 1
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "Kafka consumer group {{ $labels.messaging_consumer_group_name }} keeps rebalancing"
          description: "See docs/operations/troubleshooting.md#a-consumer-group-keeps-rebalancing."

  # Several nodes report the same group, so the group rules take the maximum. QuartetNoLeader covers the coordinator.
  - name: quartet-degraded
    rules:
      - alert: QuartetGroupLeaderless
        expr: max by (service) (raft_groups_leaderless{service!="coordinator"}) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Raft groups of the {{ $labels.service }} have no leader"
          description: "These groups accept no writes. `quartet doctor` names them. Start or reconnect a majority of their replicas."

      - alert: QuartetGroupCorrupt
        expr: max by (service) (raft_groups_corrupt) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Raft groups of the {{ $labels.service }} have a corrupt replica"
          description: "`quartet doctor` names them. See docs/reference/runbooks/corruption.md."

      - alert: QuartetReplicaNoPrimary
        expr: replica_has_primary == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The replica node at {{ $labels.instance }} has no primary"
          description: "Check GET /readyz on the node. With manual failover, run `quartet replica promote`."

      - alert: QuartetNodeStalled
        expr: node_stalled > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.service }} at {{ $labels.instance }} is stalled ({{ $labels.cause }})"
          description: "GET /readyz on the node has the reason. The node rejoins by itself when the cause ends."

      - alert: QuartetDamageNotRepaired
        expr: storage_damaged_files > 0
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.service }} at {{ $labels.instance }} cannot repair damaged files"
          description: "GET /readyz?verbose on the node names them. See docs/reference/runbooks/corruption.md."

      - alert: QuartetGroupUnderReplicated
        expr: max by (service) (raft_groups_under_replicated or replica_members_out_of_sync) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Groups of the {{ $labels.service }} service are under-replicated"
          description: "A replica is down or behind, so another failure may stop writes. Run `quartet doctor`, and postpone maintenance."

      - alert: QuartetJobStalled
        expr: background_jobs_stalled > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The job {{ $labels.name }} at {{ $labels.instance }} makes no progress"
          description: "GET /readyz?verbose on the node shows the job's object and its last error."

      - alert: QuartetCopyStalled
        expr: copies_stalled > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "A {{ $labels.kind }} copy to {{ $labels.service }} at {{ $labels.instance }} makes no progress"
          description: "GET /readyz?verbose on the node shows the copy's source and its last error."

      - alert: QuartetDamageFound
        expr: increase(storage_damage_found_total[1h]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.service }} at {{ $labels.instance }} has found damaged files"
          description: "Even if the node has repaired them, its disk may be failing. Check or replace the disk."

  - name: quartet-storage
    rules:
      - alert: QuartetDiskLow
        expr: storage_filesystem_free_bytes / storage_filesystem_size_bytes < 0.15
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.service }} at {{ $labels.instance }} has {{ $value | humanizePercentage }} free"
          description: "Add space or delete data. `quartet doctor` names what grows without a limit."

      - alert: QuartetDiskAlmostFull
        # The WAL grows by segments of 64 MiB, so a small disk rejects writes before only 5% is free.
        expr: >
          storage_filesystem_free_bytes < 0.05 * storage_filesystem_size_bytes
          or storage_filesystem_free_bytes < 256 * 1024 * 1024
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.service }} at {{ $labels.instance }} has only {{ $value | humanize1024 }}B free"
          description: "A node with a full disk rejects writes. See docs/reference/runbooks/full-disk.md."

      - alert: QuartetDiskFillingUp
        # The second condition ignores short bursts on a disk that is mostly empty.
        expr: >
          predict_linear(storage_filesystem_free_bytes[30m], 4 * 3600) < 0
          and storage_filesystem_free_bytes / storage_filesystem_size_bytes < 0.6
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.service }} at {{ $labels.instance }} will be full within 4 hours"
          description: "Find the data that grows with `quartet doctor`, and limit it. See docs/reference/operations/quotas.md."

      # Every broker reports the usage of the whole cluster.
      - alert: QuartetStorageLimitNear
        expr: >
          max by (prefix) (messaging_quartet_storage_limit_used_bytes / messaging_quartet_storage_limit_bytes) >= 0.8 < 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The prefix {{ $labels.prefix }} uses {{ $value | humanizePercentage }} of its storage limit"
          description: "At 100% the broker rejects new messages. Consume or purge messages, or raise the limit."

      - alert: QuartetStorageLimitReached
        # Under a steady load the usage moves around the limit, so the rule also counts rejections.
        expr: >
          max by (prefix) (messaging_quartet_storage_limit_used_bytes / messaging_quartet_storage_limit_bytes) >= 1
          or sum by (prefix) (rate(messaging_quartet_storage_limit_rejections_total[1m])) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "The prefix {{ $labels.prefix }} has reached its storage limit"
          description: "The broker rejects its new messages. Consume or purge messages, or run `quartet storage-limit set`."

  # Only the leader of a queue or partition reports its backlog. The rules aggregate over the brokers, so that an alert
  # continues when the leader changes.
  - name: quartet-backlog
    rules:
      - alert: QuartetQueueBacklog
        # Dead-letter queues have their own alert. quartet.rpc.results holds results for an hour and has no consumer.
        expr: >
          sum by (messaging_destination_name) (messaging_quartet_queue_ready_messages{messaging_destination_name!="quartet.rpc.results"}) > 10000
          unless on (messaging_destination_name) messaging_quartet_queue_dead_letters
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Queue {{ $labels.messaging_destination_name }} has {{ $value }} messages that wait for a consumer"
          description: Producers are faster than consumers. Check the consumers for errors, or add more of them.

      - alert: QuartetQueueMessageOld
        # The age includes the delay of a message, so a queue without ready messages does not alert.
        expr: >
          max by (messaging_destination_name) (messaging_quartet_queue_oldest_message_age_seconds{messaging_destination_name!="quartet.rpc.results"}) > 900
          and on (messaging_destination_name) messaging_quartet_queue_ready_messages > 0
          unless on (messaging_destination_name) messaging_quartet_queue_dead_letters
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The oldest message in queue {{ $labels.messaging_destination_name }} is {{ $value | humanizeDuration }} old"
          description: Check that the queue has a consumer, and that no message fails on every delivery.

      - alert: QuartetSubscriptionLag
        expr: sum by (messaging_destination_name, messaging_destination_subscription_name) (messaging_quartet_subscription_lag_messages) > 10000
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Subscription {{ $labels.messaging_destination_subscription_name }} of topic {{ $labels.messaging_destination_name }} is {{ $value }} messages behind"
          description: Check its consumers or its webhook. The topic's retention also deletes messages that are not yet acknowledged.

      - alert: QuartetSubscriptionMessageOld
        expr: max by (messaging_destination_name, messaging_destination_subscription_name) (messaging_quartet_subscription_oldest_message_age_seconds) > 900
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Subscription {{ $labels.messaging_destination_subscription_name }} of topic {{ $labels.messaging_destination_name }} is {{ $value | humanizeDuration }} behind"
          description: Check that the subscription has a consumer, that its webhook is not paused, and that no message fails on every delivery.

      - alert: QuartetDeadLetters
        expr: sum by (messaging_destination_name) (messaging_quartet_queue_dead_letters) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Dead-letter queue {{ $labels.messaging_destination_name }} holds {{ $value }} messages"
          description: "Read the failure reasons with GET /v1/queues/QUEUE/peek, fix the cause, then redrive the messages."

      - alert: QuartetDeadLettersBlocked
        expr: >
          sum by (messaging_destination_name, messaging_destination_subscription_name) (
            messaging_quartet_queue_pending_dead_letters or messaging_quartet_subscription_pending_dead_letters
          ) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} messages of {{ $labels.messaging_destination_name }} cannot be moved to the dead-letter queue"
          description: The dead-letter queue is full or unavailable. Raise its capacity or redrive its messages.

  - name: quartet-backup
    rules:
      # Only the node that the archiver polls knows the newest point. The hour covers the loss of that node together with
      # the archiver. A service that was never archived, or whose archiver is retired, has no such series.
      - record: quartet:archive_age:seconds
        expr: >
          time() - (
            max by (service) (max_over_time(archive_newest_point_timestamp_seconds[1h]))
            > max by (service) (max_over_time(archive_retired_timestamp_seconds[1h]))
          )

      - alert: QuartetArchiveStale
        expr: quartet:archive_age:seconds > 300
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The newest recoverable point of the {{ $labels.service }} is {{ $value | humanizeDuration }} old"
          description: >-
            Start its archiver or check the archiver's log; after about 15 minutes the archive has a gap. If you stopped it on
            purpose, run `quartet backup retire`.

      - alert: QuartetArchiverDown
        expr: up{job="quartet-backup"} == 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "The archiver at {{ $labels.instance }} is down"
          description: Check its log. It exits if a service rejects its token, or if its archive belongs to another cluster.

      - alert: QuartetArchiverBehind
        # The service cannot report this for an archive that has no base yet, or for the slower one of two archives.
        expr: archiver_newest_point_age_seconds > 300
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "The archiver at {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: It is still storing a base, or the storage is slower than the writes. Check its log and its bandwidth.

      - alert: QuartetArchiverFailing
        # Retention runs once an hour, and every 5 minutes while it fails.
        expr: >
          increase(archiver_failures_total{cause!="retention"}[10m]) > 0
          or increase(archiver_failures_total{cause="retention"}[3h]) > 1.5
        for: 20m
        labels: { severity: ticket }
        annotations:
          summary: "The archiver at {{ $labels.instance }} keeps failing because of its {{ $labels.cause }}"
          description: Its log has the error. It retries by itself once you have removed the cause.

      - alert: QuartetArchiveGap
        # An archiver often finds a gap before its first scrape, when the counter has no earlier sample.
        expr: >
          increase(archiver_gaps_total[1h]) > 0
          or archiver_gaps_total > 0 and time() - process_start_time_seconds < 3600
        labels: { severity: ticket }
        annotations:
          summary: "The archive of the archiver at {{ $labels.instance }} has a new gap"
          description: The archiver takes a new base by itself. `quartet backup list` shows the times that cannot be restored.

  - name: quartet-certificates
    rules:
      # An ACME client renews when a third of the lifetime is left. A CA with the role `other_ca` may be retired.
      - alert: QuartetCertificateExpiring
        expr: >
          min without (setting) (
            certificate_expiry_timestamp_seconds{role!="other_ca"} - time()
            < clamp_max((certificate_expiry_timestamp_seconds - certificate_start_timestamp_seconds) / 5, 30 * 86400)
          )
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The certificate {{ $labels.name }} at {{ $labels.instance }} expires soon"
          description: Renew it. For an ACME certificate, the gateway's log shows why the renewal fails.

      - alert: QuartetCertificateExpiryImminent
        expr: >
          min without (setting) (
            certificate_expiry_timestamp_seconds{role!="other_ca"} - time()
            < clamp_max((certificate_expiry_timestamp_seconds - certificate_start_timestamp_seconds) / 20, 3 * 86400)
          )
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The certificate {{ $labels.name }} at {{ $labels.instance }} is about to expire, or has expired"
          description: New connections fail after its end date. Replace its file; no restart is needed.

      - alert: QuartetSiteWithoutCertificate
        expr: gateway_acme_hosts{state="missing"} > 0
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "A site at {{ $labels.instance }} has no valid certificate"
          description: Run `quartet site ls`, then `quartet site show HOST` for the cause. Check the DNS record and port 80.

      - alert: QuartetFileReloadFailing
        expr: file_reload_failing == 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} rejects the changed file of {{ $labels.setting }}"
          description: The previous contents stay in use until a restart. The log has the reason.
