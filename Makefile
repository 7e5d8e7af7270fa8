# Flotta: `make dev` runs it in one process, `make up` as a cluster, `make test` proves it, `make help` lists the rest.
#
# Sizes, zones and ports come from the environment: N_COORDINATORS N_NODES ZONES (a,b,c) N_GATEWAYS NUM_SHARDS RF
# COORDINATOR_BASE_PORT NODE_BASE_PORT GATEWAY_PORT ADMIN_PORT DATA_DIR LOG_DIR.

SHELL := /bin/bash
.DEFAULT_GOAL := help
VENV := .venv
PYTHON := $(VENV)/bin/python
CLUSTER := $(PYTHON) scripts/local_cluster.py
# Where it is set, every process compiles all sources anew: half of what its start costs.
unexport PYTHONDONTWRITEBYTECODE
# Tests wait a good deal, so there are more workers than cores. Each worker costs the CPU time to import all tests.
EXTRA_WORKERS := 3
DEFAULT_WORKERS = $$(python3 -c 'import os; print(min(16, len(os.sched_getaffinity(0)) + $(EXTRA_WORKERS)))')
# A worker that crashes ends the run. Replacing it would retry its test, or hang.
SIDE_BY_SIDE = --numprocesses $(or $(WORKERS),$(DEFAULT_WORKERS)) --no-loadscope-reorder --max-worker-restart 0
SLOWEST := --durations 15 --durations-min 5
COLLECT := $(PYTHON) -m pytest --collect-only --quiet --quiet

.PHONY: dev up stop test-quick test format run-cluster run-gateway bootstrap-cluster smoke-test cluster-status \
	logs wipe-data setup build build-release built wheels proto sync-client clean test-system lint test-native \
	test-python test-python-system compile-tests container-engine compose-test installing kvdb-sequences \
	mixed-releases sim sim-cluster sim-locks sim-embedded sim-planted sim-cluster-planted sim-locks-planted bank \
	bank-mirrored bank-embedded self-care overload fuzz bench-tools bench bench-full soak profile k6-gateway-bench \
	k6-admin-bench ghz-gateway-bench vegeta-admin-bench docs site console-pictures release help sim-archive \
	sim-archive-planted sim-sdk sim-sdk-planted test-frameworks kubernetes-test alerts-test

##@ Every day

dev: ## Flotta in one process; builds what is missing first; ARGS="--data DIR …": options of `flotta dev`
	@python3 scripts/dev.py $(ARGS)

up: setup build run-cluster bootstrap-cluster smoke-test ## build, start and bootstrap a local cluster, and run a smoke test
	@scripts/next_steps.sh
	@$(CLUSTER) console

stop: ## stop the local cluster; data stays
	@python3 scripts/local_cluster.py stop

test-quick: build ## the tests that start no cluster and are not slow
	$(PYTHON) -m pytest $(SIDE_BY_SIDE) -m "not slow and not system" tests/unit tests/transcripts tests/in_process tests/releases

test: ## build, lint and every test that needs only Python, Rust and a C compiler; for any user
	@python3 scripts/run_tests.py test

format: build ## format all sources
	$(VENV)/bin/ruff format .
	$(VENV)/bin/ruff check --fix .
	cargo fmt --manifest-path native/Cargo.toml

##@ Local cluster

run-cluster: build ## start what is missing of the local cluster
	@$(CLUSTER) start

run-gateway: build ## start the local gateway, where `START_GATEWAY=false make run-cluster` left it out
	@$(CLUSTER) start gateway

bootstrap-cluster: built ## register the nodes and create the shards over HTTP (safe to repeat)
	@$(CLUSTER) bootstrap

smoke-test: built ## put and get through every gateway
	@$(CLUSTER) smoke

cluster-status: ## which processes run, and which respond
	@python3 scripts/local_cluster.py status

logs: ## the last lines of every log
	@python3 scripts/local_cluster.py logs

wipe-data: ## delete the local cluster's data and logs (it must be stopped)
	@python3 scripts/local_cluster.py wipe

##@ Build

setup: ## check the tools and create the virtual environment
	@scripts/check_tools.sh
	@test -x $(PYTHON) || python3 -m venv $(VENV)
	@$(PYTHON) -m pip --version >/dev/null

build: ## install the Python packages and the native module into the virtual environment, if they changed
	@python3 scripts/build.py

build-release: ## the same with an optimised native module, for benchmarks and wheels
	@python3 scripts/build.py --release

built:
	@test -x $(PYTHON) || { echo 'nothing was built here: `make up` builds a cluster and starts it' >&2; exit 1; }

wheels: $(if $(QUICK),build,build-release) ## every wheel that a server image or `make dev` needs, into dist/wheels; QUICK=1: with the native half that `make build` made, as tests do
	rm -rf dist/wheels && mkdir -p dist/wheels
	$(PYTHON) -m pip wheel --quiet --wheel-dir dist/wheels --constraint constraints.txt $(if $(QUICK),--no-build-isolation $$(printf -- '--find-links %s ' build/native*),--find-links build/native) ".[server,s3]" pip

proto: built ## generate the protobuf stubs
	$(PYTHON) hatch_build.py

sync-client: built ## generate the blocking client from the asynchronous one
	$(PYTHON) scripts/gen_sync_client.py

clean: ## stop the cluster and delete everything that was built
	@if [ -x $(PYTHON) ] && [ -d data/pids ]; then $(CLUSTER) stop; fi
	rm -rf build dist native/target bench/results .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -not -path './$(VENV)/*' -prune -exec rm -rf {} +
	rm -rf $(VENV)

##@ Tests

test-system: ## the tests that need root or other programs, which it installs; dist/wheels is then for tests, not for servers
	@python3 scripts/run_tests.py test-system

lint: build ## style, types and import rules
	$(VENV)/bin/ruff format --check .
	$(VENV)/bin/ruff check .
	$(VENV)/bin/mypy
	$(VENV)/bin/lint-imports
	cargo fmt --check --manifest-path native/Cargo.toml

test-native: ## the Rust tests and clippy
	scripts/test_native.sh

test-python: build ## the Python tests of `make test`; WORKERS=1: one at a time
	$(PYTHON) -m pytest $(SIDE_BY_SIDE) -m "not system" $(SLOWEST)

# Collected once, so that the workers import only the files with such tests.
test-python-system: EXTRA_WORKERS := 2
test-python-system: build ## the Python tests of `make test-system`, once that has installed their programs
	set -o pipefail; files=$$($(COLLECT) -m system | tee build/collected | grep -o '^tests/.*\.py') || { cat build/collected; exit 1; }; \
		$(PYTHON) -m pytest $(SIDE_BY_SIDE) -m system $(SLOWEST) $$files

# Every worker imports all tests. Without this, each would also compile them.
compile-tests: build
	@$(COLLECT) >build/collected || { cat build/collected; exit 1; }

container-engine:
	@python3 scripts/compose_test.py --check

compose-test: container-engine wheels ## the docker-compose cluster, on a real engine, end to end
	$(PYTHON) scripts/compose_test.py

installing: build ## the documented ways to install Flotta elsewhere, compiling included (minutes); INTO=python3.13: for that one
	COMPILE=1 INTO=$(INTO) $(PYTHON) -m pytest -q tests/e2e/test_installing.py

test-frameworks: build ## the frameworks' own tests against flotta.contrib (minutes); ONLY=django: one of them; INTO=python3.13: with that Python
	$(PYTHON) scripts/test_frameworks.py --only "$(ONLY)" --python "$(INTO)"

kvdb-sequences: build ## replay KvDB's own scripts and load tools, request by request; TRANSPORT=grpcio: over grpcio
	FLOTTA_TEST_TRANSPORT=$(TRANSPORT) $(PYTHON) -m pytest -q -s tests/e2e/test_kvdb_sequences.py

mixed-releases: build ## OTHER=/path/to/a/built/checkout of another release: both in one cluster, while hours of group time pass (three minutes)
	$(PYTHON) tests/releases/mixed_cluster.py $(OTHER)

##@ Simulators

sim: build ## SEEDS=n: that many fresh seeds; SEED=k: replay one exactly and print its transcript
	$(PYTHON) tests/simulation/run.py $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),50))

sim-cluster: build ## SEEDS=n: that many fresh seeds of whole clusters; SEED=k: replay one exactly
	$(PYTHON) tests/simulation/run.py --cluster $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),50))

sim-locks: build ## SEEDS=n: that many fresh seeds of the SDK's lock client; SEED=k: replay one exactly
	$(PYTHON) tests/simulation/run.py --locks $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),50))

sim-sdk: build ## SEEDS=n: that many fresh seeds of the SDK on faulty networks; SEED=k: replay one exactly
	$(PYTHON) tests/simulation/run.py --sdk $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),50))

sim-archive: build ## SEEDS=n: that many fresh seeds of archivers and restores; SEED=k: replay one exactly
	$(PYTHON) tests/simulation/run.py --archive $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),50))

sim-embedded: build ## SEEDS=n: that many seeds for each promise of the embedded database
	SIM_EMBEDDED_SEEDS=$(or $(SEEDS),12) $(PYTHON) -m pytest -q $(SIDE_BY_SIDE) tests/simulation/test_embedded_failover.py \
		tests/simulation/test_embedded_nemesis.py tests/simulation/test_embedded_transfers.py

sim-planted: build ## plant known bugs, one at a time, and count the seeds until the simulator finds each
	$(PYTHON) tests/simulation/planted.py

sim-cluster-planted: build ## the same for the simulator of whole clusters
	$(PYTHON) tests/simulation/planted.py --cluster

sim-locks-planted: build ## the same for the simulator of lock clients
	$(PYTHON) tests/simulation/planted.py --locks

sim-sdk-planted: build ## the same for the simulator of the SDK on faulty networks
	$(PYTHON) tests/simulation/planted.py --sdk

sim-archive-planted: build ## the same for the simulator of archives
	$(PYTHON) tests/simulation/planted.py --archive

##@ Long tests

bank: build ## MINUTES=5: transfers by transactions and calls while nodes are killed, paused and emptied; none may be lost
	BANK_SECONDS=$$(($(or $(MINUTES),5) * 60)) $(PYTHON) -m pytest -q -s tests/robustness/test_bank.py

bank-mirrored: build ## MINUTES=10 SEED=7: transfers at two sites that mirror each other, while both fail, are cut off and change roles
	BANK_SECONDS=$$(($(or $(MINUTES),10) * 60)) BANK_SEED=$(or $(SEED),7) $(PYTHON) -m pytest -q -s tests/robustness/test_mirrored_bank.py

bank-embedded: build ## MINUTES=5: transfers in an embedded database whose processes are killed, paused and cut off (needs root)
	BANK_SECONDS=$$(($(or $(MINUTES),5) * 60)) $(PYTHON) -m pytest -q -s tests/robustness/test_embedded_bank.py

self-care: build ## real clusters under load lose, gain and drain nodes, and have wrong clocks (needs faketime); TRANSPORT=grpcio: over grpcio
	FLOTTA_TEST_TRANSPORT=$(TRANSPORT) $(PYTHON) -m pytest -q -s tests/e2e/test_self_care.py tests/e2e/test_wrong_clocks.py

kubernetes-test: build ## the Helm chart on a real kubelet, under a writer (needs root and micromamba); ARGS=--help: single steps
	$(PYTHON) tests/kubernetes/run.py $(ARGS)

alerts-test: build ## outages of a real cluster under a real Prometheus, and the alerts that fire; ARGS=--help: single outages
	$(PYTHON) tests/alerts/run.py $(ARGS)

overload: build-release ## attacks of every kind on a gateway, beside a quiet client: a table
	$(PYTHON) tests/robustness/overload.py

fuzz: ## SECONDS=n: every decoder under a fuzzer for so long each; what it finds goes to native/fuzz/corpus
	scripts/fuzz.sh $(or $(SECONDS),60)

##@ Benchmarks

# Tools are looked for before minutes go into a build.
bench-tools:
	scripts/setup_bench.sh

tool-%:
	@scripts/go_tools.sh $*

bench: bench-tools build-release ## Put/Get beside etcd and Redis in alternating rounds of one run, what real clients' requests cost, and an idle cluster; PARTS=a,b: others
	scripts/setup_bench.sh  # PySyncObj, which goes into what was built
	$(PYTHON) -m bench run $(if $(PARTS),--parts $(PARTS))

bench-full: bench-tools build-release ## all parts: also programs with the SDK, batches, shards, values, nodes, saturation, start-up, fail-over (more than an hour; PARTS=sdk,core: only these)
	scripts/setup_bench.sh  # PySyncObj, which goes into what was built
	$(PYTHON) -m bench run $(if $(PARTS),--parts $(PARTS),--full)

soak: build-release ## MINUTES=10 TTL=0: a cluster used as applications do: speed, memory by the minute, and every write must be there
	$(PYTHON) -m bench soak --minutes $(or $(MINUTES),10) --ttl $(or $(TTL),0)

profile: bench-tools build-release ## where the CPU of gateway and node-1 goes under load; OPERATION=get CONC=200 for others
	scripts/setup_bench.sh  # py-spy, which goes into what was built
	$(PYTHON) -m bench profile --operation $(or $(OPERATION),put) --conc $(or $(CONC),50)

k6-gateway-bench: tool-k6 build-release ## k6, KvDB's mix: up to 50 clients, 20 % writes, thresholds (50 s); GATEWAY=host:port: another cluster than its own
	@$(PYTHON) -m bench load-tools k6-gateway

k6-admin-bench: tool-k6 build-release ## k6, KvDB's admin loop: up to 25 operators, all 2xx (40 s); ADMIN=http://host:port ADMIN_API_KEY=…: another cluster
	@$(PYTHON) -m bench load-tools k6-admin

ghz-gateway-bench: tool-ghz build-release ## ghz, KvDB's shape: 20,000 puts, then gets, of one key, c=50; GATEWAY=host:port
	@$(PYTHON) -m bench load-tools ghz-gateway

vegeta-admin-bench: tool-vegeta build-release ## vegeta, KvDB's rate: 300 reads a second for 30 s; ADMIN=http://host:port ADMIN_API_KEY=…
	@$(PYTHON) -m bench load-tools vegeta-admin

##@ Documentation and releases

docs: build ## generate the pages of settings, commands, metrics and the Python API, the schema of the chart, and the list of public interfaces
	$(PYTHON) scripts/gen_config_docs.py
	$(PYTHON) scripts/gen_command_docs.py
	$(PYTHON) scripts/gen_api_docs.py
	$(PYTHON) scripts/gen_metrics_docs.py
	$(PYTHON) scripts/gen_chart_schema.py
	cp deploy/prometheus/flotta.yml deploy/helm/flotta/alerts.yml
	$(PYTHON) scripts/gen_public_surface.py

site: ## the manual as a site, with a search that needs no server, into build/site
	@python3 scripts/build_site.py

console-pictures: build ## the pictures of docs/console.md, from a cluster that is started, filled and troubled for them (four minutes)
	$(PYTHON) scripts/console_pictures.py

release: ## VERSION=1.2.3: give the next release its number and its place in the changelog; docs/releasing.md has the rest
	@python3 -B scripts/release.py "$(VERSION)"  # it changes what it imports, so no bytecode may stay
	@python3 scripts/build.py --versions

help: ## list the targets
	@awk -F ':.*## ' '/^##@/ {printf "%s%s\n", gap, substr($$0, 5); gap = "\n"} \
		/^[a-z][a-z0-9-]*:.*## / {printf "  %-20s %s\n", $$1, $$2}' Makefile
