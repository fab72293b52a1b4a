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
    env:
      TOOLS: |
        ~/.cache/raft-actor/*
        !~/.cache/raft-actor/ci-*
        !~/.cache/raft-actor/rocksdb-*
    steps:
      - uses: actions/checkout@v6
        with:
          # The compatibility checks build the released commits.
          fetch-depth: 0
      - run: rustup update stable
      # RocksDB is saved as soon as it is compiled. The name of its folder changes with its version and the compiler.
      - id: restored-rocksdb
        uses: actions/cache/restore@v5
        with:
          path: ~/.cache/raft-actor/rocksdb-*
          key: rocksdb
          restore-keys: rocksdb-
      - id: rocksdb
        run: |
          make rocksdb
          eval "$(make -s archive-env)"
          echo "key=${ROCKSDB_LIB_DIR##*/}" >>"$GITHUB_OUTPUT"
      - if: steps.rocksdb.outputs.key != steps.restored-rocksdb.outputs.cache-matched-key
        uses: actions/cache/save@v5
        with:
          path: ~/.cache/raft-actor/rocksdb-*
          key: ${{ steps.rocksdb.outputs.key }}
      # The tools and the released programs. The target folder is too large for GitHub's cache.
      - id: restored-tools
        uses: actions/cache/restore@v5
        with:
          path: ${{ env.TOOLS }}
          key: tools-${{ hashFiles('Cargo.lock', 'scripts/*') }}-success
          restore-keys: tools-
      # Without root, CI lists the checks that it skips because they need mounts or network namespaces.
      - id: ci
        run: .ci/run
      # A failed run may lack some tools, so it has its own key, and the next successful run saves them again.
      - if: ${{ !cancelled() && steps.ci.outcome != 'skipped' && steps.restored-tools.outputs.cache-hit != 'true' }}
        uses: actions/cache/save@v5
        with:
          path: ${{ env.TOOLS }}
          key: tools-${{ hashFiles('Cargo.lock', 'scripts/*') }}-${{ steps.ci.outcome }}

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
      - uses: actions/checkout@v6
      - run: rustup update stable
      - run: >-
          scripts/tests --locked --no-fail-fast --no-default-features
          --features raft-actor/cli,raft-actor-http/server,raft-actor-http/client
          --package raft-actor-core --package raft-actor-storage --package raft-actor-net
          --package raft-actor --package raft-actor-http --package raft-actor-sqlite
