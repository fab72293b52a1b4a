# `make help` lists the everyday commands. tests/README.md describes the tiers of checks, and their targets.
#
# CARGO_TARGET_DIR   cargo's target folder (default: target)
# CARGO_INCREMENTAL  1 makes the first build slower, and the builds after an edit faster (default: 0)
# RAFT_ACTOR_CACHE   the cache for RocksDB, tools and released programs (default: ~/.cache/raft-actor)
# PROFILE            the profile of the nodes and the harness: release (default) or dev, which has debug assertions
# ROCKSDB=source     compile RocksDB, even if ROCKSDB_LIB_DIR or conda-forge has a build
# STORE=segments     demo, chat, test and build without RocksDB; kill, crash and the benchmarks with this store only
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
# Incremental compilation makes a first build slower, and needs gigabytes of disk space.
export CARGO_INCREMENTAL ?= 0
# The recipes pass these as arguments, so they are kept out of the environment.
unexport PROFILE SEED
# This variable would override the choice in .cargo/config.toml.
ifdef ROCKSDB
unexport ROCKSDB_LIB_DIR
endif

$(if $(filter-out rocksdb segments,$(STORE)),$(error STORE= must be rocksdb or segments; it is $(STORE)))

# Cargo.lock is committed, so a build never changes the versions of the dependencies.
LOCKED := $(if $(wildcard Cargo.lock),--locked)
# The tests build the whole workspace. A part of it would select other features, and recompile the dependencies.
PACKAGES = --workspace
BUILD = cargo build $(LOCKED) $(PACKAGES) --profile $(PROFILE)
# With a test or an example, the dependencies get the same features as in `make test`, so they are compiled only once.
AS_FOR_TESTS = $(if $(filter dev,$(PROFILE)),--test demo)
EXAMPLES = $(basename $(notdir $(wildcard examples/src/bin/*.rs)))
ALL_PROGRAMS = $(addprefix --bin ,demo-chat raftctl harness $(EXAMPLES)) $(if $(filter dev,$(PROFILE)),--examples)
# Cargo does not copy scripts to the programs that it builds.
COPY_SCRIPTS = cmp -s raftctl/raftctl-undo $(PROGRAMS)/raftctl-undo || cp raftctl/raftctl-undo $(PROGRAMS)/
STORE_FLAG = $(if $(STORE),--store $(STORE))

WORKSPACES = . tests/fuzz bench/peers examples/web-chat
LIBRARIES = $(addprefix --package ,raft-actor-core raft-actor-storage raft-actor-net raft-actor)
PRODUCTS = $(addprefix --package ,demo-chat raftctl examples)
# The packages that are left out always need RocksDB.
WITHOUT_ROCKSDB = --workspace $(addprefix --exclude ,released bench parts) --no-default-features

# Links the RocksDB from source into the build that follows, so that the programs need nothing from the cache. A short
# form keeps the RocksDB of the checkout.
ifdef QUICK
STATIC_ROCKSDB = scripts/rocksdb;
else
STATIC_ROCKSDB = ROCKSDB_LIB_DIR= scripts/rocksdb; settings=$$(scripts/rocksdb-archive --env); eval "$$settings"; \
	echo "make $@ links the static RocksDB in $${ROCKSDB_LIB_DIR:-the target folder}";
endif

# The targets of the tiers, apart from `lint` and `test`. They start in this order, so the long ones come first.
CI_CHECKS := database simulations crash slow-tests released-tests upgrade tool-tests api kill
VERIFY := docs-check recipes web-chat dashboard damage order kubernetes secret first package fuzz cluster failover catchup hostile http bench-tests mutants platforms sim nodes semver check audit
RELEASE_ONLY := long-tests model sequences checkers

# On systems other than Linux, `verify` skips these targets, and make refuses to run them.
NEED_LINUX := crash damage database upgrade docs-check recipes package platforms mutants fuzz instructions failover catchup hostile
NEED_LINUX += kubernetes secret first bench-tests $(if $(PART),,api http) bench peers ci-checks verify-release
SKIPPED := $(if $(filter Linux,$(shell uname -s)),,$(NEED_LINUX))
$(foreach goal,$(filter $(SKIPPED),$(MAKECMDGOALS)),$(error make $(goal) needs Linux))

.PHONY: help
help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

# Without RocksDB, the programs and their data have a folder of their own. The dependencies are shared.
ifeq ($(STORE),segments)
demo chat: DEMO_ENV = export CARGO_TARGET_DIR=$(TARGET)/segments CARGO_BUILD_BUILD_DIR=$(TARGET);
demo chat: AS_FOR_TESTS =
demo chat: PROGRAMS = $(TARGET)/segments/$(PROFILE_FOLDER)
demo chat: BUILD = cargo build $(LOCKED) --package demo-chat --no-default-features --profile $(PROFILE)
test: PACKAGES = $(WITHOUT_ROCKSDB)
test: EXAMPLES := $(filter-out documents,$(EXAMPLES))
endif
STORE_SETUP = $(if $(filter segments,$(STORE)),setup,rocksdb)

TEST = DEMO_CHAT=$(PROGRAMS)/demo-chat scripts/tests $(LOCKED) $(PACKAGES) --no-fail-fast
# Prints the filter for the ignored tests in the modules with this name, if a command shows that this user has the privilege.
if_privileged = $$(if $(2) 2>/dev/null; then echo $(1)::; else echo "SKIPPED: the tests in the modules $(1) need root" >&2; fi)
SETUID_TESTS = $(call if_privileged,needs_setuid,setpriv --reuid=54321 true)
PRIVILEGED_TESTS = $(SETUID_TESTS) $(call if_privileged,needs_mount,unshare --mount true)

.PHONY: demo test
demo test: PROFILE := dev
ifeq ($(STORE),)
# Only these two targets fall back to segments. The exit code 3 means that a tool is missing.
FALLBACK = make $@ uses the store segments, because the tools for RocksDB are missing. `make rocksdb` names them.
# With $(MAKE) in the recipe, even `make --dry-run` would install RocksDB.
SUBMAKE = $(MAKE)
demo test: setup
	@code=0; scripts/rocksdb || code=$$?; \
	case $$code in \
		0) store=rocksdb ;; \
		3) store=segments; notice='$(FALLBACK)'; echo "$$notice" >&2; [[ $@ == test ]] || trap 'echo "$$notice" >&2' EXIT ;; \
		*) exit $$code ;; \
	esac; \
	$(SUBMAKE) $@ STORE=$$store --old-file=rocksdb
else
demo: $(STORE_SETUP) ## run three nodes, and chat on the first one (FRESH=1: delete the earlier chat; PORT=7001: the first of three ports; STORE=segments: no RocksDB)
	@$(DEMO_ENV) $(BUILD) --bin demo-chat $(AS_FOR_TESTS); export PROGRAMS=$(PROGRAMS) PORT="$(PORT)"; \
	if [[ -t 0 && -t 1 ]]; then scripts/demo; else scripts/conversation; fi

test: $(STORE_SETUP) ## run the unit and integration tests (STORE=segments: no RocksDB)
	@mkdir -p $(FIGURES_DIR)
	$(BUILD) $(ALL_PROGRAMS)
	@IGNORED_TESTS="$(PRIVILEGED_TESTS)" $(TEST)
endif

.PHONY: chat
chat: PROFILE := dev
chat: $(STORE_SETUP) ## run node ID=1, 2 or 3 of a chat in this terminal
	@$(DEMO_ENV) $(BUILD) --bin demo-chat $(AS_FOR_TESTS); PROGRAMS=$(PROGRAMS) PORT=$(PORT) ID=$(ID) scripts/chat

.PHONY: check
check: ## check the format, run clippy and the libraries' quick tests; needs no RocksDB
	@scripts/setup lint
	cargo fmt --all --check
	cargo clippy $(LOCKED) $(WITHOUT_ROCKSDB) --all-targets -- -D warnings
	scripts/tests $(LOCKED) $(LIBRARIES) --package raft-actor-http --package raft-actor-sqlite --no-default-features \
		--features raft-actor/cli,raft-actor-http/server,raft-actor-http/client --lib --test protocol

# What .ci/run runs after `lint` and `test`.
.PHONY: ci-checks
ci-checks: rocksdb
	@SEED=1 scripts/verify short $(CI_CHECKS)

.PHONY: verify
verify: rocksdb ## run the short forms of the checks that CI leaves out, with new seeds
	@for tool in $(filter $(SKIPPED),$(VERIFY)); do echo "SKIPPED: make $$tool needs Linux"; done
	@scripts/verify short $(filter-out $(SKIPPED),$(VERIFY))

.PHONY: verify-release
verify-release: ## run the long form of every check, with the limits on time; needs root and an idle machine
	$(if $(STORE)$(PART)$(DATABASE),$(error make $@ skips nothing, so STORE=, PART= and DATABASE= must be empty))
	$(MAKE) rocksdb ROCKSDB=source
	@STORE=segments scripts/verify long test
	@set -x; ROCKSDB=source PROPTEST_RNG_SEED=$$RANDOM scripts/verify long lint test $(CI_CHECKS) $(VERIFY) $(RELEASE_ONLY)

# The tests that `make test` leaves out.
.PHONY: slow-tests long-tests released-tests tool-tests bench-tests
slow-tests long-tests released-tests tool-tests bench-tests: PROFILE := dev

slow-tests: programs
	@scripts/setup docs
	THREADS_PER_CORE=1 $(TEST) --lib --tests -- --ignored slow::

long-tests: programs
	@scripts/setup faketime
	$(TEST) --lib --tests -- --ignored release_only:: --test-threads 1
	$(TEST) --test node --config 'target."cfg(unix)".runner = ["faketime", "--exclude-monotonic", "-f", "+0 i25h"]' \
		-- --ignored needs_faketime::

# Some of these programs have fixed timeouts, so only a few clusters run at a time.
released-tests: rocksdb
	$(BUILD) $(ALL_PROGRAMS) --features released/compatibility
	THREADS_PER_CORE=1 $(TEST) --features released/compatibility --test released --example manual-tutorial

tool-tests: rocksdb
	TESTED_PACKAGES='harness model nodes processes sim test-support' $(TEST) --lib

bench-tests: rocksdb
	TESTED_PACKAGES='bench bench-common parts' $(TEST) --lib --bin bench --bin instructions

.PHONY: lint
lint: rocksdb lint-scripts ## check format, clippy, the scripts, API documentation, the layers, and that raft-core does no I/O
	@scripts/setup lint
	for folder in $(WORKSPACES); do cargo fmt --all --check --manifest-path $$folder/Cargo.toml; done
	scripts/purity
	scripts/layers
	cargo clippy $(LOCKED) --workspace --all-targets --all-features -- -D warnings
	cargo clippy $(LOCKED) $(WITHOUT_ROCKSDB) -- -D warnings
	@scripts/setup c++
	cargo clippy $(LOCKED) --manifest-path tests/fuzz/Cargo.toml -- -D warnings
	scripts/peers --lint
	$(MAKE) doc

# Checks the shell scripts, the JavaScript with the types in its JSDoc comments, and the Python client with its tests.
TSC = tests/dashboard/node_modules/.bin/tsc --allowJs --checkJs --strict --noEmit --target es2023
PYTHON_FILES = examples/raft_client.py $(wildcard tests/harness/src/http/python_*.py) bench/load/src/jobs/python_jobs.py
RUFF_FLAGS = --no-cache --line-length 120 --target-version py39
.PHONY: lint-scripts
lint-scripts:
	@scripts/setup types python
	@for file in scripts/* .ci/run raftctl/raftctl-undo; do bash -n "$$file"; done
	scripts/portability
	scripts/lint-new-files
	$(TSC) raft-http/src/dashboard/*.js $$(find demo-chat/src -name '*.js')
	$(TSC) --module es2022 --moduleDetection force examples/web-chat/page/chat.js
	$(TSC) --module nodenext --typeRoots tests/dashboard/node_modules/@types --types node tests/dashboard/*.mjs
	source scripts/lib.sh; PATH=$$cache/tools/http/clients/bin:$$PATH; \
	ruff format --check $(RUFF_FLAGS) $(PYTHON_FILES); \
	ruff check $(RUFF_FLAGS) --select E,F,W,B,UP,SIM $(PYTHON_FILES); \
	mypy --strict --cache-dir $(TARGET)/mypy $(PYTHON_FILES)

.PHONY: fmt
fmt: ## format the code
	@scripts/setup lint
	for folder in $(WORKSPACES); do cargo fmt --all --manifest-path $$folder/Cargo.toml; done

.PHONY: doc
doc: rocksdb ## build the API documentation
	RUSTDOCFLAGS="-D warnings" cargo doc $(LOCKED) --no-deps --lib --features raft-actor/cli,raft-actor-http/cli \
		$(LIBRARIES) --package raft-actor-http --package raft-actor-sqlite

# ONLY=small,slow selects the groups whose names contain these words. An unknown word lists all groups.
# The group `jobs` times maintenance, with the examples and raftctl.
COMMA := ,
ONLY_WORDS = $(subst $(COMMA), ,$(ONLY))
RUNS_JOBS = $(if $(ONLY),$(filter jobs,$(ONLY_WORDS)),yes)
RUNS_MATRIX = $(if $(ONLY),$(filter-out jobs,$(ONLY_WORDS)),yes)
.PHONY: bench
bench: setup ## measure throughput, latency and CPU time of clusters, and the time of maintenance
	@mkdir -p $(FIGURES_DIR)
	@$(STATIC_ROCKSDB) cargo build $(LOCKED) --profile $(PROFILE) --package bench $(if $(RUNS_JOBS),$(PRODUCTS)) --bins
	$(if $(RUNS_MATRIX),$(PROGRAMS)/bench matrix $(STORE_FLAG) $(if $(QUICK),--quick) $(if $(ONLY),--only "$(ONLY)"))
	$(if $(RUNS_JOBS),$(PROGRAMS)/bench jobs $(if $(QUICK),--quick))

# PWD is the folder from which make was called, not the one given with -C.
.PHONY: archive-toml
archive-toml: ## print the lines with which your own project links the compiled RocksDB
	@scripts/rocksdb-archive --toml --for "$(PWD)"

# Prints the same settings as exports for one shell: eval "$(make -s archive-env)"
.PHONY: archive-env
archive-env:
	@scripts/rocksdb-archive --env

.PHONY: setup
setup:
	@scripts/setup

.PHONY: rocksdb
rocksdb: ## download or compile RocksDB once, and make cargo use it in this checkout
	@scripts/rocksdb

# With QUICK=1, as in `docs-check`, it reuses the programs of `make test`.
.PHONY: build
build: setup ## build demo-chat, raftctl and the examples into target/release (STORE=segments: no RocksDB)
ifdef QUICK
	$(MAKE) programs
else ifeq ($(STORE),segments)
	cargo build $(LOCKED) --profile $(PROFILE) $(PRODUCTS) --no-default-features
else
	@$(STATIC_ROCKSDB) cargo build $(LOCKED) --profile $(PROFILE) $(PRODUCTS)
endif
	@$(COPY_SCRIPTS)

.PHONY: programs
programs: rocksdb
	@mkdir -p $(FIGURES_DIR)
	$(BUILD) $(ALL_PROGRAMS)
	@$(COPY_SCRIPTS)

# The checks with real processes. PART= selects a part, SEED= repeats an earlier run. Some parts need root, or the
# TOOLS of scripts/setup. Without them, the short form lists the parts that it skips.
HARNESS = $(PROGRAMS)/harness
FORM = $(if $(QUICK),--quick) $(if $(SEED),--seed $(SEED))
ROUNDS_FLAG = $(if $(ROUNDS),--rounds $(ROUNDS))

api damage: ARGUMENTS = $(PART)
catchup: ARGUMENTS = $(if $(GIB),--mib $$(($(GIB) * 1024)))
cluster: ARGUMENTS = $(PART) $(if $(RUNS),--runs $(RUNS))
crash: ARGUMENTS = $(PART) $(STORE_FLAG)
database: ARGUMENTS = $(PART) $(if $(DATABASE),--database $(DATABASE))
failover: ARGUMENTS = $(ROUNDS_FLAG)
http: ARGUMENTS = $(PART) $(ROUNDS_FLAG)
kill: ARGUMENTS = $(STORE_FLAG) $(ROUNDS_FLAG)
hostile kubernetes secret: ARGUMENTS =

TOOLS =
crash database: TOOLS = $@
failover kubernetes secret: TOOLS = failover
http: TOOLS = $(if $(filter-out tools,$(PART)),,http)

.PHONY: api catchup cluster crash damage database failover hostile http kill kubernetes secret
api catchup cluster crash damage database failover hostile http kill kubernetes secret: programs
	@scripts/setup $(TOOLS) $(if $(QUICK),|| true)
	$(HARNESS) $@ $(ARGUMENTS) $(FORM)

# Builds and runs the README's program, without a C++ compiler.
.PHONY: first
first: programs
	$(HARNESS) api first $(FORM)

# The released programs are built once from the git history, and only on Linux. So other systems run no mixed clusters.
ORDER_PART = $(or $(PART),$(if $(SKIPPED),current))
.PHONY: order upgrade
order: programs
	$(if $(filter current,$(ORDER_PART)),,released=$$(scripts/released);) \
	$(HARNESS) order $(ORDER_PART) $${released:+--released "$$released"} $(FORM)

upgrade: programs
	@scripts/setup database
	released=$$(scripts/released); $(HARNESS) upgrade $(PART) --released "$$released" $(FORM)

# Drives the page in Chromium (CHROMIUM= if it is not in PATH). Without the tools, the short form is skipped.
# PART= selects the tests whose names match. SCREENSHOTS= is a folder for pictures of the states that the tests reach.
# raftctl's tests that put a cluster into a condition also read the page then. The ignored ones need root.
CONDITION_TESTS = conditions:: locked:: makes_the_status_show_it
.PHONY: dashboard
dashboard: programs
	@scripts/setup dashboard || { $(if $(QUICK),echo "SKIPPED: the dashboard's tests"; exit 0,exit 1); }; \
	$(if $(SKIPPED),,released=$$(scripts/released);) \
	set -x; RELEASED=$${released:-} DEMO_CHAT=$(PROGRAMS)/demo-chat node --test --test-concurrency=1 --test-reporter=spec \
		$(if $(PART),--test-name-pattern="$(PART)") tests/dashboard/tests.mjs tests/dashboard/*.test.mjs; \
	privileged=$(SETUID_TESTS); \
	DASHBOARD_READER=$(CURDIR)/tests/dashboard/read-member.mjs THREADS_PER_CORE=1 \
		$(TEST) --test commands -- $${privileged:+--include-ignored} $(if $(PART),"$(PART)",$(CONDITION_TESTS))

# The example on actix-web is a separate workspace.
WEB_CHAT = $(LOCKED) --manifest-path examples/web-chat/Cargo.toml
.PHONY: web-chat
web-chat: programs
	@scripts/setup lint
	cargo clippy $(WEB_CHAT) --all-targets -- -D warnings
	RAFTCTL=$(PROGRAMS)/raftctl scripts/tests $(WEB_CHAT) --no-fail-fast -- --include-ignored

# Makes the README's picture, docs/dashboard.png.
.PHONY: picture
picture: programs
	@scripts/setup dashboard
	DEMO_CHAT=$(PROGRAMS)/demo-chat node tests/dashboard/picture.mjs docs/dashboard.png

.PHONY: docs-check
docs-check: programs
	@scripts/setup docs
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
semver:
	scripts/semver

# The simulators need no RocksDB. They are optimised even in CI, because that saves more time than their build takes.
# Built together, they share their dependencies.
SIMULATORS = $@
BUILD_SIMULATORS = cargo build $(LOCKED) --release $(addprefix --package ,$(SIMULATORS))

.PHONY: simulations
simulations:
	$(MAKE) sim nodes model SIMULATORS='sim nodes model' QUICK=1 FIRST_SEED=0

# The short forms begin with FIRST_SEED, or with a random seed.
FIRST_SEED ?= $$((RANDOM * 1000))
SEED_FLAGS = $(if $(SEED),--seed $(SEED),$(if $(QUICK),--quick --from $(FIRST_SEED),$(if $(SEEDS),--seeds $(SEEDS))))

.PHONY: sim
sim: setup
	$(BUILD_SIMULATORS)
	$(TARGET)/release/sim $(SEED_FLAGS)
	$(if $(SEED),,$(TARGET)/release/sim --twice $(if $(QUICK),5,50))

.PHONY: nodes
nodes: setup
	$(BUILD_SIMULATORS)
	$(TARGET)/release/nodes $(SEED_FLAGS)

.PHONY: model
model: setup
	$(BUILD_SIMULATORS)
	$(TARGET)/release/model check $(if $(QUICK),--quick)

.PHONY: explore
explore: setup
	cargo run $(LOCKED) --release --package model -- explore $(or $(MODEL),election) --port $(PORT)

.PHONY: mutants
mutants: setup
	scripts/mutants $(if $(QUICK),--in-diff)

.PHONY: fuzz
fuzz:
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
instructions:
	@scripts/setup bench$(if $(QUICK), || true)
	@mkdir -p $(FIGURES_DIR)
	@$(STATIC_ROCKSDB) cargo build $(LOCKED) --release --package parts --bin instructions
	$(TARGET)/release/instructions $(if $(QUICK),--quick) $(if $(KEEP),--keep)

# bench/peers is a separate workspace with its own target subfolder. An interrupted run continues where it stopped.
# PEERS=etcd,nats builds and measures only these of etcd, hiqlite, nats and postgres. ONLY=writes,reads selects among
# the groups that scripts/peers lists. QUICK=1 also runs the runner's tests.
PEERS_FLAGS = --profile $(PROFILE) $(if $(PEERS),--peers $(PEERS))
.PHONY: peers
peers: setup
	@mkdir -p $(FIGURES_DIR)
	@$(STATIC_ROCKSDB) cargo build $(LOCKED) --profile $(PROFILE) --package bench --bins
	$(if $(QUICK),scripts/peers --test $(PEERS_FLAGS))
	scripts/peers $(PEERS_FLAGS) --bench $(PROGRAMS)/bench $(STORE_FLAG) $(if $(QUICK),--quick) $(if $(ONLY),--only "$(ONLY)")

.PHONY: audit
audit: setup
	scripts/audit
