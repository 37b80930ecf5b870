# shellcheck shell=bash disable=SC2034,SC2154
# Upgrades three nodes of each service from the latest release, with tokens, by the steps of docs/operations/upgrades.md.
# Clients of every protocol write and read throughout. Builds that release, unless OTHER_VERSION_BIN has its programs.
# The flags after `--` are those of unittest.
#
# Parts:
#   history    the checks of the other parts, on known-bad histories
#   protocols  an upgrade, followed by a rolling restart; and a rollback before the last node of each service
#   shards     a replica store with two groups, which moves slots after each node

services=(broker coordinator gateway replica)
all_parts=(history protocols shards)

install_tool() {
    install_python_packages "$tools/python" boto3==1.45.15 botocore==1.45.15 confluent-kafka==2.16.2 dnspython==2.9.2 \
        durable-streams==0.1.0 etcd-sdk-python==0.0.7 etcd3gw==2.8.0 grpcio==1.86.1 httpx==0.29.0 httpx-sse==0.4.3 \
        nats-py==2.17.0 pika==1.5.2 protobuf==7.37.1 py-consul==1.9.0 redis==8.2.1
}

run_part() {
    if [ "$1" != history ]; then
        # shellcheck source=scripts/lib/releases.sh
        source "$root/scripts/lib/releases.sh"
        OTHER_VERSION_BIN=$(build_release "$latest_release")
        export OTHER_VERSION_BIN
    fi
    # The AWS SDK must not look for credentials or a region in the EC2 instance metadata.
    AWS_EC2_METADATA_DISABLED=true TMPDIR="$work" isolated "$tools/python/bin/python3" -W ignore::ResourceWarning \
        -m unittest --verbose "${test_flags[@]}" "clients.upgrade.test_$1"
}
