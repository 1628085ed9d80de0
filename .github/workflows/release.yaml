# Builds a tag such as v0.3.0 and attaches the files to a draft release, which a maintainer publishes.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The Dockerfile's base, so that the binaries need no glibc newer than Debian 12's.
    container: rust:1.100-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag is the version in Cargo.toml
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      - run: apt-get update && apt-get install -y --no-install-recommends busybox-static
      - run: make dist
      - name: Run the demo from the archive
        run: |
          cd "$(mktemp -d)"
          tar -xzf "$GITHUB_WORKSPACE"/target/dist/*.tar.gz --strip-components=1
          bin/headwater demo
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/dist
          if-no-files-found: error

  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          path: builds
      - name: Merge the builds
        run: |
          mkdir release
          for build in builds/*; do
            (cd "$build" && sha256sum --check SHA256SUMS)
            cp "$build"/headwater-* release
          done
          cd release
          sha256sum headwater-* > SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." release/*
