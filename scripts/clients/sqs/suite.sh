# shellcheck shell=bash disable=SC2034,SC2154
# Runs clients that were written for SQS against a broker.
#
# Parts:
#   boto3       the AWS SDK for Python
#   celery      a Celery worker; the short form leaves it out
#   javascript  the JavaScript SDK v3 and sqs-consumer; needs Node.js 26 or later and npm

services=(broker)
all_parts=(boto3 celery javascript)
short_parts=(boto3 javascript)
cluster='nodes = [{ service = "broker" }]'

ci_steps() {
    concurrent_step default sqs-client "programs clients:sqs:boto3" "The SQS API with boto3" \
        scripts/test-suite sqs --only boto3
    step full sqs "programs npm" "All SQS clients" scripts/test-suite sqs
}

install_tool() {
    local boto3=(boto3==1.45.15 botocore==1.45.15)
    case "$1" in
        boto3) install_python_packages "$tools/boto3" "${boto3[@]}" ;;
        celery) install_python_packages "$tools/celery" "${boto3[@]}" 'celery[sqs]==5.7.0' kombu==5.7.0 ;;
        javascript)
            npm_config_engine_strict=true \
                install_node_packages "$tools/node" @aws-sdk/client-sqs@3.1197.0 sqs-consumer@15.0.5
            ;;
    esac
}

run_part() {
    # The SDKs must not look for credentials or a region in the EC2 instance metadata.
    export AWS_EC2_METADATA_DISABLED=true
    # Celery would take the URL of the native API for that of its broker.
    unset BROKER_URL
    if [ "$1" = javascript ]; then
        # Node.js resolves imports relative to the script.
        cp "$suite/sqs_javascript.mjs" "$tools/node"
        node "$tools/node/sqs_javascript.mjs" "$BROKER_PORT"
    else
        PYTHONDONTWRITEBYTECODE=1 "$tools/$1/bin/python" "$suite/sqs_$1.py" "$BROKER_PORT"
    fi
}
