#!/bin/sh
# Runs the exhaustive check once with each planted bug and expects that it finds the bug. Prints the histories with -v. Run from
# anywhere; needs cargo. Ends with "N passed, M failed", and with status 1 if a bug was not found.
set -eu
cd "$(dirname "$0")"
passed=0
failed=0
# Left out: bugs of the log store and of copied writers, since the exhaustive check simulates neither.
bugs=$(sed -n 's/^ *\([A-Za-z]*\),$/\1/p' src/planted.rs | sed 's/\B[A-Z]/-&/g' | tr '[:upper:]' '[:lower:]')
for bug in $(echo "$bugs" | grep -v -e remove-before-begun -e trust-copies); do
    if output=$(LAKEBASE_PLANTED_BUG=$bug cargo test --locked --quiet --workspace --features consensus/planted-bugs --test exhaustive -- --nocapture 2>&1); then
        echo "$output" | sed -n "s/^.*found that/$bug: found that/p"
        if echo "$output" | grep -q 'found that'; then passed=$((passed + 1)); else echo "$bug: no check looked for it"; failed=$((failed + 1)); fi
        [ "${1:-}" != -v ] || echo "$output"
    else
        echo "$bug: NOT FOUND"
        echo "$output"
        failed=$((failed + 1))
    fi
done
echo "$passed passed, $failed failed"
[ "$failed" = 0 ] && [ "$passed" -gt 0 ]
