#!/usr/bin/env bash
# Redo, metadata and shard state against servers of earlier minor releases and their recoveries, whose WAL differs. Run from the top with build/env.sh sourced.
#
# A mirror keeps earlier releases in its pool for as long as it likes: one that has none is skipped by name. So is every release on a
# machine with its own PostgreSQL, which lacks the unpacked libraries. Any other failure fails.
set -euo pipefail
for version in "${@:?usage: tests/minors.sh VERSION...}"; do
  status=0
  bin=$(scripts/postgresql-minor "$version") || status=$?
  case $status in
    0) ;;
    66) echo "minors: $version skipped: the mirror does not have its packages any more"; continue ;;
    67) echo "minors: $version skipped: the tests use a PostgreSQL that set-up did not unpack"; continue ;;
    *) echo "minors: $version could not be installed, for the reason above" >&2; exit "$status" ;;
  esac
  echo "minors: $version"
  (
    cd engine
    export LAKEBASE_TEST_PG=$bin
    # Of the whole workspace, as the rust suite builds them: fewer crates would be built with other features, and all that they need.
    # Two positions for each recovery; `make soak` does many, on the newest release.
    LAKEBASE_RECOVERIES=2 cargo test --locked --workspace --test all -- consistency:: record_types:: files_of_a_server:: recoveries::
  )
done
