# Calls only make targets, so that everything here runs the same way on a developer's machine.
name: ci
on:
  push: {branches: [main]}
  pull_request:
permissions: {contents: read}
env: {CARGO_INCREMENTAL: "0"} # everything is built once
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        image: ["debian:12", "debian:13"]
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container:
      image: ${{ matrix.image }}
      # Tests mount small file systems, create PID namespaces, trace processes, and need process 1 to reap orphans. PostgreSQL's
      # parallel queries need more shared memory than docker's 64 MB.
      options: --privileged --init --shm-size 2g
    steps:
      # bzip2 unpacks micromamba, and Node.js needs libatomic.
      - run: apt-get update && apt-get install --yes --no-install-recommends git make ca-certificates bzip2 libatomic1
      - uses: actions/checkout@v5
      # The checkout belongs to the runner's user, not the container's, and tests run git in it.
      - run: git config --global --add safe.directory "$PWD"
      - run: make demo # first, as a new user would run it: the demo does its own set-up
      - uses: ./.github/actions/toolchains
      - run: make test ONLY="all api-server soak-slice"
      - run: make lint
      - run: make docs
  e2e:
    runs-on: ubuntu-24.04 # has docker, kind and kubectl; a container would not reach kind's API server
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/toolchains
      - run: make e2e-ci
      - uses: actions/upload-artifact@v6
        if: ${{ failure() }}
        with: {name: kubernetes, path: build/test/e2e, if-no-files-found: ignore} # state after a failure: docs/internals/testing.md
