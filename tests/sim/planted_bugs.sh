#!/usr/bin/env bash
# Proves that the simulator finds bugs: each planted bug must break a safety rule within the seeds of its world, and without
# any the same seeds must be clean. Prints "N passed, M failed" at the end.
set -euo pipefail

cd "$(dirname "$0")/../../engine"
export PATH="$PATH:$HOME/.cargo/bin"
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
# Bugs of the page side and of the stream have to show within the seeds of `make test`.
declare -A seeds=([log]=10000 [pages]=2000 [stream]=2000)
passed=0
failed=0
highest=1000

# Rules that each bug may break, after the name of its world: a lack of progress does not count as found.
declare -A rules=(
    [log/ack-before-flush]="lost commit|differ|served|never proposed|after ballot"
    [log/accept-stale-term]="fenced|lost commit|differ|after ballot"
    [log/forget-term-on-restart]="won twice|fenced|lost commit|differ|after ballot|two writers"
    [log/commit-older-term]="lost commit|differ|served|after ballot"
    [log/forget-promises]="stale read"
    [log/serve-incomplete-record]="no end of a record"
    [log/replaced-disk-votes]="lost commit|differ|after ballot"
    [log/begin-at-the-end]="object storage only up to"
    [log/serve-uncommitted]="served"
    [log/remove-before-begun]="does not start"
    [log/trust-copies]="two logs|lost commit|differ"
    [pages/remove-without-survey]="was removed, but|is missing, but"
    [pages/survey-ignores-claims]="was removed, but|is missing, but"
    [pages/survey-ignores-map-change]="was removed, but|is missing, but"
    [pages/survey-skips-new-heir]="was removed, but|is missing, but"
    [pages/release-at-start]="WAL was released"
    [pages/no-claim-check]="was removed, but|is missing, but|WAL was released"
    [pages/manifest-before-upload]="is missing, but"
    [pages/sweep-own-layers]="was removed, but|is missing, but"
    [pages/census-skips-branches]="was removed, but|is missing, but"
    [pages/census-skips-unmade]="was removed, but|is missing, but"
    [pages/census-skips-first-shards]="was removed, but|is missing, but"
    [pages/census-ignores-new-branches]="was removed, but|is missing, but"
    [pages/all-own-layers-are-private]="was removed, but|is missing, but"
    [pages/sweep-listed-branches]="serves without a manifest|kept files are lost"
    [stream/trust-created]="trusts a stray"
    [stream/trust-read]="trusts a stray"
    [stream/failed-is-created]="trusts a stray"
    [stream/prune-newest]="trusts a stray"
    [stream/follow-failed]="a stray"
    [stream/lend-unlisted]="two writers|too much is lost"
    [stream/ship-after-end]="follows End"
    [stream/ship-after-seal]="follows Seal"
    [stream/hide-gap]="a hole"
    [stream/any-seal-is-own]="two winners"
    [stream/end-after-cancel]="two writers"
    [stream/cancel-only-ended]="two writers"
    [stream/revive-after-start]="follows Seal"
    [stream/confirm-unwritten]="two winners"
    [stream/revive-keeps-number]="two writers"
    [stream/forget-leases]="two writers|too much is lost"
    [stream/lower-at-once]="two writers|too much is lost"
    [stream/lend-from-object]="two writers|too much is lost"
    [stream/lend-before-created]="two writers|too much is lost"
    [stream/lease-from-answer]="two writers|too much is lost"
    [stream/wait-without-margin]="two writers|too much is lost"
)

# A build with all bugs, of which `--planted` switches one on. A copy: another build of `sim` takes its place.
cargo build --locked --quiet --workspace --bin sim --features sim/planted-bugs
cp "${CARGO_TARGET_DIR:-target}/debug/sim" "$directory/sim"

for bug in "${!rules[@]}"; do
    world=${bug%/*}
    if output=$("$directory/sim" --world "$world" --planted "${bug#*/}" --safety --seeds "${seeds[$world]}" 2>/dev/null); then
        echo "FAILED $bug: not found within ${seeds[$world]} seeds"
        failed=$((failed + 1))
        continue
    fi
    found=$(grep -m 1 '^seed ' <<<"$output")
    if grep -qE "${rules[$bug]}" <<<"$found"; then
        echo "ok $bug: ${found:0:200}"
        passed=$((passed + 1))
        seed=$(sed -E 's/^seed ([0-9]+):.*/\1/' <<<"$found")
        highest=$((seed > highest ? seed : highest))
    else
        echo "FAILED $bug: another rule was broken than expected: $found"
        failed=$((failed + 1))
    fi
done

if output=$("$directory/sim" --seeds "$highest" 2>/dev/null); then
    echo "ok clean: $(head -n 1 <<<"$output")"
    passed=$((passed + 1))
else
    echo "FAILED clean: $(tail -n 2 <<<"$output")"
    failed=$((failed + 1))
fi
echo "$passed passed, $failed failed"
((failed == 0))
