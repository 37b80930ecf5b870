# shellcheck shell=bash disable=SC2034,SC2154
# Tests the benchmark `scripts/bench suite progress`, which measures whether clients keep working while a node is slow,
# partitioned or restarted. The flags after `--` are those of unittest.
#
# Parts:
#   history  the benchmark's analysis, on known-bad histories

services=(broker coordinator gateway replica)
all_parts=(history)

ci_steps() {
    step full progress-history programs "The analysis of the progress benchmark" scripts/test-suite progress
}

run_part() { with_programs python3 -m unittest "${test_flags[@]}" "clients.progress.test_$1"; }

benchmark() {
    # shellcheck source=scripts/lib/suite_runner.sh
    source "$root/scripts/lib/suite_runner.sh"
    install_python_packages "$tools/python" boto3==1.45.15 botocore==1.45.15 confluent-kafka==2.16.2 dnspython==2.9.2 \
        durable-streams==0.1.0 etcd-sdk-python==0.0.7 grpcio==1.86.1 httpx==0.29.0 nats-py==2.17.0 pika==1.5.2 \
        protobuf==7.37.1 py-consul==1.9.0 redis==8.2.1 || die "cannot install the client libraries"
    if [[ " $* " != *" --help "* && " $* " != *" -h "* ]]; then
        has_programs cc ip nsenter tc unshare || die "install a C compiler, iproute2 and util-linux"
        build_suite
    fi
    # The AWS SDK must not look for credentials or a region in the EC2 instance metadata.
    AWS_EC2_METADATA_DISABLED=true with_programs "$tools/python/bin/python3" -m clients.progress "$@"
}
