# Long runs, and randomised runs with fresh seeds each night. A failure prints the command that reproduces it.
name: nightly
on:
  schedule: [{cron: "17 2 * * *"}]
  workflow_dispatch:
permissions: {contents: read}
env: {CARGO_INCREMENTAL: "0"} # everything is built once
jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        run:
          - make sim PROFILE=release SEEDS=100000 FIRST=$(date +%s)000
          - make fuzz FUZZ_SECONDS=300
          - make soak
          - make soak-failover
          - make soak ONLY=soak-api-server
          - make bench # shared runners show only failures and trends; published figures come from an idle machine
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    container: {image: "debian:13", options: --privileged --init --shm-size 2g}
    steps:
      # bzip2 unpacks micromamba, and Node.js needs libatomic.
      - run: apt-get update && apt-get install --yes --no-install-recommends git make ca-certificates bzip2 libatomic1
      - uses: actions/checkout@v5
        with: {fetch-depth: 0} # soak-upgrade builds the last release
      - run: git config --global --add safe.directory "$PWD"
      - uses: ./.github/actions/toolchains
        with: {java: "true"}
      - run: make setup
      - run: ${{ matrix.run }}
      - uses: actions/upload-artifact@v6
        if: ${{ !cancelled() }}
        with:
          name: results-${{ strategy.job-index }}
          path: |
            build/bench
            build/fuzz
            build/test
          if-no-files-found: ignore
  advisories: # needs the network, so `make lint` checks only licences and sources
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - run: cargo install --locked cargo-deny
        working-directory: engine # for rust-toolchain.toml
      - run: cargo deny check
        working-directory: engine
  kubernetes:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0} # one scenario builds the last release
      - uses: ./.github/actions/toolchains
        with: {java: "true"}
      - run: make e2e
      - run: make images-twice
        if: ${{ !cancelled() }}
      - uses: actions/upload-artifact@v6
        if: ${{ !cancelled() }}
        with: {name: kubernetes, path: build/test/e2e, if-no-files-found: ignore} # state after a failure: docs/internals/testing.md
