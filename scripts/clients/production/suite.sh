# shellcheck shell=bash disable=SC2034,SC2154
# Runs the commands of docs/operations/production.md as written. Each host is a container with its own network
# namespace, systemd and SSH server. Needs root, systemd-nspawn, debootstrap, iproute2, rsync and ssh.
#
# Parts:
#   page      the page, then doctor, a client of each protocol, a trace, rotations under load, archives and a new host
#   compose   the commands of containers.md, with a stand-in for Docker that runs deploy/compose.host.yaml
#   released  the units with the configuration files and the drop-in of release 0.3.0

services=(backup broker coordinator gateway replica)
all_parts=(page compose released)

ci_steps() {
    step full production "programs debootstrap go test-hosts" "The production page on three hosts with systemd" \
        scripts/test-suite production
}

install_host_image() {
    [ ! -e "$tools/image/complete" ] || return 0
    rm -rf --one-file-system "$tools/image"
    # The programs need the C library of this machine's release.
    unshare --mount debootstrap --variant=minbase --include=systemd,dbus,openssh-server,rsync,procps,ca-certificates \
        "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" "$tools/image" >"$tools/image.log" 2>&1 ||
        { tail -n 5 "$tools/image.log" >&2 && return 1; }
    touch "$tools/image/complete"
}

install_tool() {
    [ "$(id -u)" -eq 0 ] || { echo "the hosts need root" >&2 && return 1; }
    has_programs debootstrap ip rsync ssh systemd-nspawn && install_host_image || return
    install_python_packages "$tools/python" boto3==1.45.15 botocore==1.45.15 confluent-kafka==2.16.2 \
        durable-streams==0.1.0 etcd-sdk-python==0.0.7 grpcio==1.86.1 httpx==0.29.0 nats-py==2.17.0 pika==1.5.2 \
        protobuf==7.37.1 py-consul==1.9.0 redis==8.2.1 || return
    case "$1" in
        page) jaeger=$("$root/scripts/jaeger" --program) ;;
        compose) find_conda_package docker-compose 5.5 ;;
    esac
}

# stage_installation DIRECTORY: writes the files that the packages add to a host, except for the programs.
stage_installation() {
    local service
    # shellcheck source=scripts/lib/units.sh
    source "$root/scripts/lib/units.sh"
    umask 022
    for service in "${services[@]}"; do
        stage_unit "$service" "$1/usr/local/lib/systemd/system" /usr/local quartet
        [ "$service" = backup ] || stage_configuration "$service" "$1/etc/quartet"
    done
    stage_unit_script "$1/usr/local" quartet
}

run_part() {
    local cgroup status=0
    stage_installation "$work/$1/installation"
    cgroup=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) || die "the hosts need cgroup v2"
    cgroup=$(mktemp -d "$cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/quartet-hosts.XXXXXX")
    # The kernel ends every process, mount and network device of these namespaces with their first process.
    with_programs timeout --foreground --signal KILL 20m unshare --net --pid --fork --kill-child --mount-proc \
        "$tools/python/bin/python3" -u -m clients.production "$1" --work "$work/$1" --image "$tools/image" \
        --programs "$bin" --cgroup "$cgroup" --jaeger "${jaeger:-}" || status=$?
    eventually 30 find "$cgroup" -depth -type d -delete || die "cannot remove $cgroup"
    return "$status"
}
