# shellcheck shell=bash disable=SC2034,SC2154
# Runs Kafka's clients against a cluster of three brokers. The flags after `--` are those of unittest.
#
# Parts:
#   python  librdkafka and kafka-python: records, groups, administration, TLS and tokens
#   records librdkafka and kafka-python: compressed batches, timestamps, and the APIs that show single messages
#   quotas  librdkafka with a default retention and at a storage limit
#   scram   SCRAM with librdkafka and kafka-python, also while the tokens file changes
#   visibility  REST, SSE, subscriptions and webhooks beside the transactions of librdkafka
#   faults  an idempotent producer and a group while brokers are killed and paused, and after a restore
#   java    the Java client, also at a stalled leader, its command-line tools and Kafka Streams; needs Java 17 and Maven
#   go      franz-go; needs Go
#   node    KafkaJS; needs npm
#   groups  the consumer protocol with librdkafka, the Java client and franz-go under faults; needs Java, Maven and Go
#   transactions  librdkafka, the Java client and franz-go, under faults, in backups and on a full disk; needs Java and Go
#   mirror  MirrorMaker 2 from Kafka to the brokers, back, and between two clusters; needs Java 17 and Maven
#   streams a Kafka Streams application with exactly_once_v2 moves from Kafka, and survives faults; needs the same
#   upgrade a rolling upgrade; runs only if OTHER_VERSION_BIN is set, as scripts/test-upgrade does
#
# The benchmark measures the brokers' Kafka listener and Kafka 4.4 with the same Java client; see scripts/bench-kafka.

services=(broker)
all_parts=(python records quotas scram visibility faults java go node groups transactions mirror streams ${OTHER_VERSION_BIN:+upgrade})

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
        java) install_jars java ;;
        mirror | streams) install_jars java && install_jars mirrormaker ;;
        go) go build -C "$suite/go" -o "$tools/franz" . ;;
        groups) install_jars java && go build -C "$suite/go" -o "$tools/franz-member" ./member ;;
        transactions) install_jars java && go build -C "$suite/go" -o "$tools/franz-copier" ./copier ;;
        node) install_node_packages "$tools" kafkajs@2.2.4 ;;
    esac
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
