# shellcheck shell=bash disable=SC2034,SC2154
# Fails over PostgreSQL under Patroni, with three coordinators in place of etcd. Needs root and Debian's postgresql.

services=(coordinator)
all_parts=(failover)

ci_steps() {
    step full patroni "programs postgresql" "A PostgreSQL failover under Patroni, through etcd's API" \
        scripts/test-suite patroni
}

# Only checks the requirements. The user postgres runs Patroni, and may be unable to read the target directory.
install_tool() {
    local installed=(/usr/lib/postgresql/*/bin)
    postgres=${installed[-1]}
    [ "$(id -u)" = 0 ] || { echo "running PostgreSQL as its own user needs root" >&2; return 1; }
    if [ ! -d "$postgres" ] || ! id postgres >/dev/null 2>&1; then
        echo "PostgreSQL is not installed; on Debian: apt-get install postgresql" >&2
        return 1
    fi
}

stop_databases() {
    pkill -KILL -f "patroni $work/" 2>/dev/null || true
    pkill -KILL -f "postgres -D $work/" 2>/dev/null || true
}

# The subshell keeps its trap apart from that of the runner.
fail_over() (
    trap stop_databases EXIT
    chmod 755 "$work"
    # The user postgres must be able to run this Python too.
    PATH="/usr/bin:$PATH" install_python_packages "$work/venv" 'patroni[etcd3,psycopg3]==4.1.6' 'psycopg[binary]' ||
        { skip "Patroni cannot be installed from PyPI" && exit; }
    TEST_LAUNCHER=$(find_launcher) \
        "$work/venv/bin/python" "$suite/patroni_failover.py" "$work" "$postgres" "$cluster_dir" "$COORDINATOR_PORTS"
)

run_part() {
    use_three_coordinators
    fail_over
}
