# `make` lists the common targets, and `make help-all` all of them. A line that begins with ##@ names a group.
.DEFAULT_GOAL := help
.PHONY: $(shell sed -n 's/^\([a-z0-9-]*\):.*/\1/p' Makefile)

TARGET_DIR = $(or $(CARGO_TARGET_DIR),target)

# The suite starts the binary. If that were built together with the tests, it would have the hooks of the simulator.
# PROFILE=release builds sooner, and is slower. BENCH_RONDO=path/to/rondo measures that binary, and builds none.
BENCH_PROFILE = --profile $(or $(PROFILE),dist) --quiet
BENCH_SUITE = $(if $(BENCH_RONDO),,cargo build $(BENCH_PROFILE) -p rondo-node --bin rondo &&) \
	cargo run $(BENCH_PROFILE) -p rondo-bench --bin bench_suite --
BENCH_LIST = tests/bench/benchmarks.txt
BENCH_NAMES = $(shell sed -n 's/^\([a-z][a-z0-9-]*\) .*/\1/p' $(BENCH_LIST))
# NAME counts only after `make`, because some systems put the host name into an environment variable of that name.
BENCH_CHOSEN = $(or $(if $(filter command line,$(origin NAME)),$(NAME)),compare)

# Tests of the optimised binary, one at a time, with clients that never pause and with data on a real disk.
LONG_TEST = RONDO_FULL_LOAD=1 TMPDIR=$${TMPDIR:-/var/tmp} cargo test --release --workspace --test system --test faults -- --nocapture --test-threads=1
SYSTEM_TEST = cargo test --workspace --test system -- --include-ignored --nocapture
WITH_LONG = --include-ignored --skip manual_ --skip ::child_
PRINT_TARGET = /^[a-z0-9-]+:/ && NF == 2 { printf "  %-20s%s\n", $$1, $$2 }

##@ Everyday work

demo: ## runs a local cluster, kills a node and restarts it
	cargo demo --exit

dev: ## runs a local cluster of three nodes
	cargo run --release -- dev

quick: ## runs the tests of the crates that were edited, and one simulation of each kind (SINCE=HEAD; TEST=part of a name)
	@tests/quick.sh '$(or $(SINCE),HEAD)' $(TEST)

test: ## runs the tests of every crate, one simulation of each kind, and the main features on real clusters
	cargo test --workspace

test-all: ## runs every test that this machine has the programs for
	@tests/all.sh

check: fmt lint doc deny test ## runs the lints and the tests; changes nothing

fix: ## formats the code and applies clippy's fixes
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo clippy --workspace --test '*' --fix --allow-dirty --allow-staged
	cargo fmt --all

sim: ## shows one simulated run (SEED=7, or 0..100 for many; KIND=mixed; MUTANT)
	@cargo build --quiet --profile test --workspace --bin rondo-sim
	@$(TARGET_DIR)/debug/rondo-sim $(or $(KIND),mixed) $(or $(SEED),0) "$(MUTANT)"

mutants: ## gives simulated nodes one defect after the other, which the checkers must find
	RONDO_SIM_SEEDS=$${RONDO_SIM_SEEDS:-3} cargo test --package rondo-sim --test sim -- --include-ignored --show-output mutants::

bench: bench-$(BENCH_CHOSEN) ## runs a benchmark (NAME=compare, see `make bench-list`; PROFILE=dist; sizes: tests/bench/src/sizes.rs)

book: ## builds the manual in target/book, and checks its links (needs mdbook and lychee)
	mdbook build docs
	lychee --offline --include-fragments --no-progress --exclude-path 404.html 'target/book/**/*.html'

help-all: ## lists all targets by group: checks, long tests, deployment, benchmarks and releases
	@awk -F ':.*## ' '/^##@/ { print (groups++ ? "\n" : "") substr($$0, 5) } $(PRINT_TARGET)' Makefile

help:
	@awk -F ':.*## ' '/^##@/ && groups++ { exit } $(PRINT_TARGET)' Makefile

##@ Checks of the sources

fmt: ## checks the formatting
	cargo fmt --all --check

# --all-targets leaves out the test programs that have `test = false`.
lint: ## runs clippy
	cargo clippy --workspace --all-targets --profile test -- -D warnings
	cargo clippy --workspace --test '*' --profile test -- -D warnings

lint-python: ## lints the Python code (needs ruff)
	ruff check --no-cache

lint-typescript: ## lints the TypeScript client and its tests (needs biome)
	cd node/client/typescript && biome ci --error-on-warnings

lint-go: ## checks the formatting of the Go code, and vets it (needs go)
	! gofmt -d node/client/go tests/clients 2>&1 | grep ''
	cd node/client/go && CGO_ENABLED=0 go vet ./...

doc: ## builds the documentation of the crates, and checks its links
	RUSTDOCFLAGS="-D warnings" cargo doc --profile test --workspace --no-deps --quiet

OLDEST_RUST = $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)

oldest-rust: ## checks that the oldest declared Rust compiles the code (needs that version in rustup, or OLDEST_CARGO=a command)
	$(or $(OLDEST_CARGO),cargo +$(OLDEST_RUST)) check --workspace --all-targets --locked --target-dir $(TARGET_DIR)/oldest

deny: ## checks dependencies: licences, sources, banned crates (needs cargo-deny)
	cargo deny --log-level error check bans licenses sources

advisories: ## checks dependencies for known vulnerabilities (needs cargo-deny and the internet)
	cargo deny --log-level error check advisories

settings: ## copies config/rondo.toml into the manual
	{ sed '/^```toml$$/q' docs/reference/settings.md; cat config/rondo.toml; echo '```'; } >docs/reference/settings.md.new
	mv docs/reference/settings.md.new docs/reference/settings.md

portable: ## runs the demo with the fallback for systems other than Linux
	cargo run --features portable -- dev --demo --exit

# A check links nothing, so `true` can stand for the C compiler and the archiver.
macos: ## checks that the Rust code compiles for macOS (needs `rustup target add aarch64-apple-darwin`)
	CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true SDKROOT=/ \
		cargo check --locked --target aarch64-apple-darwin -p rondo-node

##@ Clients and the console

python: ## checks the types of the Python client, and tests it against real nodes (needs python3)
	node/client/python/tests/run.sh

typescript: ## packs the TypeScript client, and tests it against real nodes (needs Node 20, npm, tsc and Chromium)
	node/client/typescript/tests/run.sh

go: ## tests the Go transport (needs go)
	cd node/client/go && CGO_ENABLED=0 go test -count=1 -vet=off .

shop: ## starts the example shop in Python on a local cluster (needs python3; SHOP_PORT=8000, BASE_PORT=7700)
	cargo build --quiet
	python3 -m venv target/shop
	target/shop/bin/pip install --quiet --requirement node/client/python/shop/requirements.txt ./node/client/python
	PATH="$(abspath target/shop/bin):$(abspath $(TARGET_DIR))/debug:$$PATH" node/client/python/shop/start.sh

clients: ## tests clients that two generators make from /openapi.json (needs python3 and go)
	tests/clients/run.sh

schemathesis: ## searches for responses that differ from /openapi.json (SEED=7 EXAMPLES=50; needs python3)
	tests/schemathesis/run.sh

console: ## tests the console in a real browser, and makes its pictures (needs python3 and Chromium)
	tests/console/run.sh

##@ Long tests and searches

test-long: ## searches with fresh seeds; before every release (MINUTES=60, after the build; PROFILE=release; SEED)
	@tests/long.sh '$(or $(MINUTES),60)' '$(or $(PROFILE),release)' $(SEED)

sim-long: ## runs thousands of simulations (SEEDS=5000 FROM=0; KINDS)
	cargo run --release --quiet -p rondo-sim -- '$(or $(KINDS),all)' $(or $(FROM),0)..$(or $(SEEDS),5000)

gossip-sim: ## simulates failure detection with 1,000 seeds, and 24 hours of lost messages (40 and 1 in `make test-all`)
	RONDO_GOSSIP_SEEDS=1000 RONDO_GOSSIP_HOURS=24 cargo test --release -p rondo-gossip --test gossip simulation:: -- --nocapture $(WITH_LONG)

io-sample: ## runs a fixed sample of the cases of `make io-faults`
	cargo test --package rondo-iofaults --test sample -- --ignored whatever_the_disk_does

io-faults: ## makes any file call fail or be the last one, and checks what is left (MINUTES=30, CASE='…')
	cargo build --release --quiet -p rondo-node --bin rondo
	cargo run --quiet -p rondo-iofaults -- --minutes $(or $(MINUTES),30) $(if $(CASE),'$(CASE)')

kill-9: ## kills the engine and a cluster's nodes under load, 200 times (20 in `make test-all`)
	RONDO_KILL_ROUNDS=200 cargo test --release -p rondo-storage-engine --test engine -- --nocapture $(WITH_LONG) engine_kill:: engine_copies::
	RONDO_KILL_ROUNDS=200 $(LONG_TEST) faults::kill::

cluster: ## tests real processes with faults and checks their histories (RONDO_CLUSTER_SECONDS=20; 2 in `make test-all`)
	RONDO_CLUSTER_SECONDS=$${RONDO_CLUSTER_SECONDS:-20} $(LONG_TEST) faults::cluster::

outage: ## tests a node that is down for ten minutes at full write load (RONDO_OUTAGE_SECONDS=600; 5 in `make test-all`)
	RONDO_OUTAGE_SECONDS=$${RONDO_OUTAGE_SECONDS:-600} $(LONG_TEST) outage

idle-connections: ## tests 10,000 idle connections: their cost, and that new clients still connect
	RONDO_IDLE_CONNECTIONS=10000 $(LONG_TEST) api::idle_connections::

load-all: ## loads 20,000 real records into three nodes and kills one half-way (RONDO_DATA=file.jsonl.gz)
	$(LONG_TEST) --ignored cli::load:: api::indexes::

soak: ## runs mixed load with joins, kills, upgrades and backups for hours, and draws it (RONDO_SOAK_MINUTES=60)
	$(LONG_TEST) --ignored faults::soak::

FUZZ_BUILD = --fuzz-dir tests/fuzz --sanitizer none --target-dir target/fuzz
FUZZ_OPTIONS = -dict=tests/fuzz/dictionary -max_total_time=$(or $(FUZZ_SECONDS),60) -rss_limit_mb=2048 -timeout=10
FUZZ_TARGETS = $(or $(TARGET),$(notdir $(basename $(wildcard tests/fuzz/fuzz_targets/*.rs))))

target/fuzz-corpus:
	mkdir -p $@.new && tar -xf tests/fuzz/grown.tar.xz -C $@.new && mv $@.new $@

fuzz: target/fuzz-corpus ## searches for bytes that break a decoder (FUZZ_SECONDS=60 TARGET=log; needs cargo-fuzz)
	cp Cargo.lock tests/fuzz/Cargo.lock
	for target in $(FUZZ_TARGETS); do \
		mkdir -p $</$$target && \
		cargo fuzz run $(FUZZ_BUILD) $$target $</$$target tests/fuzz/corpus/$$target -- $(FUZZ_OPTIONS) || exit 1; \
	done

fuzz-keep: target/fuzz-corpus ## keeps the inputs that reach new code, so that the next `make fuzz` goes on from them
	for target in $(FUZZ_TARGETS); do cargo fuzz cmin $(FUZZ_BUILD) $$target $</$$target || exit 1; done
	tar -cJf tests/fuzz/grown.tar.xz --sort=name --mtime=@0 --owner=0 --group=0 -C $< .

##@ Deployment

containers: ## tests the image, the pods and compose.yaml with node failures under load (needs docker on Linux)
	$(SYSTEM_TEST) deploy::containers::

helm: ## compares the Helm chart with config/k8s (needs helm and kubectl)
	$(SYSTEM_TEST) deploy::helm::

k8s-validate: ## checks config/k8s against the API schemas of Kubernetes (needs kubectl and python3)
	tests/k8s/validate.sh

# KUBERNETES_RONDO and KUBERNETES_PREVIOUS name binaries of this release and of the previous one, which are then not built.
# KUBERNETES_TESTS selects tests by parts of their names. KUBERNETES_JOBS of them run at a time.
KUBERNETES_PREVIOUS = $(RELEASES)/rondo-084d085c
KUBERNETES_REPORT = $(abspath $(TARGET_DIR))/kubernetes.txt

kubernetes: ## runs the commands of docs/guides/kubernetes.md in a real cluster (needs root, docker and the programs of Kubernetes)
	$(if $(KUBERNETES_RONDO),,cargo build --release -p rondo-node --bin rondo)
	test -e $(KUBERNETES_PREVIOUS) || $(MAKE) $(KUBERNETES_PREVIOUS)
	rm -f $(KUBERNETES_REPORT)
	RONDO_TEST_BINARY=$(abspath $(or $(KUBERNETES_RONDO),$(TARGET_DIR)/release/rondo)) \
		RONDO_PREVIOUS_BINARY=$(abspath $(KUBERNETES_PREVIOUS)) RONDO_KUBERNETES_REPORT=$(KUBERNETES_REPORT) \
		$(SYSTEM_TEST) $(or $(KUBERNETES_TESTS),deploy::kubernetes_runbook::) --test-threads=$(or $(KUBERNETES_JOBS),4); \
		status=$$?; sort -s -k1,1 $(KUBERNETES_REPORT); exit $$status

memory: ## runs every route with 64 concurrent clients on nodes that the kernel limits to 256 MiB (needs root)
	TMPDIR=$(or $(TMPDIR),/var/tmp) $(SYSTEM_TEST) api::memory::concurrent_clients:: --test-threads=1

monitoring: ## tests alerts and the dashboard with a real Prometheus (needs prometheus and promtool)
	$(SYSTEM_TEST) deploy::monitoring::

##@ Benchmarks

bench-list: ## lists the names for `make bench NAME=…`, with what each benchmark measures and needs
	@sed -n 's/^[a-z]/  &/p' $(BENCH_LIST)

# What a few benchmarks run before the suite, set for it, or run after it.
BENCH_BEFORE_compare = cargo build $(BENCH_PROFILE) -p rondo-bench --bin bare_axum
BENCH_BEFORE_instructions = cargo build $(BENCH_PROFILE) -p rondo-bench --bin bare_hyper
BENCH_BEFORE_faults = $(if $(BENCH_PYTHON),,python3 -m venv $(TARGET_DIR)/bench-python && $(TARGET_DIR)/bench-python/bin/pip install --quiet ./node/client/python)
BENCH_EXPORT_faults = export BENCH_PYTHON='$(or $(BENCH_PYTHON),$(TARGET_DIR)/bench-python/bin/python)';
BENCH_AFTER_documents = cargo test --release --quiet -p rondo-storage-versions --test versions manual_a_document -- --ignored --nocapture

# `make bench-peers` is the same as `make bench NAME=peers`. A pattern cannot be phony, so it depends on a target that is.
bench-%: always
	$(if $(filter $(BENCH_NAMES),$*),,$(error there is no benchmark "$*"; choose one of: $(sort $(BENCH_NAMES))))
	$(BENCH_BEFORE_$*)
	$(BENCH_EXPORT_$*) $(BENCH_SUITE) $*
	$(BENCH_AFTER_$*)

always:

anti-entropy: ## measures the cost of repairs among a million keys of 1 KiB (RONDO_ANTI_ENTROPY_KEYS)
	RONDO_REAP_SECONDS=60 RONDO_ANTI_ENTROPY_KEYS=$${RONDO_ANTI_ENTROPY_KEYS:-1000000} $(LONG_TEST) faults::anti_entropy::the_cost

gossip-scale: ## measures the cost and the speed of gossip with 10, 100 and 1,000 nodes (docs/internals/gossip.md)
	cargo test --release --quiet -p rondo-gossip --test gossip manual_scale -- --ignored --nocapture

sim-sizes: ## simulates a large cluster: its balance, idle traffic, a join, a listing, a watch (NODES=100; PARTITIONS)
	cargo run --release --quiet -p rondo-sim -- sizes $(or $(NODES),100) $(PARTITIONS)

figure-8: ## compares load balancing as in the Dynamo paper (SOSP 2007, figure 8)
	cargo run --release --quiet -p rondo-ring --example figure_8

pbs: ## compares the model and the code with the table of Probabilistically Bounded Staleness (VLDB 2012)
	cargo run --release --quiet -p rondo-coordinator --example pbs

##@ Releases

package: ## makes an archive and a Debian package in target/package (BINARY=a rondo that is built already)
	$(if $(BINARY),,config/package/optimise.sh)
	config/package/build.sh '$(or $(BINARY),$(TARGET_DIR)/dist/rondo)' target/package

image: ## builds the container image, compiling once (IMAGE=rondo; PGO=yes compiles twice; BINARY=a rondo that is built already)
	config/package/image.sh '$(or $(IMAGE),rondo)' '$(BINARY)'

release: ## makes the packages, the image, the chart, the Python and TypeScript clients and checksums in target/publish (IMAGE, BINARY)
	config/package/release.sh target/publish '$(BINARY)'

# The binaries of the releases. One that is missing is built from its commit.
RELEASES = target/releases

$(RELEASES)/rondo-%:
	rm -rf target/release-$* && mkdir -p target/release-$* $(@D)
	git archive -o target/release-$*/source.tar $*
	cd target/release-$* && tar -xmf source.tar && cargo build --locked --target-dir target -p rondo-node --bin rondo
	mv target/release-$*/target/debug/rondo $@ && rm -rf target/release-$*

UPGRADE_TEST = cargo test --workspace --test binary --test faults -- --ignored --nocapture

upgrade: $(addprefix $(RELEASES)/rondo-,167efcc f0c303f cd124273 1e644291 a39f4eae 084d085c) ## tests upgrades and the way back with the real releases (RELEASES=folder with rondo-COMMIT)
	RONDO_PREVIOUS_BINARY=$(abspath $(word 6,$^)) $(UPGRADE_TEST) upgrade::rolling:: stored::manual_ --skip first_release
	RONDO_PREVIOUS_BINARY=$(abspath $(word 5,$^)) $(UPGRADE_TEST) upgrade::rolling:: stored::manual_ --skip first_release
	RONDO_PREVIOUS_BINARY=$(abspath $(word 4,$^)) $(UPGRADE_TEST) upgrade::rolling:: stored::manual_ --skip first_release
	RONDO_PREVIOUS_BINARY=$(abspath $(word 3,$^)) $(UPGRADE_TEST) upgrade::rolling:: stored::manual_ --skip first_release
	RONDO_PREVIOUS_BINARY=$(abspath $(word 2,$^)) $(UPGRADE_TEST) upgrade::rolling:: upgrade::takeover:: --skip first_release
	RONDO_FIRST_BINARY=$(abspath $<) $(UPGRADE_TEST) first_release
