#!/usr/bin/env bash
# The object store's tests once more with real servers, which the rust suite does without: S3 (scripts/s3-server) and Azure
# (scripts/azure-server), unless LAKEBASE_TEST_S3_URL or LAKEBASE_TEST_AZURE_URL names another one. Run with build/env.sh sourced.
set -euo pipefail
top=$(cd "$(dirname "$0")/.." && pwd)
servers=$(mktemp -d)
trap '"$top/scripts/s3-server" stop "$servers/s3"; "$top/scripts/azure-server" stop "$servers/azure"; rm -rf "$servers"' EXIT
# Free ones: another run may be under way on this machine, and one that was killed leaves its servers behind.
read -r s3 azure < <(PYTHONPATH=$top/tests python -c 'from lakebase_testing.ports import free_port; print(free_port(), free_port())')
export LAKEBASE_S3_PORT=${LAKEBASE_S3_PORT:-$s3} LAKEBASE_AZURE_PORT=${LAKEBASE_AZURE_PORT:-$azure}

serve() { # serve SERVICE: puts its LAKEBASE_TEST_..._URL into the environment.
  local service=$1 variable=LAKEBASE_TEST_${1^^}_URL environment
  if [ -z "${!variable:-}" ]; then
    environment=$("$top/scripts/${service,,}-server" start "$servers/${service,,}")
    eval "$environment"
  fi
  echo "object-store: $service at ${!variable}"
}
serve S3
serve Azure
cd "$top/engine"
# Of the whole workspace, as the rust suite builds them: by itself the crate would be built with other features, and all that it needs.
tests=(cargo test --locked --workspace --test all)
if [[ ${AWS_ENDPOINT_URL:-} = http://* && ${AZURE_STORAGE_ENDPOINT:-} = http://* ]]; then
  # The tests open some 200 clients, and each would parse all root certificates of the system. Cargo may need them to download.
  "${tests[@]}" --quiet --no-run
  export SSL_CERT_FILE=/dev/null SSL_CERT_DIR=$servers
fi
"${tests[@]}" -- objects:: shards:: wire::
