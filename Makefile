# Flotta: `make dev` runs it in one process, `make up` as a cluster, `make test` tests it, `make help` lists all targets.
#
# Sizes, zones and ports come from the environment: N_COORDINATORS N_NODES ZONES (a,b,c) N_GATEWAYS NUM_SHARDS RF
# COORDINATOR_BASE_PORT NODE_BASE_PORT GATEWAY_PORT ADMIN_PORT DATA_DIR LOG_DIR.

SHELL := /bin/bash
.DEFAULT_GOAL := help
VENV := .venv
PYTHON := $(VENV)/bin/python
CLUSTER := $(PYTHON) scripts/local_cluster.py
# If it is set, every process recompiles all sources, which doubles its startup time.
unexport PYTHONDONTWRITEBYTECODE
# Tests often wait, so there are more workers than cores. Each extra worker has to import all tests.
EXTRA_WORKERS := 3
DEFAULT_WORKERS = $$(python3 -c 'import os; print(min(16, len(os.sched_getaffinity(0)) + $(EXTRA_WORKERS)))')
# A worker crash aborts the run. Replacing the worker would retry its test, or hang.
SIDE_BY_SIDE = --numprocesses $(or $(WORKERS),$(DEFAULT_WORKERS)) --no-loadscope-reorder --max-worker-restart 0
MARKER := not system
SLOWEST := --durations 15 --durations-min 5
COLLECT := $(PYTHON) -m pytest --collect-only --quiet --quiet

.PHONY: test-full test-rest test-times test-select
.PHONY: dev up stop test-quick test format run-cluster run-gateway bootstrap-cluster smoke-test cluster-status \
	logs wipe-data setup build build-release built wheels proto sync-client clean test-system lint test-native \
	test-python test-python-system compile-tests container-engine compose-test installing kvdb-sequences \
	mixed-releases mixed-full-disk sim bank \
	bank-cross-shard bank-mirrored bank-embedded self-care overload bursts fuzz bench-tools bench bench-full counts soak profile k6-gateway-bench \
	k6-admin-bench ghz-gateway-bench vegeta-admin-bench docs site console-pictures release help \
	test-frameworks kubernetes-test alerts-test growth limits \
	nightly network-test indexes-test bookings-test models-test public-data-test queues-test applications-test

##@ Every day

dev: python-version ## run Flotta in one process, building it if needed; ARGS="--data DIR …" passes options to `flotta dev`
	@python3 scripts/dev.py $(ARGS)

up: setup build run-cluster bootstrap-cluster smoke-test ## build, start and bootstrap a local cluster, and run a smoke test
	@scripts/next_steps.sh
	@$(CLUSTER) console

stop: ## stop the local cluster and keep its data
	@python3 scripts/local_cluster.py stop

test-quick: build ## run the tests of `make test` that need no cluster
	$(PYTHON) -m pytest $(SIDE_BY_SIDE) -m fast tests/unit tests/transcripts tests/in_process tests/releases

test: python-version ## build, and run the fast suite; needs only what `make dev` needs
	@python3 scripts/run_tests.py test

format: build ## format all sources
	$(VENV)/bin/ruff format .
	$(VENV)/bin/ruff check --fix .
	cargo fmt --manifest-path native/Cargo.toml

##@ Local cluster

run-cluster: build ## start any local cluster processes that are not running
	@$(CLUSTER) start

run-gateway: build ## start the local gateway after `START_GATEWAY=false make run-cluster`
	@$(CLUSTER) start gateway

bootstrap-cluster: built ## register the nodes and create the shards over HTTP (idempotent)
	@$(CLUSTER) bootstrap

smoke-test: built ## put and get through every gateway
	@$(CLUSTER) smoke

cluster-status: ## show which processes are running and responding
	@python3 scripts/local_cluster.py status

logs: ## show the last lines of every log
	@python3 scripts/local_cluster.py logs

wipe-data: ## delete the local cluster's data and logs (it must be stopped)
	@python3 scripts/local_cluster.py wipe

##@ Build

setup: ## check the tools and create the virtual environment
	@scripts/check_tools.sh
	@test -x $(PYTHON) || python3 -m venv $(VENV)
	@$(PYTHON) -m pip --version >/dev/null

build: python-version ## install the Python packages and the native module into the virtual environment, if they changed
	@python3 scripts/build.py

build-release: ## build with an optimised native module, for benchmarks and wheels
	@python3 scripts/build.py --release

# An old Python, such as that of macOS, cannot import the scripts that would check it.
.PHONY: python-version
python-version:
	@python3 -c 'import tomllib' 2>/dev/null || scripts/check_tools.sh python

built:
	@test -x $(PYTHON) || { echo 'nothing was built here: `make up` builds a cluster and starts it' >&2; exit 1; }

wheels: $(if $(QUICK),build,build-release) ## build all wheels for a server image or `make dev` in dist/wheels; QUICK=1 reuses the native module from `make build`
	rm -rf dist/wheels && mkdir -p dist/wheels
	$(PYTHON) -m pip wheel --quiet --wheel-dir dist/wheels --constraint constraints.txt $(if $(QUICK),--no-build-isolation $$(printf -- '--find-links %s ' build/native*),--find-links build/native) ".[server,s3]" pip

.PHONY: dist test-dist test-dev check-platforms lint-workflows

dist: ## build and check sdists, and Linux wheels for x86-64 and arm64, in dist/release (needs rustup or micromamba)
	scripts/dist.sh

proto: built ## generate the protobuf stubs
	$(PYTHON) hatch_build.py

sync-client: built ## generate the blocking client from the asynchronous one
	$(PYTHON) scripts/gen_sync_client.py

clean: ## stop the cluster and delete all build output
	@if [ -x $(PYTHON) ] && [ -d data/pids ]; then $(CLUSTER) stop; fi
	rm -rf build dist native/target bench/results .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -not -path './$(VENV)/*' -prune -exec rm -rf {} +
	rm -rf $(VENV)

##@ Tests

test-full: ## run `make test`, then lint, the Rust tests and all other tests that need no root
	@python3 scripts/run_tests.py test-full

test-rest: ## run only what `make test-full` adds to `make test`
	@python3 scripts/run_tests.py test-rest

test-system: ## run the tests that need root or external programs, and install those; leaves test-only wheels in dist/wheels
	@python3 scripts/run_tests.py test-system

lint: build ## check style, types and import rules
	$(VENV)/bin/ruff format --check .
	$(VENV)/bin/ruff check .
	$(VENV)/bin/mypy
	$(VENV)/bin/lint-imports
	cargo fmt --check --manifest-path native/Cargo.toml

check-platforms: build ## type-check for macOS and Windows, and build with the minimum Rust (needs rustup or micromamba)
	$(VENV)/bin/mypy --platform darwin --no-warn-unreachable --cache-dir .mypy_cache/darwin libs services clients/python
	$(VENV)/bin/mypy --platform win32 --no-warn-unreachable --cache-dir .mypy_cache/win32 --follow-imports silent \
		clients/python libs/runtime/flotta_runtime/{clock.py,tls}
	scripts/check_macos.sh
	scripts/with_rust.sh minimum aarch64-apple-darwin cargo build --locked --manifest-path native/Cargo.toml --target-dir native/target/minimum

lint-workflows: ## check .github/workflows with actionlint and zizmor (needs micromamba)
	test -d build/workflow-tools || micromamba create --yes --quiet --prefix ./build/workflow-tools --channel conda-forge actionlint zizmor
	PATH="$$PWD/build/workflow-tools/bin:$$PATH" actionlint
	build/workflow-tools/bin/zizmor --offline .github/workflows

test-native: ## run the Rust tests and clippy
	scripts/test_native.sh

test-python: compile-tests ## run the Python tests that need no root; MARKER=fast or full selects a suite, WORKERS=1 runs them serially
	$(PYTHON) -m pytest $(SIDE_BY_SIDE) -m "$(MARKER)" $(SLOWEST)

# Collect once, so that workers import only the files that have system tests.
test-python-system: EXTRA_WORKERS := 2
test-python-system: build ## run the Python tests of `make test-system`, after it has installed their programs
	set -o pipefail; files=$$($(COLLECT) -m system | tee build/collected | grep -o '^tests/.*\.py') || { cat build/collected; exit 1; }; \
		$(PYTHON) -m pytest $(SIDE_BY_SIDE) -m system $(SLOWEST) $$files

# Every worker imports all selected tests. Without this, each would also compile them on the first run.
compile-tests: build
	@stamp="$(VENV)/.compiled $(MARKER)"; [ "$$stamp" -nt $(VENV)/.packages ] || \
		{ $(COLLECT) -m "$(MARKER)" >build/collected && touch "$$stamp"; } || { cat build/collected; exit 1; }

test-times: build ## record the CPU time of new test files, or of FILES="a b", and add them to `make test` if they fit
	$(PYTHON) -m scripts.select_tests times $(FILES)

test-select: build ## measure all tests and choose the files of `make test` again (15 minutes; needs Python 3.12 or newer)
	$(PYTHON) -m scripts.select_tests select

test-dev: build ## test `flotta dev`, the pytest fixture and the embedded database; also for macOS
	$(PYTHON) -m pytest --quiet --noconftest tests/platforms/local_development.py

test-dist: ## test the wheels of `make dist` without a compiler; ARCH=aarch64 emulates arm64
	scripts/test_dist.sh $(ARCH)

container-engine:
	@python3 scripts/compose_test.py --check

compose-test: container-engine wheels ## test the Docker Compose cluster end to end
	$(PYTHON) scripts/compose_test.py

installing: build ## test the documented installation methods, including compilation (minutes); INTO=python3.13 selects the interpreter
	COMPILE=1 INTO=$(INTO) $(PYTHON) -m pytest -q tests/e2e/test_installing.py

test-frameworks: build ## run upstream framework tests against flotta.contrib (minutes); ONLY=django selects one, INTO=python3.13 the interpreter
	$(PYTHON) scripts/test_frameworks.py --only "$(ONLY)" --python "$(INTO)" $(SEEDS:%=--seeds %) $(SIM_BASE:%=--base %)

kvdb-sequences: build ## replay the requests of KvDB's scripts and load tools; TRANSPORT=grpcio uses grpcio
	FLOTTA_TEST_TRANSPORT=$(TRANSPORT) $(PYTHON) -m pytest -q -s tests/e2e/test_kvdb_sequences.py

mixed-releases: build ## test a cluster that mixes this release with the built checkout OTHER=/path (six minutes)
	$(PYTHON) tests/releases/mixed_queue.py $(OTHER)
	$(PYTHON) tests/releases/mixed_queue_limits.py $(OTHER)
	$(PYTHON) tests/releases/mixed_workers.py $(OTHER)
	$(PYTHON) tests/releases/mixed_groups.py $(OTHER)
	$(PYTHON) tests/releases/mixed_queries.py $(OTHER)
	$(PYTHON) tests/releases/mixed_extended_puts.py $(OTHER)
	$(PYTHON) tests/releases/mixed_cluster.py $(OTHER)

mixed-full-disk: build ## test full disks in such a cluster (two minutes; needs root)
	$(PYTHON) tests/releases/mixed_full_disk.py $(OTHER)

##@ Long tests

SIM = $(PYTHON) tests/simulation/run.py $(SEEDS:%=--seeds %) $(SEED:%=--seed %) $(SIM_BASE:%=--base %) $(FILTER:%=--filter %) $(ARGS)

sim: build ## run a simulator: WORLD=commits SEEDS=200; SEED=k replays a seed, PLANTED=1 plants known bugs, ARGS=--help lists the worlds
	$(if $(filter-out 0 1,$(PLANTED)),$(error PLANTED must be 0 or 1, not "$(PLANTED)"; BUGS="a b" selects bugs))
	$(SIM) --world "$(or $(WORLD),shards)" $(if $(filter 1,$(PLANTED))$(BUGS),--planted $(BUGS))

nightly: ## run simulators, planted bugs, fuzzing and long tests (hours); ONLY=sim,soak selects parts; see docs/nightly.md
	@exec python3 scripts/nightly.py --only "$(ONLY)" $(SEEDS:%=--seeds %) $(PLANTED:%=--planted %) $(MINUTES:%=--minutes %) \
		$(FUZZ_SECONDS:%=--fuzz-seconds %) $(RACES:%=--races %) $(SIM_BASE:%=--base %) $(if $(OTHER),--other "$(OTHER)")

bank: build ## check bank transfers while nodes are killed, paused and wiped; MINUTES=5
	BANK_SECONDS=$$(($(or $(MINUTES),5) * 60)) $(PYTHON) -m pytest -q -s tests/robustness/test_bank.py

bank-cross-shard: build ## check transfers between shards and tables under kills, pauses, splits, merges and backups; MINUTES=5
	BANK_SECONDS=$$(($(or $(MINUTES),5) * 60)) $(PYTHON) -m pytest -q -s tests/robustness/cross_shard_bank.py

bank-mirrored: build ## check bank transfers at two mirrored sites that fail, are partitioned and swap roles; MINUTES=10 SEED=7
	BANK_SECONDS=$$(($(or $(MINUTES),10) * 60)) BANK_SEED=$(or $(SEED),7) $(PYTHON) -m pytest -q -s tests/robustness/test_mirrored_bank.py

growth: build ## fill a table until it has split twice and spread to six nodes, beside a bank, a watch, a mirror and an archive
	$(PYTHON) -m pytest -q -s tests/robustness/growing_day.py

indexes-test: build ## compare indexes with SQLite, and race for a unique value, while leaders are killed; MINUTES=5
	INDEXES_SECONDS=$$(($(or $(MINUTES),5) * 60)) $(PYTHON) -m pytest -q -s tests/robustness/indexes_under_faults.py

bookings-test: build ## race for rooms with queries in transactions, while leaders are killed and the table splits; RACES=100000
	BOOKINGS_RACES=$(or $(RACES),100000) $(PYTHON) -m pytest -q -s tests/robustness/booking_races.py

models-test: build ## change the models of the Conduit example under load, with two versions serving
	$(PYTHON) -m pytest -q -s tests/robustness/changing_models.py

public-data-test: build ## load public data sets as they ship and as pandas saves them, and compare index queries with SQLite
	$(PYTHON) -m pytest -q -s tests/robustness/public_data.py

queues-test: build ## run 20,000 jobs while workers, gateways and leaders are killed and the table splits
	$(PYTHON) -m pytest -q -s tests/robustness/queues_under_faults.py tests/robustness/worker_under_faults.py \
		tests/robustness/rolling_deployments.py tests/robustness/worker_manual.py

endurance: build ## run all features together under faults, with an upgrade from the built checkout OTHER=/path if given; MINUTES=120 SEED=7
	ENDURANCE_MINUTES=$(or $(MINUTES),120) ENDURANCE_SEED=$(or $(SEED),7) ENDURANCE_OTHER=$(OTHER) \
		$(PYTHON) -m pytest -q -s tests/robustness/endurance/everything_together.py

applications-test: build ## run Airflow, Superset and a Django site from PyPI while leaders are killed; ONLY=airflow selects one
	$(PYTHON) tests/applications/run.py --only "$(ONLY)"

limits: build ## try the limits of docs/limits.md at their stated sizes, under writes; CHECKS="batch watches" selects checks
	$(PYTHON) tests/limits/run.py $(CHECKS)

bank-embedded: build ## check bank transfers in an embedded database under kills, pauses and partitions (needs root); MINUTES=5
	BANK_SECONDS=$$(($(or $(MINUTES),5) * 60)) $(PYTHON) -m pytest -q -s tests/robustness/test_embedded_bank.py

self-care: build ## test self-healing under load with lost, added and drained nodes and clock skew (needs faketime); TRANSPORT=grpcio uses grpcio
	FLOTTA_TEST_TRANSPORT=$(TRANSPORT) $(PYTHON) -m pytest -q -s tests/e2e/test_self_care.py tests/e2e/test_wrong_clocks.py

kubernetes-test: build ## test the Helm chart on a real kubelet under write load (needs root and micromamba); ARGS=--help lists the steps
	$(PYTHON) tests/kubernetes/run.py $(ARGS)

network-test: build ## check that no call fails while a host has a network fault (needs root); ARGS=--help lists the faults
	scripts/setup_network.sh
	$(PYTHON) tests/network/run.py $(ARGS)

alerts-test: build ## check which alerts Prometheus fires for real outages; ARGS=--help lists the outages
	$(PYTHON) tests/alerts/run.py $(ARGS)

overload: build-release ## flood a local test gateway and report the effect on a well-behaved client
	$(PYTHON) tests/robustness/overload.py

bursts: build-release ## check bursts and overload for each kind of call; ARGS=--help lists the options
	$(PYTHON) tests/robustness/bursts.py $(ARGS)

fuzz: ## fuzz each decoder for SECONDS=n; new inputs go to native/fuzz/corpus
	scripts/fuzz.sh $(or $(SECONDS),60)

##@ Benchmarks

# Check for the tools before starting a long build.
bench-tools:
	scripts/setup_bench.sh

tool-%:
	@scripts/go_tools.sh $*

bench: bench-tools build-release ## compare with PostgreSQL and etcd, and measure scale-out and failover (about 35 minutes); PARTS=a,b selects parts
	scripts/setup_bench.sh  # PySyncObj is installed into the built environment
	$(PYTHON) -m bench run $(if $(PARTS),--parts $(PARTS))

bench-full: bench-tools build-release ## run all benchmark parts (over an hour); PARTS=sdk,core selects parts
	scripts/setup_bench.sh  # PySyncObj is installed into the built environment
	$(PYTHON) -m bench run $(if $(PARTS),--parts $(PARTS),--full)

counts: build-release ## count instructions, system calls and wake-ups per operation (needs valgrind); CASES=get,put selects cases, ARGS=--help lists options
	$(PYTHON) -m bench counts $(CASES:%=--cases %) $(ARGS)

soak: build-release ## run a mixed workload, track throughput and memory, and verify the writes; MINUTES=10 TTL=0
	$(PYTHON) -m bench soak --minutes $(or $(MINUTES),10) --ttl $(or $(TTL),0)

profile: bench-tools build-release ## profile the gateway and node-1 under load; OPERATION=get CONC=200 changes the workload
	scripts/setup_bench.sh  # py-spy is installed into the built environment
	$(PYTHON) -m bench profile --operation $(or $(OPERATION),put) --conc $(or $(CONC),50)

k6-gateway-bench: tool-k6 build-release ## run KvDB's k6 mix: up to 50 clients, 20% writes (50 s); GATEWAY=host:port uses an existing cluster
	@$(PYTHON) -m bench load-tools k6-gateway

k6-admin-bench: tool-k6 build-release ## run KvDB's k6 admin loop: up to 25 users (40 s); ADMIN=http://host:port ADMIN_API_KEY=… uses an existing cluster
	@$(PYTHON) -m bench load-tools k6-admin

ghz-gateway-bench: tool-ghz build-release ## run KvDB's ghz test: 20,000 puts, then gets, of one key from 50 clients; GATEWAY=host:port
	@$(PYTHON) -m bench load-tools ghz-gateway

vegeta-admin-bench: tool-vegeta build-release ## run KvDB's vegeta test: 300 reads per second for 30 s; ADMIN=http://host:port ADMIN_API_KEY=…
	@$(PYTHON) -m bench load-tools vegeta-admin

##@ Documentation and releases

docs: build ## generate the reference pages, the Helm values schema and the list of public interfaces
	$(PYTHON) scripts/gen_config_docs.py
	$(PYTHON) scripts/gen_command_docs.py
	$(PYTHON) scripts/gen_api_docs.py
	$(PYTHON) scripts/gen_metrics_docs.py
	$(PYTHON) scripts/gen_chart_schema.py
	$(PYTHON) scripts/gen_native_schema.py
	cp deploy/prometheus/flotta.yml deploy/helm/flotta/alerts.yml
	$(PYTHON) scripts/gen_public_surface.py

site: ## build the manual as a static site with search in build/site
	@python3 scripts/build_site.py

console-pictures: build ## retake the screenshots in docs/console.md on a temporary cluster (four minutes)
	$(PYTHON) scripts/console_pictures.py

release: ## set VERSION=1.2.3 and date its changelog entry; see docs/releasing.md
	@python3 -B scripts/release.py "$(VERSION)"  # it edits a module that it imports, so write no bytecode

help: ## list the targets
	@awk -F ':.*## ' '/^##@/ {printf "%s%s\n", gap, substr($$0, 5); gap = "\n"} \
		/^[a-z][a-z0-9-]*:.*## / {printf "  %-20s %s\n", $$1, $$2}' Makefile

# Deprecated targets keep working, but `make help` omits them.
DEPRECATED += sim-archive sim-cluster sim-commits sim-embedded sim-growth sim-locks sim-network sim-sdk sim-split
DEPRECATED += sim-planted sim-archive-planted sim-cluster-planted sim-commits-planted sim-growth-planted
DEPRECATED += sim-locks-planted sim-network-planted sim-sdk-planted sim-split-planted
.PHONY: $(DEPRECATED)

$(filter-out %-planted sim-embedded,$(DEPRECATED)): sim-%: build
	$(SIM) --world $*

$(filter %-planted,$(DEPRECATED)): sim%planted: build
	$(SIM) --world $(or $(subst -,,$*),shards) --planted

sim-embedded: build
	SIM_EMBEDDED_SEEDS=$(or $(SEEDS),12) $(PYTHON) -m pytest -q $(SIDE_BY_SIDE) tests/simulation/test_embedded_*.py
