# `make help` lists the everyday commands. tests/README.md describes the targets that run one verification tool each.
#
# CARGO_TARGET_DIR   cargo's target folder (default: target)
# RAFT_ACTOR_CACHE   the cache for the RocksDB archive, tools and released programs (default: ~/.cache/raft-actor)
# PROFILE            the profile of the nodes and the harness: release (default) or dev, which has debug assertions
# STORE=segments     demo, chat and build without RocksDB; kill, crash and the benchmarks with this store only
# QUICK=1            the short form of a verification tool or benchmark

# The options are part of SHELL, because macOS has make 3.81, which has no variable for them.
SHELL := /usr/bin/env bash -euo pipefail
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
PORT ?= 7001
PROFILE ?= release
PROFILE_FOLDER = $(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
PROGRAMS = $(TARGET)/$(PROFILE_FOLDER)

export CARGO_TARGET_DIR := $(TARGET)
# Programs that measure write their figures here, and print them as `FIGURE area.name value unit limit ok|unmet|missed`.
export FIGURES_DIR := $(TARGET)/figures
# The recipes pass these as arguments, so they are kept out of the environment.
unexport PROFILE SEED

# Cargo.lock is committed, so a build never changes the versions of the dependencies.
LOCKED := $(if $(wildcard Cargo.lock),--locked)
# The tests build the whole workspace. A part of it would select other features, and recompile the dependencies.
BUILD = cargo build $(LOCKED) --workspace --profile $(PROFILE)
# With a test or an example, the dependencies get the same features as in `make test`, so they are compiled only once.
AS_FOR_TESTS = $(if $(filter dev,$(PROFILE)),--test demo)
EXAMPLES = $(basename $(notdir $(wildcard examples/src/bin/*.rs)))
ALL_PROGRAMS = $(addprefix --bin ,demo-chat raftctl harness $(EXAMPLES)) $(if $(filter dev,$(PROFILE)),--examples)
STORE_FLAG = $(if $(STORE),--store $(STORE))

WORKSPACES = . tests/fuzz bench/peers
LIBRARIES = $(addprefix --package ,raft-actor-core raft-actor-storage raft-actor-net raft-actor)
PRODUCTS = $(addprefix --package ,demo-chat raftctl examples)
# The packages that are left out always need RocksDB.
WITHOUT_ROCKSDB = --workspace $(addprefix --exclude ,released bench parts) --no-default-features

.PHONY: help
help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

# Without RocksDB, the programs and their data have a folder of their own. The dependencies are shared.
# This is the quickest way to try the library, so it leaves out what only contributors need from the dev profile.
ifeq ($(STORE),segments)
demo chat: DEMO_ENV = export CARGO_TARGET_DIR=$(TARGET)/segments CARGO_BUILD_BUILD_DIR=$(TARGET);
demo chat: AS_FOR_TESTS =
demo chat: PROGRAMS = $(TARGET)/segments/$(PROFILE_FOLDER)
demo chat: BUILD = cargo build $(LOCKED) --package demo-chat --package harness --no-default-features \
	--profile $(PROFILE) --config profile.dev.incremental=false --config profile.dev.debug=false \
	--config profile.dev.package.raft-actor-core.opt-level=0
endif

.PHONY: store
store: $(if $(filter-out rocksdb,$(STORE)),,rocksdb)
	$(if $(filter-out rocksdb segments,$(STORE)),$(error STORE= must be rocksdb or segments; it is $(STORE)))
	@scripts/setup rust

# With QUICK=1, as in `docs-check`, the scripted conversation reuses the programs of `make test`.
.PHONY: demo
demo: PROFILE := dev
demo: store ## run three nodes, and chat on the first one (PORT=7001: the first of three ports; STORE=segments: no C++)
	@$(DEMO_ENV) if [[ -t 0 && -t 1 ]]; then \
		$(BUILD) --bin demo-chat $(AS_FOR_TESTS); PROGRAMS=$(PROGRAMS) PORT=$(PORT) scripts/demo; \
	else \
		$(BUILD) $(if $(QUICK),$(ALL_PROGRAMS),--bin demo-chat --bin harness $(AS_FOR_TESTS)); $(PROGRAMS)/harness demo --port $(PORT); \
	fi

.PHONY: chat
chat: PROFILE := dev
chat: store ## run node ID=1, 2 or 3 of a chat in this terminal
	@$(DEMO_ENV) $(BUILD) --bin demo-chat $(AS_FOR_TESTS); PROGRAMS=$(PROGRAMS) PORT=$(PORT) ID=$(ID) scripts/chat

.PHONY: check
check: setup-lint ## check the format, run clippy and the libraries' quick tests; needs no RocksDB
	cargo fmt --all --check
	cargo clippy $(LOCKED) $(WITHOUT_ROCKSDB) --all-targets -- -D warnings
	scripts/tests $(LOCKED) $(LIBRARIES) --package raft-actor-http --package raft-actor-sqlite --no-default-features --quiet \
		--features raft-actor/cli,raft-actor-http/server,raft-actor-http/client --lib --test protocol

TEST = DEMO_CHAT=$(PROGRAMS)/demo-chat scripts/tests $(LOCKED) --workspace --no-fail-fast
# The arguments that select the tests that have `#[ignore = "…WORDS…"]`.
ignored = --tests -- --ignored $$(find raft* demo-chat examples tests/harness -name '*.rs' -exec \
	sed -n '/\[ignore = ".*$(1)/,/^[ a-z]*fn /s/^[ a-z]*fn \([a-z0-9_]*\).*/\1/p' {} +)
# Runs those tests if a command shows that this user has the privilege.
test_privileged = if $(2) 2>/dev/null; then $(TEST) $(call ignored,$(1)); else echo "SKIPPED: the tests that need root $(1)"; fi

.PHONY: test
test: PROFILE := dev
test: rocksdb ## run the unit and integration tests
	@mkdir -p $(FIGURES_DIR)
	$(BUILD) $(ALL_PROGRAMS)
	$(TEST)
	@$(call test_privileged,to change the user,setpriv --reuid=54321 true)
	@$(call test_privileged,to mount,unshare --mount true)

# The tests that `make test` leaves out, and `make verify` runs.
.PHONY: slow-tests released-tests tool-tests bench-tests
slow-tests released-tests tool-tests bench-tests: PROFILE := dev

slow-tests: rocksdb
	$(TEST) $(call ignored,slow)

released-tests: rocksdb
	$(BUILD) $(ALL_PROGRAMS) --features released/compatibility
	$(TEST) --features released/compatibility --test released

tool-tests: rocksdb
	TESTED_PACKAGES='harness model nodes processes sim test-support' $(TEST) --lib

bench-tests: rocksdb
	TESTED_PACKAGES='bench bench-common parts' $(TEST) --lib --bin bench --bin instructions

# The targets that `verify` runs. They start in this order, so the long ones come first, and those of `verify-ahead` last.
VERIFY := docs-check crash upgrade database recipes dashboard damage order kill kubernetes first package fuzz instructions released-tests slow-tests tool-tests bench-tests mutants platforms sim nodes model semver cluster api failover catchup hostile http

# On systems other than Linux, `verify` skips these targets, and make refuses to run them.
NEED_LINUX := crash damage database upgrade docs-check recipes package platforms mutants fuzz instructions failover catchup hostile
NEED_LINUX += kubernetes first bench-tests $(if $(PART),,api http) verify-ahead bench peers
SKIPPED := $(if $(filter Linux,$(shell uname -s)),,$(NEED_LINUX))
$(foreach goal,$(filter $(SKIPPED),$(MAKECMDGOALS)),$(error make $(goal) needs Linux))

# The tools of `verify CHANGED=1` that only need processor time, and have no timeouts. Only `semver` needs cargo's lock on
# the dev profile, so it comes last, when `make test` has compiled.
.PHONY: verify-ahead
verify-ahead: rocksdb
	-scripts/verify --changed nodes sim model platforms
	-scripts/verify --changed semver

# With CHANGED=1, as in CI, a slow tool is skipped if it has passed with the same code.
.PHONY: verify
verify: ## run the short form of every verification tool (after make test)
	@for tool in $(filter $(SKIPPED),$(VERIFY)); do echo "SKIPPED: make $$tool needs Linux"; done
	@scripts/verify $(if $(CHANGED),--changed) $(filter-out $(SKIPPED),$(VERIFY))

.PHONY: lint
lint: setup-lint types lint-python rocksdb ## check format, clippy, JavaScript, Python, API documentation, licences, the layers, and that raft-core does no I/O
	for folder in $(WORKSPACES); do cargo fmt --all --check --manifest-path $$folder/Cargo.toml; done
	@for file in scripts/* .ci/run; do bash -n "$$file"; done
	scripts/test-verify
	scripts/portability
	scripts/purity
	scripts/layers
	cargo clippy $(LOCKED) --workspace --all-targets --all-features -- -D warnings
	cargo clippy $(LOCKED) $(WITHOUT_ROCKSDB) --all-targets -- -D warnings
	scripts/verify $(if $(CHANGED),--changed) lint-workspaces
	$(MAKE) doc
	scripts/cargo-deny licenses bans sources

.PHONY: lint-workspaces
lint-workspaces: setup-lint rocksdb
	cargo clippy $(LOCKED) --manifest-path tests/fuzz/Cargo.toml -- -D warnings
	scripts/peers --lint

.PHONY: fmt
fmt: setup-lint ## format the code
	for folder in $(WORKSPACES); do cargo fmt --all --manifest-path $$folder/Cargo.toml; done

.PHONY: doc
doc: rocksdb ## build the API documentation
	RUSTDOCFLAGS="-D warnings" cargo doc $(LOCKED) --no-deps --lib --features raft-actor/cli,raft-actor-http/cli \
		$(LIBRARIES) --package raft-actor-http --package raft-actor-sqlite

# ONLY=small,slow selects the groups whose names contain these words. An unknown word lists all groups.
.PHONY: bench
bench: rocksdb ## measure throughput, latency and CPU time of clusters
	@mkdir -p $(FIGURES_DIR)
	cargo build $(LOCKED) --profile $(PROFILE) --package bench --bins
	$(PROGRAMS)/bench matrix $(STORE_FLAG) $(if $(QUICK),--quick) $(if $(ONLY),--only "$(ONLY)")

# PWD is the folder from which make was called, not the one given with -C.
.PHONY: archive-toml
archive-toml: setup ## print the lines with which your own project links the compiled RocksDB
	@scripts/rocksdb-archive --toml --for "$(PWD)"

# Prints the same settings as exports for one shell: eval "$(make -s archive-env)"
.PHONY: archive-env
archive-env: setup
	@scripts/rocksdb-archive --env

.PHONY: setup
setup:
	@scripts/setup

.PHONY: setup-lint
setup-lint:
	@scripts/setup lint

.PHONY: rocksdb
rocksdb: setup ## compile RocksDB once, into the cache
	@scripts/rocksdb-archive

# With QUICK=1, as in `docs-check`, it reuses the programs of `make test`.
.PHONY: build
build: store ## build demo-chat, raftctl and the examples into target/release (STORE=segments: no C++)
	$(if $(QUICK),$(BUILD) $(ALL_PROGRAMS),cargo build $(LOCKED) --profile $(PROFILE) $(PRODUCTS) $(if $(filter segments,$(STORE)),--no-default-features))

.PHONY: programs
programs: rocksdb
	@mkdir -p $(FIGURES_DIR)
	$(BUILD) $(ALL_PROGRAMS)

# The verification tools. PART= selects a part, SEED= repeats an earlier run.
HARNESS = $(PROGRAMS)/harness
FORM = $(if $(QUICK),--quick) $(if $(SEED),--seed $(SEED))

.PHONY: order
order: programs
	$(HARNESS) order $(FORM)

.PHONY: kill
kill: programs
	$(HARNESS) kill $(STORE_FLAG) $(if $(ROUNDS),--rounds $(ROUNDS)) $(FORM)

# Mounting needs root, and injecting faults needs strace. Without them, the short form lists the parts it skips.
.PHONY: crash
crash: programs
	@scripts/setup crash$(if $(QUICK), || true)
	$(HARNESS) crash $(PART) $(STORE_FLAG) $(FORM)

.PHONY: damage
damage: programs
	$(HARNESS) damage $(PART) $(FORM)

# Mounting and resetting connections need root. Without it, the short form lists the parts it skips.
# DATABASE=sqlite or DATABASE=rocksdb selects one database.
.PHONY: database
database: programs
	@scripts/setup database$(if $(QUICK), || true)
	$(HARNESS) database $(PART) $(if $(DATABASE),--database $(DATABASE)) $(FORM)

.PHONY: api
api: programs
	$(HARNESS) api $(PART) $(FORM)

# Builds and runs the README's program, without a C++ compiler.
.PHONY: first
first: programs
	$(HARNESS) api first $(FORM)

.PHONY: cluster
cluster: programs
	$(HARNESS) cluster $(PART) $(if $(RUNS),--runs $(RUNS)) $(FORM)

# The released programs are built once from the git history, in the dev profile. CI upgrades only from the newest.
RELEASES = $(shell awk '/^[0-9a-f]/ { print $$1 }' tests/released/releases.txt)
.PHONY: upgrade
upgrade: programs
	@scripts/setup database
	for commit in $(or $(PART),$(if $(CHANGED),$(lastword $(RELEASES)),$(RELEASES))); do \
		released=$$(scripts/released $$commit); $(HARNESS) upgrade --commit $$commit --released "$$released" $(FORM); \
	done

# Network namespaces and resetting connections need root. Without it, the short form lists the parts it skips.
.PHONY: failover
failover: programs
	@scripts/setup failover$(if $(QUICK), || true)
	$(HARNESS) failover $(if $(ROUNDS),--rounds $(ROUNDS)) $(FORM)

.PHONY: catchup
catchup: programs
	$(HARNESS) catchup $(if $(GIB),--mib $$(($(GIB) * 1024))) $(FORM)

.PHONY: hostile
hostile: programs
	$(HARNESS) hostile $(FORM)

# The part `tools` needs programs from Debian, PyPI and npm. Without them, the short form lists what it skips.
.PHONY: http
http: programs
	$(if $(filter-out tools,$(PART)),,@scripts/setup http$(if $(QUICK), || true))
	$(HARNESS) http $(PART) $(if $(ROUNDS),--rounds $(ROUNDS)) $(FORM)

# Drives the page in Chromium (CHROMIUM= if it is not in PATH). Without the tools, the short form is skipped.
# PART= selects the tests whose names match. SCREENSHOTS= is a folder for pictures of the states that the tests reach.
.PHONY: dashboard
dashboard: programs
	@scripts/setup dashboard || { $(if $(QUICK),echo "SKIPPED: the dashboard's tests"; exit 0,exit 1); }; \
	set -x; DEMO_CHAT=$(PROGRAMS)/demo-chat node --test-reporter=spec $(if $(PART),--test-name-pattern="$(PART)") \
		tests/dashboard/tests.mjs

# Makes the README's picture, docs/dashboard.png.
.PHONY: picture
picture: programs
	@scripts/setup dashboard
	DEMO_CHAT=$(PROGRAMS)/demo-chat node tests/dashboard/picture.mjs docs/dashboard.png

# Checks the types in the JSDoc comments of the JavaScript.
TSC = tests/dashboard/node_modules/.bin/tsc --allowJs --checkJs --strict --noEmit --target es2023
.PHONY: types
types:
	@scripts/setup types
	$(TSC) raft-http/src/dashboard/*.js $$(find demo-chat/src -name '*.js')
	$(TSC) --module nodenext --typeRoots tests/dashboard/node_modules/@types --types node tests/dashboard/*.mjs

# Checks the Python client and its tests.
PYTHON_FILES = examples/raft_client.py $(wildcard tests/harness/src/http/python_*.py)
RUFF_FLAGS = --no-cache --line-length 120 --target-version py39
.PHONY: lint-python
lint-python:
	@scripts/setup python
	source scripts/lib.sh; PATH=$$cache/tools/http/clients/bin:$$PATH; \
	ruff format --check $(RUFF_FLAGS) $(PYTHON_FILES); \
	ruff check $(RUFF_FLAGS) --select E,F,W,B,UP,SIM $(PYTHON_FILES); \
	mypy --strict --cache-dir $(TARGET)/mypy $(PYTHON_FILES)

# Network namespaces need root. Without it, the short form lists what it skips.
.PHONY: kubernetes
kubernetes: programs
	@scripts/setup failover$(if $(QUICK), || true)
	$(HARNESS) kubernetes $(FORM)

.PHONY: docs-check
docs-check: programs
	@scripts/setup docs
	scripts/tests $(LOCKED) --workspace --test commands -- --ignored recipes::
	$(HARNESS) docs $(if $(QUICK),--quick) $(DOCS)

# Needs programs from Debian and PyPI. Without them, the short form lists what it skips.
.PHONY: recipes
recipes: programs
	PROGRAMS=$(PROGRAMS) scripts/recipes $(if $(QUICK),--quick)

# Tests programs that depend on the crates as packages and through git. The long form also builds sqlx and diesel.
.PHONY: package
package: programs
	HARNESS=$(HARNESS) scripts/package $(if $(QUICK),--quick)

.PHONY: platforms
platforms: ## check the code for macOS, Windows, arm64 and musl, and run it in emulators
	scripts/platforms $(if $(QUICK),--quick) $(PART)

.PHONY: semver
semver: rocksdb
	scripts/semver

# The simulation and the model need only raft-core: without RocksDB and actix they build in seconds. CI also needs
# `nodes`, and builds all three together, so that their dependencies get the same features and are compiled once.
BUILD_SIMULATION = cargo build $(LOCKED) --release $(addprefix --package ,$(if $(CHANGED),sim nodes model,$@))

.PHONY: sim
sim: setup
	@mkdir -p $(FIGURES_DIR)
	$(BUILD_SIMULATION)
ifdef SEED
	$(TARGET)/release/sim --seed $(SEED)
else ifdef QUICK
	$(TARGET)/release/sim --quick
	$(TARGET)/release/sim --twice 5
else
	$(TARGET)/release/sim --seeds $(or $(SEEDS),2000)
	$(TARGET)/release/sim --twice 50
endif

# Simulates whole nodes with in-memory storage, so it builds without RocksDB.
.PHONY: nodes
nodes: setup
	$(BUILD_SIMULATION)
	$(TARGET)/release/nodes $(if $(SEED),--seed $(SEED),$(if $(QUICK),--quick,--seeds $(or $(SEEDS),10000)))

.PHONY: model
model: setup
	@mkdir -p $(FIGURES_DIR)
	$(BUILD_SIMULATION)
	$(TARGET)/release/model check $(if $(QUICK),--quick)

.PHONY: explore
explore: setup
	cargo build $(LOCKED) --release --package model
	$(TARGET)/release/model explore $(or $(MODEL),election) --port $(PORT)

.PHONY: mutants
mutants: setup
	scripts/mutants $(if $(QUICK),--in-diff)

.PHONY: fuzz
fuzz: setup
	@scripts/fuzz $(if $(QUICK),--quick) $(TARGETS)

.PHONY: script
script: setup
	@SCRIPT=$(abspath $(FILE)) cargo test $(LOCKED) --quiet --package raft-actor-core --test protocol scripts:: -- --nocapture

.PHONY: checkers
checkers: rocksdb
	HISTORIES=$(or $(HISTORIES),50000) $(if $(SEED),SEED=$(SEED)) cargo test $(LOCKED) --package harness --lib linear -- --nocapture

.PHONY: sequences
sequences: rocksdb
	SEQUENCES=$(or $(SEQUENCES),10000) cargo test $(LOCKED) --package raft-actor-storage --lib model_test

# The other benchmarks.

# KEEP=1 records the figures as the new limits. They are those of a build without the feature `simulation`, so this
# cannot share the build of `nodes`.
.PHONY: instructions
instructions: rocksdb
	@scripts/setup bench$(if $(QUICK), || true)
	@mkdir -p $(FIGURES_DIR)
	cargo build $(LOCKED) --release --package parts --bin instructions
	$(TARGET)/release/instructions $(if $(QUICK),--quick) $(if $(KEEP),--keep)

# bench/peers is a separate workspace with its own target subfolder. An interrupted run continues where it stopped.
# PEERS=etcd,nats builds and measures only these of etcd, hiqlite, nats and postgres. ONLY=writes,reads selects among
# the groups that scripts/peers lists. QUICK=1 also runs the runner's tests.
PEERS_FLAGS = --profile $(PROFILE) $(if $(PEERS),--peers $(PEERS))
.PHONY: peers
peers: rocksdb
	@mkdir -p $(FIGURES_DIR)
	cargo build $(LOCKED) --profile $(PROFILE) --package bench --bins
	$(if $(QUICK),scripts/peers --test $(PEERS_FLAGS))
	scripts/peers $(PEERS_FLAGS) --bench $(PROGRAMS)/bench $(STORE_FLAG) $(if $(QUICK),--quick) $(if $(ONLY),--only "$(ONLY)")

# Checks the dependencies for known vulnerabilities, if the advisory database can be downloaded.
.PHONY: audit
audit: setup
	scripts/audit
