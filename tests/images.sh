#!/usr/bin/env bash
# The images are built twice from nothing: all files have the same contents, rights and owners, so that a difference between two
# releases is one of what went into them. `make images-twice` runs it; it needs docker and some minutes.
set -euo pipefail
cd "$(dirname "$0")/.."
export LAKEBASE_REGISTRY=lakebase-twice LAKEBASE_DOCKER_BUILD=--no-cache
lists=$(mktemp -d)
trap 'rm -rf "$lists"; docker image rm --force $LAKEBASE_REGISTRY/{engine-postgis,engine,operator,lakehouse}:{first,second} >/dev/null 2>&1' EXIT

list() { # list IMAGE: each file. Those that docker itself puts there are the same without a network.
  docker run --rm --network none --hostname image --user 0 --entrypoint sh "$1" -euc '
    find / -xdev -printf "%p %M %U:%G %l\n" | sort
    find / -xdev -type f -print0 | sort -z | xargs -0 sha256sum'
}

for tag in first second; do
  LAKEBASE_IMAGE_TAG=$tag scripts/images
done
passed=0 failed=0
for image in engine engine-postgis operator lakehouse; do
  for tag in first second; do
    list "$LAKEBASE_REGISTRY/$image:$tag" > "$lists/$tag"
  done
  echo "images: $image has $(wc -l < "$lists/first") lines to compare"
  if diff "$lists/first" "$lists/second"; then
    passed=$((passed + 1))
  else
    failed=$((failed + 1))
  fi
done
echo "$passed passed, $failed failed"
[ "$failed" = 0 ]
