# The programs that Debian and Ubuntu have only in older releases. `make setup` gets the others: Rust as engine/rust-toolchain.toml
# names it, and Python 3.14 and 3.15.
name: toolchains
description: Puts GCC 16, Go 1.27 and Node.js 26 on PATH, and Java 25 with Maven 3.10 if asked
inputs:
  java: {description: Whether tests that need Java will run, default: "false"}
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        environment-name: gcc
        create-args: --channel conda-forge gcc_impl_linux-64=16
        init-shell: none
    # conda-forge's GCC is made to use the system's headers and libraries. Its file `specs` would give every program an rpath.
    - shell: bash
      run: |
        prefix=$MAMBA_ROOT_PREFIX/envs/gcc bin=$RUNNER_TEMP/gcc system=x86_64-linux-gnu
        rm "$prefix"/lib/gcc/*/*/specs
        mkdir "$bin"
        printf '#!/bin/sh\nexec %s --sysroot=/ -B/usr/lib/%s -idirafter /usr/include/%s "$@"\n' \
          "$prefix/bin/x86_64-conda-linux-gnu-gcc" "$system" "$system" > "$bin/cc"
        chmod +x "$bin/cc"
        ln -s cc "$bin/gcc"
        echo "$bin" >> "$GITHUB_PATH"
    - uses: actions/setup-go@v6
      with: {go-version-file: tests/linearizable/checker/go.mod, cache: false}
    - uses: actions/setup-node@v6
      with: {node-version: 26}
    - uses: actions/setup-java@v5
      if: ${{ inputs.java == 'true' }}
      with: {distribution: temurin, java-version: 25}
    - uses: stCarolas/setup-maven@v5
      if: ${{ inputs.java == 'true' }}
      with: {maven-version: 3.10.3}
