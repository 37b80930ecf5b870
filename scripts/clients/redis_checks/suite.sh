# shellcheck shell=bash disable=SC2034,SC2154
# Runs Redis's clients against three replica nodes with tokens. The flags after `--` are those of unittest.
#
# Parts:
#   python        redis-py: pipelines, locks, failover, limits, TLS and tokens
#   differential  compares every reply with that of Redis, for 20 seeds or with --short for 2; needs micromamba
#   operations    redis-cli, `quartet replica import-redis` and a restore; needs micromamba
#   frameworks    Django, django-redis, Flask-Session, Flask-Caching and limits
#   queues        a reliable queue with 500 workers through a stall of the primary, Dramatiq and Django Channels
#   pubsub        Celery, the Socket.IO adapter and Channels' Pub/Sub layer through a pause of the primary; needs npm
#   rq            RQ, with 10 workers through a stall of the primary
#   bullmq        BullMQ: every kind of job, and 10,000 jobs through a stall of the primary; needs npm
#   job_queues    Sidekiq and BullMQ through a kill of the primary; needs npm, ruby-sidekiq and ruby-hiredis
#   socketio_streams  20 Socket.IO servers with the adapter for streams, through a stall of the primary; needs npm
#   soak          the clients of `scripts/chaos soak` through two failovers, and their checks on known-bad histories
#   node          ioredis, node-redis, connect-redis, redlock and two rate limiters; needs npm
#   go            go-redis; needs Go
#   java          Lettuce and Redisson through Sentinel; needs Java 25 and Maven
#   exporter      redis_exporter during eviction; needs Go
#   upgrade       a rolling upgrade; runs only if OTHER_VERSION_BIN is set, as scripts/test-upgrade does
#   collection_upgrade  the same from 0.3.0 or later, while a large sorted set, list and stream change
#
# The benchmark measures the replica's Redis listener and Redis 8.8; see scripts/bench-redis.

services=(replica coordinator)
all_parts=(python differential operations frameworks queues pubsub rq bullmq socketio_streams soak node go java exporter
    job_queues ${OTHER_VERSION_BIN:+upgrade})
extra_parts=(collection_upgrade)
short_parts=("${all_parts[@]}")

ci_steps() {
    # Beside other steps, its primary could lose the lease.
    step default redis-client "programs openssl clients:redis:differential" \
        "The Redis listener with redis-py, and next to Redis" scripts/test-suite redis --only python,differential --short
    step full redis "programs go npm java openssl sidekiq" "All Redis clients and frameworks, and the import" \
        scripts/test-suite redis
}

has_sidekiq() { ruby -r sidekiq -r hiredis -e "" 2>/dev/null; }

install_tool() {
    install_python_packages "$tools/python" redis==8.2.1 || return
    case "$1" in
        differential | operations) find_redis_server ;;
        frameworks) install_python_packages "$tools/frameworks" redis==8.2.1 django==6.1.4 django-redis==7.0.0 \
            flask==3.1.3 flask-caching==2.5.1 flask-session==0.8.0 limits==5.8.0 ;;
        queues) install_python_packages "$tools/queues" redis==8.2.1 channels-redis==4.3.0 dramatiq==2.2.1 ;;
        pubsub)
            install_python_packages "$tools/pubsub" redis==8.2.1 celery==5.7.0 channels-redis==4.3.0 packaging==26.4 &&
                install_node_packages "$tools/socket-io" @socket.io/redis-adapter@8.3.0 ioredis@6.2.0 redis@6.4.0 \
                    socket.io@4.8.4 socket.io-client@4.8.4
            ;;
        rq) install_python_packages "$tools/rq" redis==8.2.1 rq==3.1.0 ;;
        bullmq) install_node_packages "$tools/bullmq" bullmq@6.9.14 ioredis@6.2.0 ;;
        job_queues) has_sidekiq && install_tool bullmq ;;
        socketio_streams) install_node_packages "$tools/socketio_streams" @socket.io/redis-streams-adapter@0.3.1 \
            ioredis@6.2.0 socket.io@4.8.4 socket.io-client@4.8.4 ;;
        go) go build -C "$suite/go" -o "$tools/go-redis" . ;;
        exporter) GOBIN="$tools" go install github.com/oliver006/redis_exporter@v1.74.0 ;;
        java) mvn --quiet --batch-mode --file "$suite/java" dependency:copy-dependencies -DoutputDirectory="$tools/java" ;;
        node) install_node_packages "$tools" connect-redis@11.0.0 express@5.3.0 express-rate-limit@8.7.6 \
            express-session@1.19.0 ioredis@6.2.0 rate-limit-redis@6.0.2 rate-limiter-flexible@11.10.0 redis@6.4.0 \
            redlock@4.2.0 ;;
    esac
}

# Each test class starts its own cluster, with cluster.py.
run_part() {
    local environment=python
    case "$1" in frameworks | pubsub | queues | rq) environment=$1 ;; esac
    REDIS_SEEDS="$seeds" REDIS_TOOLS="$tools" TMPDIR="$work" isolated "$tools/$environment/bin/python3" \
        -m unittest --verbose "${test_flags[@]}" "clients.redis_checks.test_$1"
}

benchmark() {
    local needed=python
    [[ "$*" == *--only* && "$*" != *bullmq* ]] || needed=bullmq
    [[ "$*" != *sidekiq* ]] || has_sidekiq || die "cannot load Sidekiq; install ruby-sidekiq and ruby-hiredis"
    "$root/scripts/test-suite" redis --only "$needed" --install >&2
    find_redis_server || die "cannot install Redis"
    [[ " $* " == *" --help "* ]] || build
    REDIS_TOOLS="$tools" isolated "$tools/python/bin/python3" -m clients.redis_checks.benchmark "$@"
}
