# shellcheck shell=bash disable=SC2034,SC2154
# Runs RabbitMQ's clients against three brokers, with default settings and with tokens and TLS. The flags after `--` are
# those of unittest. With --rabbitmq, the checks run against three nodes of RabbitMQ 4.2, which needs micromamba.
#
# Parts:
#   pika       pika: routing, confirms, consumers, dead letters, lifetimes and errors
#   consumers  pika: prefetch, single gets, ack timeouts, and exclusive, single active and preferred consumers
#   transactions  pika: commits, rollbacks and their errors, also through a stalled and a killed leader
#   faults     pika while a leader or the client's own broker is stalled, killed or stopped
#   lifetimes  temporary queues and conditional deletion, also through failures and a restore
#   scale      pika with 1,000 queues, 1,000 channels, 200 connections and a backlog of 100,000 messages
#   protocols  pika with curl, boto3 and librdkafka on the same queues and topics, in one trace; not for --rabbitmq
#   flower     Flower, with the queue lengths of the management API; not for --rabbitmq
#   differential  compares every result with that of RabbitMQ 4.2, for 2 seeds or AMQP_SEEDS; needs micromamba
#   soak       the clients of `scripts/chaos soak` through a stall and a kill, and their checks on known-bad histories
#   upgrade    a rolling upgrade; runs only if OTHER_VERSION_BIN is set, as scripts/test-upgrade does
#
# Each of these parts also sends a large batch, and continues through a stalled and a killed leader:
#   aio_pika   aio-pika, with its RPC pattern and robust connections
#   celery     two Celery workers with rpc:// results and remote control
#   node       amqplib; needs npm
#   go         amqp091-go; needs Go
#   java       the Java client, with automatic recovery; needs Java 25 and Maven
#   spring     Spring AMQP; needs Java 25 and Maven
#   jms        a Spring Boot JMS application, also on ActiveMQ; needs Java 25 and Maven; not for --rabbitmq
#
# The benchmark measures the brokers and RabbitMQ with the same Go client; see `scripts/bench suite amqp --help`.

services=(broker)
original=rabbitmq
all_parts=(pika consumers transactions faults lifetimes scale protocols flower differential soak aio_pika celery node go java spring jms ${OTHER_VERSION_BIN:+upgrade})

ci_steps() {
    concurrent_step default amqp-client "programs openssl clients:amqp:pika" "The AMQP listener with pika" \
        scripts/test-suite amqp --only pika
    step full amqp "programs go npm java openssl" "All AMQP clients, and their faults" scripts/test-suite amqp
}

# Puts rabbitmq-server and Erlang on PATH, unless RabbitMQ 4 is there already.
find_rabbitmq() {
    local server
    if server=$(command -v rabbitmq-server); then
        ! compgen -G "$(dirname "$(realpath "$server")")/../plugins/rabbit-4.*" >/dev/null || return 0
    fi
    find_conda_package rabbitmq-server 4.2.5
}

# Compiles the same application once for each provider.
install_jms() {
    local profile sources="$suite/jms" built="$tools/jms"
    rm -rf "$built"
    for profile in activemq rabbitmq server; do
        mvn --quiet --batch-mode --file "$sources" --activate-profiles "$profile" dependency:copy-dependencies \
            -DoutputDirectory="$built/$profile" || return
    done
    javac -cp "$built/activemq/*" -d "$built/activemq" "$sources"/shop/*.java &&
        javac -cp "$built/rabbitmq/*" -d "$built/rabbitmq" "$sources"/shop/*.java "$sources/QuartetConfiguration.java" &&
        javac -cp "$built/server/*:$built/rabbitmq/*" -d "$built/server" "$sources"/{ActiveMqServer,MoveQueue,Backlog}.java
}

install_tool() {
    local pika=pika==1.5.2
    install_python_packages "$tools/python" "$pika" || return
    [ -z "$against_original" ] || find_rabbitmq || return
    case "$1" in
        differential) find_rabbitmq ;;
        protocols) install_python_packages "$tools/protocols" "$pika" boto3==1.45.15 confluent-kafka==2.16.2 ;;
        aio_pika) install_python_packages "$tools/aio_pika" aio-pika==10.2.11 ;;
        celery) install_python_packages "$tools/celery" celery==5.7.0 ;;
        flower) install_python_packages "$tools/flower" celery==5.7.0 flower==2.2.0 ;;
        node) install_node_packages "$tools" amqplib@2.4.6 ;;
        go) go build -C "$suite/go" -o "$tools/go/" ./client ./bench ;;
        java | spring)
            mvn --quiet --batch-mode --file "$suite/java" dependency:copy-dependencies -DoutputDirectory="$tools/java" &&
                javac -cp "$tools/java/*" -d "$tools/classes" "$suite"/java/*.java
            ;;
        jms) install_jms ;;
    esac
}

prepare_run() {
    local part comparable=()
    [ -n "$against_original" ] || return 0
    for part in "${runnable[@]}"; do
        case "$part" in protocols | flower | jms | upgrade) ;; *) comparable+=("$part") ;; esac
    done
    [ ${#comparable[@]} -gt 0 ] || die "none of these parts can run against RabbitMQ: ${parts[*]}"
    runnable=("${comparable[@]}")
}

# Each test class starts its own servers, with servers.py.
run_part() {
    local environment=python
    [ "$1" != protocols ] || environment=$1
    AMQP_RABBITMQ="$against_original" AMQP_SEEDS="${AMQP_SEEDS:-2}" AMQP_TOOLS="$tools" TMPDIR="$work" \
        isolated "$tools/$environment/bin/python3" -m unittest --verbose "${test_flags[@]}" "clients.amqp_checks.test_$1"
}

benchmark() {
    if [[ " $* " != *" --help "* ]]; then
        "$root/scripts/test-suite" amqp --only go --install >&2
        [[ " $* " == *" --alone "* ]] || find_rabbitmq || die "cannot install RabbitMQ"
        build_suite
    fi
    AMQP_TOOLS="$tools" isolated python3 -m clients.amqp_checks.benchmark "$@"
}
