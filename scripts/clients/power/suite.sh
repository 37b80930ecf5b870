# shellcheck shell=bash disable=SC2034,SC2154
# Cuts the power of a replica node, which loses what it has not synced. Needs Linux and a C compiler. POWER_SEED selects
# other writes and other torn pages. The flags after `--` are those of unittest.
#
# Parts:
#   cuts     cuts at each sync of a checkpoint, and inside writes that span log entries
#   checker  the same checks on known-bad runs

services=(replica)
all_parts=(cuts checker)

ci_steps() {
    step full power programs "Power cuts during the replica's checkpoints and long writes" scripts/test-suite power
}

install_tool() { has_programs cc && install_python_packages "$tools/python" redis==8.2.1; }

run_part() {
    TMPDIR="$work" isolated "$tools/python/bin/python3" -m unittest --verbose "${test_flags[@]}" "clients.power.test_$1"
}
