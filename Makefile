# Headwater: build, run and check. `make help` lists the main targets, and `make help-all` the rest too.
SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

CARGO ?= cargo
TARGET_DIR = $(abspath $(or $(CARGO_TARGET_DIR),target))
TOOLS_PATH = $(shell tests/tools/install path)
# The node that `make dist` ships, which is also the one that the benchmarks measure.
SHIPPED = $(TARGET_DIR)/lto/headwater
BUILD_SHIPPED = $(CARGO) build --profile lto --locked -q -p headwater
export CARGO_TERM_COLOR ?= auto
sim mutants: export RUSTC_WRAPPER ?= $(CURDIR)/tests/tools/rustc-wrapper

.PHONY: help help-all demo dist check-macos test gate check upgrade e2e sim mutants soak sweep powerloss burst floods flood-seeds fuzz bench bench-build bench-docs bench-quick bench-history bench-apps bench-access bench-websocket bench-workers bench-bulk bench-backup bench-mirrors bench-cli bench-settings bench-shards bench-features bench-stalls bench-slow-device bench-failover bench-saturate bench-catch-up scale micro restart fix generate tools

help: ## list the main targets
	@echo "  make demo       run three local nodes through two crashes and a durability change"
	@echo "  make test       run every test, against real clients, nats-server and Kubernetes"
	@echo "  make gate       run only the tests that your changes can affect"
	@echo "  make check      run the Rust lints and unit tests only"
	@echo "  make fix        format the code and apply clippy's fixes"
	@echo "  make generate   regenerate the CRDs and the reference pages"
	@echo "  make sim        run the simulator with many seeds"
	@echo "  make soak       run the long forms of the tests, for hours"
	@echo "  make bench      compare speed with nats-server"
	@echo "  make dist       build the release archive, image and charts"
	@echo "  make help-all   list every target, with its options"

help-all: ## list every target
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## (.*)/  make \1\t\2/' | expand -t 22

demo: ## three nodes, 100 000 messages, two kill -9, one durability change; counts what was lost
	@tests/tools/rust-toolchain
	@echo "building headwater; the first build takes about 8 minutes on 2 cores"
	@$(CARGO) build --release --locked -q -p headwater
	@$(TARGET_DIR)/release/headwater demo

dist: ## release archive, OCI images, charts and checksums in target/dist; needs Linux, Helm, Python and busybox-static
	@tests/tools/rust-toolchain
	@$(CARGO) build --profile lto --locked -p headwater
	@$(CARGO) build --release --locked -p headwater-operator -p kubectl-headwater
	@mkdir -p "$(TARGET_DIR)/shipped"
	@ln -f "$(SHIPPED)" "$(TARGET_DIR)"/release/{headwater-operator,kubectl-headwater} "$(TARGET_DIR)/shipped"
	@PATH="$$PATH:$(TOOLS_PATH)" packaging/package "$(TARGET_DIR)/shipped" "$(TARGET_DIR)/dist"

check-macos: ## type-check the platform crate for macOS; needs `rustup target add aarch64-apple-darwin`
	@$(CARGO) clippy --locked --target aarch64-apple-darwin -p headwater-platform -- -D warnings

test: ## every tier: Rust, cluster, SDK, conformance, Kubernetes (docs/testing.md)
	@tests/run all

gate: ## the tiers of `make test` that your changes can affect; BASE=commit to compare with
	@tests/run gate $(BASE)

check: ## the quick one: Rust only
	@tests/run rust

# The commits of 0.1.0 (level 2), 0.1.0 (level 3) and 0.2.0.
FROM ?= 641c74f 85af755 fa1191c3
upgrade: ## roll a loaded cluster from each release (built once, cached; FROM=commit for one) to this tree's shipped build, then `helm upgrade` and `helm rollback` on real Kubernetes nodes (needs root)
	@$(BUILD_SHIPPED)
	@$(CARGO) build --workspace --bins --test cluster --locked -q
	@tests/tools/install all
	@set -e; export PATH="$(TOOLS_PATH):$$PATH" HEADWATER_BIN=$(SHIPPED) HEADWATER_FORMER_BIN; for release in $(FROM); do \
	  echo "upgrading processes from $$release"; \
	  HEADWATER_FORMER_BIN=$$(tests/release/build $$release); \
	  $(CARGO) test --workspace --locked -q --test cluster -- --nocapture --test-threads=1 releases::upgrade::; \
	  if [ $$release = 641c74f ]; then tests/node/console/run without_a_console; tests/node/startup/run release_0_1_0; fi; \
	done
	@tests/kubernetes/e2e/upgrade $(addprefix --from=,$(FROM))

# Only a KUBECONFIG that is named here: one of the environment may well be somebody's production.
e2e: ## both charts on three real Kubernetes nodes, under load and audited; needs root, or KUBECONFIG=file
	@tests/tools/install kube
	@$(CARGO) build --workspace --bins --locked -q
	@tests/kubernetes/e2e/run --only "$(ONLY)" --rounds $(or $(ROUNDS),1) --seed $(SEED) $(if $(findstring command,$(origin KUBECONFIG)),--kubeconfig $(KUBECONFIG))

SEEDS ?= 1000
FIRST ?= 1
sim: ## a simulated cluster under faults: SEEDS=1000 runs from FIRST=1 on; a failure names its seed
	@CARGO=$(CARGO) tests/sim/run $(FIRST) $(SEEDS)

mutants: ## known bugs, put back into a copy, are noticed by the simulation and by real processes; needs root
	@tests/mutants/run

CYCLES ?= 500
SEED ?= 1
soak: ## CYCLES=500 kills and power cuts of real nodes under load, audited (8 s each), the cluster tests in their long form and with 1 and 4 threads, the tests of the nats CLI and jsm.go, `make sweep`, ROUNDS=50 of anything on Kubernetes (30 s each), a Stream deleted and recreated a hundred times, and 1000 Streams at once; needs root
	@$(CARGO) build --workspace --bin headwater --test cluster --locked -q
	@HEADWATER_BIN=$(TARGET_DIR)/debug/headwater HEADWATER_SOAK_CYCLES=$(CYCLES) HEADWATER_SOAK_SEED=$(SEED) \
	  $(CARGO) test --workspace --locked -q --test cluster -- --nocapture soak
	@HEADWATER_BIN=$(TARGET_DIR)/debug/headwater HEADWATER_LONG=1 \
	  $(CARGO) test --workspace --locked -q --test cluster -- --nocapture --test-threads 1 \
	  $(patsubst %,--skip %,crashes::soak:: releases::upgrade:: floods:: $(SWEEPS))
	@for threads in 1 4; do HEADWATER_THREADS=$$threads HEADWATER_BIN=$(TARGET_DIR)/debug/headwater \
	  $(CARGO) test --workspace --locked -q --test cluster -- --skip floods::; done
	@HEADWATER_LONG=1 $(CARGO) test --workspace --locked -q --test sim scenarios::
	@CARGO=$(CARGO) tests/sim/run $(SEED) 1500
	@HEADWATER_BIN=$(TARGET_DIR)/debug/headwater HEADWATER_LONG=1 HEADWATER_SOAK_SEED=$(SEED) tests/node/histories/run
	@tests/tools/install nats
	@HEADWATER_BIN=$(TARGET_DIR)/debug/headwater HEADWATER_LONG=1 HEADWATER_SOAK_SEED=$(SEED) tests/node/differential/run
	@HEADWATER_BIN=$(TARGET_DIR)/debug/headwater HEADWATER_LONG=1 HEADWATER_SOAK_SEED=$(SEED) tests/node/twins/run --jobs 4
	@HEADWATER_BIN=$(TARGET_DIR)/debug/headwater tests/node/tools/run
	@HEADWATER_BIN=$(TARGET_DIR)/debug/headwater HEADWATER_LONG=1 tests/node/mirrors/run
	@HEADWATER_BIN=$(TARGET_DIR)/debug/headwater HEADWATER_LONG=1 tests/node/migrate/run
	@HEADWATER_BIN=$(TARGET_DIR)/debug/headwater HEADWATER_LONG=1 tests/node/backup/run
	@HEADWATER_BIN=$(TARGET_DIR)/debug/headwater HEADWATER_LONG=1 tests/release/dist/run Portable
	@$(MAKE) --no-print-directory sweep
	@$(MAKE) --no-print-directory floods flood-seeds
	@HEADWATER_LONG=1 $(MAKE) --no-print-directory e2e ONLY=rounds ROUNDS=$(or $(ROUNDS),50)
	@HEADWATER_LONG=1 $(MAKE) --no-print-directory e2e ONLY=dead_nodes,leaders_even,canary_,broken_tls,encryption_,a_schedule
	@HEADWATER_LONG=1 $(MAKE) --no-print-directory e2e ONLY=a_newer_build,a_bad_image_is,interrupted_roll,is_drained,pvc_is_deleted,a_wiped_pod,scales_to,a_reinstall,a_deleted_namespace,a_stopped_cluster,safeguards
	@tests/tools/install all
	@HEADWATER_LONG=1 tests/kubernetes/apiserver/run
	@HEADWATER_LONG=1 $(MAKE) --no-print-directory e2e ONLY=logs_in_with_its_secret,users_are_enabled
	@tests/kubernetes/apiserver/cost
	@tests/kubernetes/apiserver/time_waves.py

# The long forms that try every step of something. `make soak` runs the others: see tests/cluster/tests/cluster/main.rs.
SWEEPS = crashes::matrix::every_mode crashes::removals::a_removal_is_atomic crashes::disk_operations::requests_take_effect_once crashes::durability::durability_changes_under_load
sweep: ## a node ends at each operation of its disk in turn, and at each change of durability; about 12 minutes
	@$(CARGO) build --workspace --bin headwater --test cluster --locked -q
	@HEADWATER_BIN=$(TARGET_DIR)/debug/headwater HEADWATER_LONG=1 \
	  $(CARGO) test --workspace --locked -q --test cluster -- --nocapture $(SWEEPS)

powerloss: ## what a power cut of three nodes costs, nats-server beside Headwater; needs root, 3 minutes
	@tests/tools/install nats
	@$(BUILD_SHIPPED)
	@PATH="$(TOOLS_PATH):$$PATH"; NATS_SERVER_BIN=$$(command -v nats-server) HEADWATER_BIN=$(SHIPPED) \
	  $(CARGO) run --locked -q -p headwater-cluster-tests --example powerloss

DISK_MB ?=
THREADS ?= 1
burst: ## how long an acknowledgement takes while others send 20 MB a second, nats-server beside Headwater; 3 minutes; DISK_MB=150 slows the disk (root)
	@tests/tools/install nats
	@$(BUILD_SHIPPED)
	@PATH="$(TOOLS_PATH):$$PATH"; NATS_SERVER_BIN=$$(command -v nats-server) HEADWATER_BIN=$(SHIPPED) HEADWATER_THREADS=$(THREADS) DISK_MB=$(DISK_MB) \
	  $(CARGO) run --release --locked -q -p headwater-cluster-tests --example burst

SECONDS ?= 600
TARGET ?=
fuzz: ## the decoders of disk and network bytes under libFuzzer, SECONDS=600 each, or one: TARGET=name
	@SECONDS_EACH=$(SECONDS) fuzz/run $(TARGET)

# Each benchmark target is an alias of one part of the driver.
BENCH = HEADWATER_BIN=$(SHIPPED) tests/bench/run
bench-build:
	@tests/tools/install nats
	@$(BUILD_SHIPPED)

bench-docs: bench-build ## measure the set of docs/benchmarks.md and rewrite its tables, in at most 24 minutes; OUT=directory keeps or completes the results; needs root, iptables and Go
	@$(BENCH) --write $(if $(OUT),--out $(OUT))

bench: bench-apps ## `make bench-apps`, and the 128 B rows of `make bench-cli`
	@$(BENCH) cli --rows "async, 8 clients, 128 B" --csv $(TARGET_DIR)/bench

bench-cli: bench-build ## `nats bench` against Headwater and nats-server, about 10 minutes after the build; a chart in target/bench
	@$(BENCH) cli --csv $(TARGET_DIR)/bench

bench-apps: bench-build ## workloads like those of applications beside nats-server, about 80 minutes; needs Go and openssl
	@$(BENCH) apps

bench-settings: bench-build ## what allowAsyncFlush and syncMode gain, on this disk, a throttled and a stalling one, and with 1 ms between nodes; about 30 minutes; needs Go and root
	@$(BENCH) settings

bench-bulk: bench-build ## device bytes for each payload byte, and throughput on a volume with limited bandwidth, beside nats-server or BEFORE=an earlier binary; about 15 minutes; needs Go and root
	@$(BENCH) bulk $(if $(BEFORE),--baseline $(BEFORE))

bench-access: bench-build ## what permissions and TLS between nodes cost, about 5 minutes; needs Go and openssl
	@$(BENCH) access

bench-websocket: bench-build ## publish and subscribe over WebSocket beside nats-server, about 3 minutes; needs Go and openssl
	@$(BENCH) websocket

bench-workers: bench-build ## order per key, linearizable gets and dead letters beside nats-server, and plain streams beside BASELINE=an earlier binary; about 3 minutes; needs Go
	@$(BENCH) workers $(if $(BASELINE),--baseline $(BASELINE))

bench-backup: bench-build ## backup and restore of 5 GB beside a plain copy; needs 17 GB of disk
	@$(BENCH) backup

bench-mirrors: bench-build ## how fast mirrors and sources catch up, beside nats-server, about 6 minutes
	@$(BENCH) mirrors
	@$(BENCH) remotes

bench-shards: bench-build ## one node with 1, 2, 4 and 8 threads, and each thread's share in a cluster, about 5 minutes; needs Go
	@$(BENCH) shards
	@$(BENCH) shards --replicas 3 --workload cheap-large --threads 4 8

bench-features: bench-build ## filters, consumers, key-value and objects beside nats-server, about 5 minutes; needs Go
	@$(BENCH) features

SCALE ?= 1
bench-stalls: bench-build ## how long one stream waits while another is purged, listed or flooded, beside nats-server; SCALE=10 for ten times the data; needs Go
	@$(BENCH) stalls --scale $(SCALE)

bench-history: bench-build ## restart time, memory and filtered reads of one stream of 5 and 50 GB, beside nats-server; about 15 minutes; needs Go and 55 GB of disk
	@$(BENCH) history

bench-slow-device: bench-build ## how long `interval` acknowledgements wait while writes or fsyncs are slow, beside nats-server; needs root and strace
	@$(BENCH) slow-device

bench-failover: bench-build ## the longest time without an acknowledgement under twelve faults, and the pauses of nats.go programs under four, beside nats-server; ONLY=kill,disk,apps SERVERS=headwater ROUNDS=3 KEEP_LOGS=1; needs root, iptables and Go
	@$(BENCH) failover --only "$(ONLY)" --rounds $(or $(ROUNDS),3) $(if $(SERVERS),--servers $(SERVERS)) $(if $(KEEP_LOGS),--keep-logs)

bench-saturate: bench-build ## publish at full speed for MINUTES=10; fails if there is an election
	@$(BENCH) saturate --minutes $(or $(MINUTES),10) $(if $(KEEP_LOGS),--keep-logs)

bench-catch-up: bench-build ## how long a wiped node takes to catch up with GIGABYTES=10 under load; needs about 5x that on disk
	@$(BENCH) catch-up --gigabytes $(or $(GIGABYTES),10) $(if $(KEEP_LOGS),--keep-logs)

bench-quick: bench-build ## `make bench-cli` in under 3 minutes
	@$(BENCH) cli --quick --rounds 1

PARTS ?= streams,tail,consumers,connections,subjects,stored
scale: ## what many streams, subjects, consumers, connections and 50 GB cost; about 15 minutes, PARTS=streams,tail,… for some
	@$(BUILD_SHIPPED)
	@HEADWATER_BIN=$(SHIPPED) HEADWATER_THREADS=$(THREADS) ONLY=$(PARTS) \
	  $(CARGO) run --release --locked -q -p headwater-cluster-tests --example scale

floods: ## flood three nodes in memory cgroups until they reject; PARTS=subjects,ids,streams,consumers,readers,idle LIMIT_MIB=256; needs root
	@$(BUILD_SHIPPED)
	@HEADWATER_BIN=$(SHIPPED) $(if $(filter-out file,$(origin PARTS)),ONLY=$(PARTS)) \
	  $(RUNNER) $(CARGO) run --release --locked -q -p headwater-cluster-tests --example floods

flood-seeds: ## random floods of three nodes in memory cgroups; FLOOD_SEEDS=300 (9 s each) from FIRST=1 on, with THREADS=1; needs root
	@$(BUILD_SHIPPED)
	@HEADWATER_BIN=$(SHIPPED) HEADWATER_THREADS=$(THREADS) HEADWATER_FLOOD_SEEDS=$(or $(FLOOD_SEEDS),300) HEADWATER_FLOOD_FIRST=$(FIRST) \
	  $(CARGO) test --workspace --locked -q --test cluster -- --nocapture floods::

micro: ## each stage of the publish path by itself (criterion, which compares with its last run)
	@$(CARGO) bench --locked -q -p headwater-micro

GB ?= 1,4,10
SIZE ?= 1024
restart: bench-build ## how long three nodes take to serve again with GB=1,4,10 stored in messages of SIZE=1024; needs 3x that on disk
	@$(BENCH) restart --gigabytes $(GB) --size $(SIZE)

fix: ## format and apply what clippy can fix
	@$(CARGO) fmt --all
	@$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged

generate: ## write the CRDs from their types, docs/reference, and what is new in the interface snapshot
	@tests/tools/install nats
	@$(CARGO) build --workspace --bins --locked -q
	@$(TARGET_DIR)/debug/crdgen "$(CURDIR)"
	@PATH="$(TOOLS_PATH):$$PATH" HEADWATER_BIN=$(TARGET_DIR)/debug/headwater tests/release/surface/generate

tools: ## install everything that the tests run against
	@tests/tools/install all
