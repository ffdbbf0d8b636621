# Builds a tagged version and pushes it to GitHub's registry. The release stays a draft until a maintainer has tried it
# (docs/internals/release.md).
name: release
on:
  push: {tags: ["v*"]}
permissions: {contents: write, packages: write}
jobs:
  # The system that links a program decides the oldest glibc that runs it, so all that goes into a wheel is compiled here.
  programs:
    runs-on: ubuntu-24.04
    container: debian:12
    permissions: {contents: read}
    timeout-minutes: 90
    steps:
      # bzip2 unpacks micromamba, and Node.js needs libatomic.
      - run: apt-get update && apt-get install --yes --no-install-recommends git make ca-certificates bzip2 libatomic1
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$PWD"
      - run: test "v$(scripts/version)" = "$GITHUB_REF_NAME"
      - run: grep "^## ${GITHUB_REF_NAME#v} " CHANGELOG.md # the changelog's section becomes the release notes
      - uses: ./.github/actions/toolchains
      - run: make build PROFILE=release && make wheel-postgres
      - run: tar --create --file programs.tar build/bin/release build/wheel-postgres/dist # an artifact keeps no file modes
      - uses: actions/upload-artifact@v6
        with: {name: programs, path: programs.tar}
  release:
    needs: programs
    runs-on: ubuntu-24.04 # has docker and gh
    timeout-minutes: 120
    env:
      GH_TOKEN: ${{ github.token }}
      # GitHub uses this label to link an image to its repository, whose permissions the image then inherits.
      LAKEBASE_DOCKER_BUILD: --label org.opencontainers.image.source=${{ github.server_url }}/${{ github.repository }}
      LAKEBASE_DOCS: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}/docs/
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v6
        with: {name: programs, path: build}
      - run: echo "LAKEBASE_REGISTRY=ghcr.io/${GITHUB_REPOSITORY,,}" >> "$GITHUB_ENV" # image names must be lower case
      - uses: ./.github/actions/toolchains
      - run: make setup && tar --extract --file build/programs.tar && scripts/env release && scripts/release
      - run: ls build/release/lakebase-*manylinux_2_34_* build/release/lakebase_postgres-*manylinux_2_35_* # as documented
      - run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          $(scripts/helm) registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker push "$LAKEBASE_REGISTRY/engine:${GITHUB_REF_NAME#v}"
          docker push "$LAKEBASE_REGISTRY/engine-postgis:${GITHUB_REF_NAME#v}"
          docker push "$LAKEBASE_REGISTRY/operator:${GITHUB_REF_NAME#v}"
          docker push "$LAKEBASE_REGISTRY/lakehouse:${GITHUB_REF_NAME#v}"
          $(scripts/helm) push build/release/lakebase-operator-*.tgz "oci://$LAKEBASE_REGISTRY/charts"
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file build/release/changes.md build/release/*
