# shellcheck shell=bash disable=SC2154
# The command `scripts/chaos soak`. docs/design/fault-testing.md describes the run.

soak() {
    local usage="usage: scripts/chaos soak [--minutes N] [--seed S] [--only SERVICE:FAULT,...] [--rest-only]"
    local minutes=20 seed=$((RANDOM * 32768 + RANDOM)) only="" protocols=(amqp kafka nats redis) protocol part
    while [ $# -gt 0 ]; do
        case $1 in
            -h | --help) echo "$usage" && return ;;
            --rest-only) protocols=() && shift && continue ;;
            --*=*) set -- "${1%%=*}" "${1#*=}" "${@:2}" && continue ;;
            --minutes) minutes=${2:-} ;;
            --seed) seed=${2:-} ;;
            --only) only=${2:-} ;;
            *) die "unknown argument $1; $usage" ;;
        esac
        [ -n "${2:-}" ] || die "$1 needs a value; $usage"
        shift 2
    done
    [[ $minutes =~ ^[0-9]{1,6}$ && $seed =~ ^[0-9]{1,18}$ ]] || die "--minutes and --seed take whole numbers; $usage"
    [ -n "$built" ] || build
    [ -z "$only" ] || export SOAK_ONLY=$only
    for protocol in "${protocols[@]}"; do
        part=python
        [ "$protocol" != amqp ] || part=pika
        scripts/test-suite "$protocol" --only "$part" --install >/dev/null
        export "SOAK_${protocol^^}_PYTHON=$(realpath "$target")/tools/$protocol-clients/python/bin/python3"
    done
    if [ ${#protocols[@]} -gt 0 ]; then
        scripts/test-kafka --only java --install >/dev/null
        KAFKA_TOOLS=$(realpath "$target")/tools/kafka-clients
        export KAFKA_TOOLS
    fi
    echo "seed $seed, $minutes minutes"
    SOAK_MINUTES=$minutes QUARTET_SIM_SEED=$seed cargo_test --quiet --workspace --test faults -- \
        --ignored --nocapture --exact soak::mixed_faults_keep_services_safe_and_live ||
        die "the run failed; to repeat it: scripts/chaos soak --minutes $minutes --seed $seed${only:+ --only $only}"
}
