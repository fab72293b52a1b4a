name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

env:
  # A fixed version, because each new one has new lints, and warnings are errors.
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  # Runs .ci/run for each change, and `make verify` every night and on request.
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    env:
      CHECKS: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 'make verify' || '.ci/run' }}
      CARGO_INCREMENTAL: 0
      CARGO_PROFILE_RELEASE_DEBUG: false
      # Chromium's sandbox fails on Ubuntu 24.04.
      CHROMIUM: /usr/bin/google-chrome
    steps:
      - uses: actions/checkout@v7
        with:
          # The compatibility checks build the released commit.
          fetch-depth: 0
      - name: Free disk space for the build folders
        run: sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # RocksDB, the tools and the released programs. The target folder is too large for GitHub's cache.
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cache/raft-actor/*
            !~/.cache/raft-actor/ci-*
          key: ${{ env.CHECKS }}-${{ hashFiles('Cargo.lock', 'scripts/*', 'tests/released/releases.txt') }}
      # Without root, the power cuts, the full disks and the network namespaces would be skipped.
      - name: Run the checks as root
        run: |
          git config --global --add safe.directory '*'
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bash -c "$CHECKS"
          sudo chown -R "$USER" ~/.cache/raft-actor

  without-rocksdb:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: >-
          scripts/tests --locked --no-fail-fast --no-default-features
          --features raft-actor/cli,raft-actor-http/server,raft-actor-http/client
          --package raft-actor-core --package raft-actor-storage --package raft-actor-net
          --package raft-actor --package raft-actor-http --package raft-actor-sqlite
