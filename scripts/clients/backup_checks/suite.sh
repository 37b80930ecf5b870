# shellcheck shell=bash disable=SC2034,SC2154
# Archives three nodes with tokens under load, destroys data, restores to just before that, compares, and goes on using
# the restored cluster and its archive. The flags after `--` are those of unittest, such as `-k broker`.
#
# Parts:
#   failover  each service through a kill of its leader; with --short only the coordinator
#   stall     each service while its leader is stopped with SIGSTOP
#   tls       each service with TLS for clients and between nodes; needs OpenSSL 3
#   shards    a sharded replica store, through a slot move and a failover
#   broker    a restored broker that grows to three nodes, webhooks, the cleaner and relocation
#   forced    each service through --force-new-cluster
#   upgrade   the two stores with one node of release 0.2.0; builds it, unless OTHER_VERSION_BIN has its programs
#   released  the archives of 0.3.0 restore, and upgraded and restored clusters continue them
#   rolling   each service through a rolling upgrade; builds the latest release, unless OTHER_VERSION_BIN has it
#   crashes   each service while the archiver is killed at random
#   s3        each service into SeaweedFS, which is paused and killed; needs micromamba
#   loss      kills all nodes, and prints the age of the oldest acknowledged write that the archive lacks
#   commands  errors, signals, metrics, and the archive of an earlier release
#   deployment  the role `archive`, and the age of the archive in metrics, `doctor` and the dashboard
#   partial   restores a topic, a queue and key prefixes into live nodes
#   partial_clients  the same with Redis and Kafka clients, with shards, and with large parts while nodes fail

services=(backup broker coordinator gateway replica)
all_parts=(failover stall tls shards broker forced upgrade released rolling crashes s3 loss commands deployment partial partial_clients)
short_parts=(failover partial)

ci_steps() {
    step default backup-short programs "A restore to the moment before a mistake" scripts/test-suite backup --short
    step full backup "programs git clients:backup:s3,broker,partial_clients" "Continuous backups of all services, with faults" scripts/test-suite backup
}

install_tool() {
    case $1 in
        s3) find_conda_package seaweedfs 4.18 ;;
        tls) has_programs openssl ;;
        broker) install_python_packages "$tools/kafka" confluent-kafka==2.16.2 ;;
        partial_clients) install_python_packages "$tools/python" confluent-kafka==2.16.2 redis==8.2.1 ;;
    esac
}

run_part() {
    local python=python3 filter=() release
    # A release that one part builds must not reach the next part.
    local -x OTHER_VERSION_BIN=${OTHER_VERSION_BIN:-}
    case $1 in
        failover) [ -z "$short" ] || filter=(-k coordinator) ;;
        partial_clients) python=$tools/python/bin/python3 ;;
        broker) python=$tools/kafka/bin/python3 ;;
        upgrade | rolling)
            # shellcheck source=scripts/lib/releases.sh
            source "$root/scripts/lib/releases.sh"
            release=$latest_release
            [ "$1" = rolling ] || release=0.2.0
            OTHER_VERSION_BIN=$(build_release "$release")
            ;;
    esac
    TMPDIR="$work" isolated "$python" -m unittest --verbose "${filter[@]}" "${test_flags[@]}" \
        "clients.backup_checks.test_$1"
}
