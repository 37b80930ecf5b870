# shellcheck shell=bash disable=SC2034,SC2154
# Archives three nodes with tokens under load, destroys data, restores to just before that, compares, and goes on using
# the restored cluster and its archive. The flags after `--` are those of unittest, such as `-k broker`.
#
# Parts:
#   failover  each service through a kill of its leader; with --short only the coordinator
#   crashes   each service while the archiver is killed at random
#   s3        each service into SeaweedFS, which is paused and killed; needs micromamba
#   loss      kills all nodes, and prints the age of the oldest acknowledged write that the archive lacks
#   commands  errors, signals, metrics, and the archive of an earlier release

services=(backup broker coordinator replica)
all_parts=(failover crashes s3 loss commands)
short_parts=(failover)

ci_steps() {
    step default backup-short programs "A restore to the moment before a mistake" scripts/test-suite backup --short
    step full backup "programs clients:backup:s3" "Continuous backups of all services, with faults" scripts/test-suite backup
}

install_tool() {
    [ "$1" != s3 ] || find_conda_package seaweedfs 4.18
}

run_part() {
    TMPDIR="$work" isolated python3 -m unittest --verbose ${short:+-k coordinator} "${test_flags[@]}" \
        "clients.backup_checks.test_$1"
}
