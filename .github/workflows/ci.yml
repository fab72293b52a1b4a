name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  linux:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility checks build the released commits.
          fetch-depth: 0
      - run: rustup update stable
      # Keep RocksDB, the tools and the released programs. The target folder is too large for GitHub's cache.
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/raft-actor/*
            !~/.cache/raft-actor/ci-*
          key: linux-${{ hashFiles('Cargo.lock', 'scripts/*') }}
          restore-keys: linux-
      # Without root, CI lists the checks that it skips because they need mounts or network namespaces.
      - run: .ci/run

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
      - uses: actions/checkout@v4
      - run: rustup update stable
      - run: >-
          scripts/tests --locked --no-fail-fast --no-default-features
          --features raft-actor/cli,raft-actor-http/server,raft-actor-http/client
          --package raft-actor-core --package raft-actor-storage --package raft-actor-net
          --package raft-actor --package raft-actor-http
