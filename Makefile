# `make` lists the targets. `make check` is what CI runs; it changes nothing.
.DEFAULT_GOAL := help
.PHONY: help check fmt lint doc deny test fix dev demo figure-8 pbs bench bench-growth bench-memory \
	bench-listing bench-overload bench-six bench-steady bench-join kill-9 upgrade load-all schemathesis clients idle-connections gossip-scale \
	gossip-sim fuzz fuzz-keep k8s-validate containers monitoring helm kubernetes soak console cluster outage anti-entropy sim sim-long io-faults

# The suite starts the two programs that are built before it.
BENCH_SUITE = cargo build --profile dist --quiet -p rondo-node -p rondo-tests --bin rondo --example bare_axum && \
	cargo run --profile dist --quiet -p rondo-node --example bench_suite --

help: ## lists the targets
	@grep -E '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):[^#]*## /\1\t/' | expand -t 16

check: fmt lint doc deny test ## runs all checks of CI; changes nothing

fmt:
	cargo fmt --all --check

lint:
	cargo clippy --workspace --all-targets -- -D warnings

doc:
	RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --quiet

deny: ## checks dependencies: licences, sources, banned crates, known vulnerabilities (needs cargo-deny)
	@if ! cargo deny --version >/dev/null 2>&1; then \
		echo "SKIPPED: cargo-deny is not installed, so the dependencies were not checked (cargo install cargo-deny)"; \
	else \
		cargo deny --log-level error check bans licenses sources && \
		if cargo deny --log-level off fetch db >/dev/null 2>&1; then cargo deny --log-level error check advisories; \
		else echo "SKIPPED: the list of known vulnerabilities (RustSec) cannot be reached"; fi; \
	fi

test: ## runs all tests
	cargo test --workspace

fix: ## formats the code and applies clippy's fixes
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all

dev: ## runs a local cluster of three nodes
	cargo run --release -- dev

demo: ## runs a local cluster, kills a node and restarts it
	cargo run --release -- dev --demo --exit

figure-8: ## compares load balancing as in the Dynamo paper (SOSP 2007, figure 8)
	cargo run --release --quiet -p rondo-ring --example figure_8

pbs: ## compares the model and the code with the table of Probabilistically Bounded Staleness (VLDB 2012)
	cargo run --release --quiet -p rondo-coordinator --example pbs

bench: ## compares three nodes with bare axum (sizes: node/examples/bench_suite/sizes.rs)
	$(BENCH_SUITE) compare

bench-growth: ## compares 10 million keys with 10,000 (BENCH_KEYS_MANY, BENCH_KEYS)
	$(BENCH_SUITE) growth

bench-memory: ## measures the memory of an idle node with a million objects, and its start after SIGKILL (BENCH_OBJECTS)
	$(BENCH_SUITE) memory

bench-listing: ## lists a million keys through one node: time and memory (BENCH_OBJECTS)
	$(BENCH_SUITE) listing

bench-linearizable: ## compares linearizable buckets with eventual ones, and with etcd if that is installed
	$(BENCH_SUITE) linearizable

bench-six: ## compares six nodes on this machine with three
	$(BENCH_SUITE) six

bench-overload: ## sends eight times what three nodes can carry out (BENCH_OVERLOAD=60s)
	$(BENCH_SUITE) overload

bench-steady: ## writes for ten minutes and shows how long the slowest PUTs take (BENCH_PARTS, of BENCH_DURATION each)
	$(BENCH_SUITE) steady

bench-join: ## lets a fourth node join three with 2 GiB each: speed, CPU time and p99 meanwhile (BENCH_JOIN_GIB)
	$(BENCH_SUITE) join

gossip-scale: ## measures the cost and the speed of gossip with 10, 100 and 1,000 nodes (docs/gossip.md)
	cargo test --release --quiet -p rondo-gossip --test simulation scale -- --ignored --nocapture

gossip-sim: ## simulates failure detection with 1,000 seeds, and 24 hours of lost messages (40 and 1 in `make test`)
	RONDO_GOSSIP_SEEDS=1000 RONDO_GOSSIP_HOURS=24 cargo test --release -p rondo-gossip --test simulation -- --nocapture

kill-9: ## kills the engine and a cluster's nodes under load, 200 times (20 in `make test`)
	RONDO_KILL_ROUNDS=200 cargo test --release -p rondo-storage --test engine_kill --test engine_copies -- --nocapture
	RONDO_KILL_ROUNDS=200 cargo test --release -p rondo-tests --test kill -- --nocapture

cluster: ## tests real processes with faults and checks their histories (RONDO_CLUSTER_SECONDS=20; 2 in `make test`)
	RONDO_CLUSTER_SECONDS=$${RONDO_CLUSTER_SECONDS:-20} cargo test --release -p rondo-tests --test cluster -- \
		--nocapture --test-threads=1

io-faults: ## makes any file call fail or be the last one, and checks what is left (MINUTES=30, CASE='…')
	cargo build --release --quiet -p rondo-node --bin rondo
	cargo run --quiet -p rondo-iofaults -- --minutes $(or $(MINUTES),30) $(if $(CASE),'$(CASE)')

outage: ## tests a node that is down for ten minutes at full write load (RONDO_OUTAGE_SECONDS=600; 5 in `make test`)
	RONDO_OUTAGE_SECONDS=$${RONDO_OUTAGE_SECONDS:-600} cargo test --release -p rondo-tests --test handoff outage -- --nocapture

sim: ## shows one simulated run (SEED=7; KIND=moving, rushed or resizing: the members or N change; KIND=registers: linearizable buckets)
	@cargo run --quiet -p rondo-sim -- $(KIND) $(or $(SEED),0)

sim-long: ## runs thousands of simulations (SEEDS=5000 FROM=0)
	cargo run --release --quiet -p rondo-sim -- $(or $(FROM),0)..$(or $(SEEDS),5000)
	cargo run --release --quiet -p rondo-sim -- moving $(or $(FROM),0)..$(or $(SEEDS),5000)
	cargo run --release --quiet -p rondo-sim -- rushed $(or $(FROM),0)..$(or $(SEEDS),5000)
	cargo run --release --quiet -p rondo-sim -- resizing $(or $(FROM),0)..$(or $(SEEDS),5000)
	cargo run --release --quiet -p rondo-sim -- registers $(or $(FROM),0)..$(or $(SEEDS),5000)
	cargo run --release --quiet -p rondo-sim -- upgrading $(or $(FROM),0)..$(or $(SEEDS),5000)

# The binaries of the releases. One that is missing is built from its commit.
RELEASES = target/releases

$(RELEASES)/rondo-%:
	rm -rf target/release-$* && mkdir -p target/release-$* $(@D)
	git archive -o target/release-$*/source.tar $*
	cd target/release-$* && tar -xmf source.tar && cargo build --locked --target-dir target -p rondo-node --bin rondo
	mv target/release-$*/target/debug/rondo $@ && rm -rf target/release-$*

upgrade: $(RELEASES)/rondo-167efcc $(RELEASES)/rondo-f0c303f ## tests upgrades and the way back with the real releases (RELEASES=folder with rondo-COMMIT)
	RONDO_FIRST_BINARY=$(abspath $<) RONDO_PREVIOUS_BINARY=$(abspath $(lastword $^)) \
		cargo test --workspace --test binary --test system upgrade:: -- --ignored --nocapture --skip record_a_release

idle-connections: ## tests 10,000 idle connections: their cost, and that new clients still connect
	RONDO_IDLE_CONNECTIONS=10000 cargo test --release -p rondo-tests --test idle_connections -- \
		--nocapture --test-threads=1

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

anti-entropy: ## measures the cost of repairs among a million keys of 1 KiB (RONDO_ANTI_ENTROPY_KEYS)
	RONDO_ANTI_ENTROPY_KEYS=$${RONDO_ANTI_ENTROPY_KEYS:-1000000} cargo test --release -p rondo-tests \
		--test anti_entropy the_cost -- --nocapture

load-all: ## loads 20,000 real records into three nodes and kills one half-way (RONDO_DATA=file.jsonl.gz)
	RONDO_LOAD_ALL=1 cargo test --release -p rondo-tests --test load -- --nocapture

schemathesis: ## searches for responses that differ from /openapi.json (SEED=7 EXAMPLES=50; needs python3)
	tests/schemathesis/run.sh

clients: ## tests clients that two generators make from /openapi.json (needs python3)
	tests/clients/run.sh

k8s-validate: ## checks config/k8s against the API schemas of Kubernetes (needs kubectl and python3)
	tests/k8s/validate.sh

kubernetes: ## runs the commands of docs/kubernetes.md in a real cluster (needs root, docker and the programs of Kubernetes)
	cargo test --workspace --test kubernetes_runbook -- --ignored --nocapture

console: ## tests the console in a real browser, and makes its pictures (needs python3 and Chromium)
	tests/console/run.sh

helm: ## compares the Helm chart with config/k8s (needs helm and kubectl)
	cargo test --workspace --test helm -- --ignored --nocapture

monitoring: ## tests alerts and the dashboard with a real Prometheus (needs prometheus and promtool)
	cargo test --workspace --test monitoring -- --ignored --test-threads=1 --nocapture

soak: ## runs mixed load with joins, kills, upgrades and backups for hours, and draws it (RONDO_SOAK_MINUTES=60)
	cargo test --release -p rondo-tests --test soak -- --ignored --nocapture

containers: ## tests the image, the pods and compose.yaml with node failures under load (needs docker on Linux)
	cargo test --workspace --test containers -- --ignored --test-threads=1 --nocapture
