# shellcheck shell=bash disable=SC2034,SC2154
# Runs Consul's clients against the coordinator. The flags after `--` are those of the Go tests.
#
# Parts:
#   command       the consul command
#   go            the Go client: keys, sessions, locks, services, health checks, watch plans and tokens
#   python        py-consul and python-consul2
#   dns           dnspython
#   resolvers     HAProxy, nginx and Unbound with 100 instances; they must be on PATH
#   opentofu      OpenTofu with a state that needs several keys
#   prometheus    Prometheus with consul_sd_configs
#   traefik       Traefik with the consulCatalog provider
#   registry      one registry behind Consul's API, the native API and the gateway
#   datacenters   HTTP and DNS lookups in another datacenter, and their traces
#   locks         histories of a lock while the leader is killed, paused and partitioned
#   patroni       a PostgreSQL failover under Patroni
#   differential  the same random requests, sent to the coordinator and to Consul
#
# --short   runs fewer faults and seeds, and leaves out Patroni and the slowest tests
# --consul  runs the same checks against Consul, to show that they expect Consul's behavior
#
# Needs Linux, Go, Python and micromamba; `patroni` also needs user namespaces.
# The benchmark measures three coordinators and three Consul 1.7.3 servers; see scripts/bench-consul.

services=(coordinator gateway)
all_parts=(command go python dns resolvers opentofu prometheus traefik registry datacenters locks patroni differential)
short_parts=(command go python dns resolvers opentofu prometheus traefik registry datacenters locks differential)
original=consul

ci_steps() {
    concurrent_step default consul-client "programs clients:consul:python" "Consul's API with its Python clients" \
        scripts/test-suite consul --only python
    step full consul "programs go haproxy nginx unbound" \
        "All Consul clients, and the differential test against Consul" scripts/test-suite consul
}

install_dnspython() { install_python_packages "$tools/dnspython" dnspython==2.9.2; }

# Puts PostgreSQL's programs first on PATH: Debian's if they are installed, and otherwise those of conda-forge.
find_postgres() {
    local installed=(/usr/lib/postgresql/*/bin/initdb)
    if [ -x "${installed[-1]}" ]; then
        PATH="$(dirname "${installed[-1]}"):$PATH"
    else
        find_conda_package postgresql 17
    fi
}

is_go_test() { [[ $1 != python && $1 != differential ]]; }

install_tool() {
    ! is_go_test "$1" || build_go_checks || return
    case "$1" in
        command) find_consul ;;
        python)
            # Each client has its own environment, because both provide the module `consul`.
            install_python_packages "$tools/py-consul" py-consul==1.9.0 &&
                install_python_packages "$tools/python-consul2" python-consul2==0.1.5
            ;;
        dns) install_dnspython ;;
        resolvers) PATH="$PATH:/usr/sbin" && has_programs haproxy nginx unbound ;;
        opentofu) find_conda_package opentofu 1.11 ;;
        prometheus) find_conda_package prometheus 2.34 ;;
        traefik) find_conda_package traefik 3.7 ;;
        patroni)
            find_postgres &&
                install_python_packages "$tools/patroni" 'patroni[consul,psycopg3]==4.1.6' 'psycopg[binary]'
            ;;
        differential) find_consul && install_dnspython ;;
    esac
}

# Joins the parts that are Go tests into one, so that other tests run while Prometheus waits for its timers.
join_go_parts() {
    local part joined="" others=()
    for part in "${runnable[@]}"; do
        if is_go_test "$part"; then joined+="${joined:+,}$part"; else others+=("$part"); fi
    done
    runnable=(${joined:+"$joined"} "${others[@]}")
}

prepare_run() {
    # The clients would take these for their own settings.
    unset "${!CONSUL_@}"
    [ -z "$short" ] || join_go_parts
    [ -z "$against_original" ] || find_consul || die "cannot install Consul"
}

# run_python_client ENVIRONMENT
run_python_client() {
    local client=("$tools/$1/bin/python3" -B "$suite/python/http_client.py")
    if [ -n "$against_original" ]; then
        run_against_original "${client[@]}"
    else
        use_cluster 'nodes = [{ service = "coordinator", listeners = ["consul.listen"] }]'
        timeout 300 "${client[@]}" "$CONSUL_LISTEN"
    fi
}

# run_part PART[,PART...]
run_part() {
    case "$1" in
        differential)
            cd "$suite" || return
            TMPDIR="$work" with_programs "$tools/dnspython/bin/python3" -m differential --seeds "$seeds"
            ;;
        python)
            run_python_client py-consul
            run_python_client python-consul2
            ;;
        *) run_go_checks "(?i)^Test(${1//,/|})" -test.parallel 4 -tools "$tools" -python-scripts "$suite/python" ;;
    esac
}

benchmark() {
    if [[ " $* " != *" --help "* ]]; then
        command -v wrk >/dev/null || die "wrk is not on PATH; on Debian: apt-get install wrk"
        build_targets --bin=quartet{,-coordinator}
        find_consul || die "cannot install Consul"
    fi
    qa consul_benchmark "$@"
}
