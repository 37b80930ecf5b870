# shellcheck shell=bash disable=SC2034,SC2154
# Runs Kafka's clients against a cluster of three brokers. The flags after `--` are those of unittest.
#
# Parts:
#   python  librdkafka and kafka-python: records, groups, administration, TLS and tokens
#   records librdkafka and kafka-python: compressed batches, timestamps, and the APIs that show single messages
#   settings librdkafka, REST and the CLI: topic settings, and a topic with 1,024 partitions
#   quotas  librdkafka with a default retention and at a storage limit
#   scram   SCRAM with librdkafka and kafka-python, also while the tokens file changes
#   visibility  REST, SSE, subscriptions and webhooks beside the transactions of librdkafka
#   salvage a salvage of compressed batches and of transactions
#   compaction  librdkafka and kafka-python with compacted topics, also while leaders are killed
#   faults  an idempotent producer and a group while brokers are killed and paused, and after a restore
#   java    the Java client, also at a stalled leader, its command-line tools and Kafka Streams; needs Java 25 and Maven
#   tools   Kafka's tools for brokers, replicas and leaders; needs Java 25 and Maven
#   go      franz-go and Sarama; needs Go
#   node    KafkaJS; needs npm
#   groups  the consumer protocol with librdkafka, the Java client and franz-go under faults; needs Java, Maven and Go
#   transactions  librdkafka, the Java client and franz-go, under faults, in backups and on a full disk; needs Java and Go
#   comparison  the same transactions, retention and compaction on Kafka and on the brokers; needs Java 25 and Maven
#   mirror  MirrorMaker 2 from Kafka to the brokers, back, and between two clusters; needs Java 25 and Maven
#   streams a Kafka Streams application with exactly_once_v2 moves from Kafka, and survives faults; needs the same
#   upgrade a rolling upgrade; runs only if OTHER_VERSION_BIN is set, as scripts/test-upgrade does
#   transaction_upgrade  the same with a transactional Java producer; needs Java 25 and Maven
#
# These parts run only if `--only` names them:
#   scale   10 million keys in a compacted partition, and a group of 100 members; needs optimized programs
#   upstream the integration suites of kafka-python and kafka-go, against Kafka and the broker; needs Java, Maven and Go
#
# The benchmark measures the brokers' Kafka listener and Kafka 4.4 with the same Java client; see scripts/bench-kafka.

services=(broker gateway)
all_parts=(python records settings quotas scram visibility salvage compaction faults java tools go node groups transactions comparison mirror streams ${OTHER_VERSION_BIN:+upgrade transaction_upgrade})
extra_parts=(scale upstream)

ci_steps() {
    concurrent_step default kafka-client "programs openssl clients:kafka:python" \
        "The Kafka listener with librdkafka and kafka-python" scripts/test-suite kafka --only python
    step full kafka "programs go npm java openssl" "All Kafka clients, and their faults" scripts/test-suite kafka
}

# install_jars FOLDER: installs the dependencies of that folder's pom.xml.
install_jars() { mvn --quiet --batch-mode --file "$suite/$1" dependency:copy-dependencies -DoutputDirectory="$tools/$1"; }

install_tool() {
    install_python_packages "$tools/python" confluent-kafka==2.16.2 kafka-python==3.0.13 python-snappy==0.7.3 || return
    case "$1" in
        java | tools | comparison | transaction_upgrade | mirror | streams) install_jars java ;;
        groups) install_jars java && go build -C "$suite/go" -o "$tools/franz-member" ./member ;;
        transactions) install_jars java && go build -C "$suite/go" -o "$tools/franz-copier" ./copier ;;
        go) build_go_clients ;;
        upstream) install_jars java && install_upstream_suites "$tools/upstream" ;;
        node) install_node_packages "$tools" kafkajs@2.2.4 ;;
    esac
}

build_go_clients() {
    go build -C "$suite/go" -o "$tools/franz" . &&
        go build -C "$suite/sarama" -o "$tools/sarama" . &&
        go build -C "$suite/sarama" -modfile fixed-versions.mod -o "$tools/sarama-fixed-versions" .
}

# install_upstream_suites DIRECTORY: another version of a suite also discards the results of Kafka that are kept there.
install_upstream_suites() {
    local python=kafka-python==3.0.13 go=github.com/segmentio/kafka-go@v0.4.51
    [ "$(cat "$1/complete" 2>/dev/null)" != "$python $go" ] || return 0
    rm -rf "$1" && install_kafka_python_suite "$1" "$python" && install_kafka_go_suite "$1" "$go" &&
        echo "$python $go" >"$1/complete"
}

# Only the source distribution has the tests. It lacks the module that starts servers, which an external one does not need.
install_kafka_python_suite() {
    mkdir -p "$1/kafka-python" &&
        install_python_packages "$1/python" pytest==9.2.0 pytest-mock==3.17.0 pytest-timeout==2.4.0 \
            python-snappy==0.7.3 lz4==4.4.5 zstandard==0.26.0 &&
        "$1/python/bin/pip" download --quiet --disable-pip-version-check --no-binary kafka-python --dest "$1" "$2" &&
        tar --extract --strip-components=1 --directory "$1/kafka-python" --file "$1"/kafka_python-*.tar.gz &&
        touch "$1/kafka-python/test/__init__.py" &&
        echo 'ExternalService = SpawnedService = lambda *_: None' >"$1/kafka-python/test/service.py"
}

# Go must update the module's go.mod, so the tests are compiled in a copy.
install_kafka_go_suite() {
    go mod download "$2" &&
        cp -R --no-preserve=mode "$(go list -m -f '{{.Dir}}' "$2")" "$1/kafka-go" &&
        go test -C "$1/kafka-go" -mod=mod -vet=off -c -o "$1/kafka-go.test" .
}

# Each test class starts its own cluster, with cluster.py.
run_part() {
    KAFKA_TOOLS="$tools" TMPDIR="$work" isolated "$tools/python/bin/python3" -m unittest --verbose "${test_flags[@]}" \
        "clients.kafka_checks.test_$1"
}

benchmark() {
    if [[ " $* " != *" --help "* ]]; then
        build_suite
        "$root/scripts/test-suite" kafka --only java --install >&2
    fi
    KAFKA_JARS="$tools/java" qa kafka_benchmark "$@"
}
