##@ Tests

# Tests often wait, so there are more workers than cores. Each extra worker has to import all tests.
EXTRA_WORKERS := 3
DEFAULT_WORKERS = $$(python3 -c 'import os; print(min(16, len(os.sched_getaffinity(0)) + $(EXTRA_WORKERS)))')
# A worker crash aborts the run. Replacing the worker would retry its test, or hang.
SIDE_BY_SIDE = --numprocesses $(or $(WORKERS),$(DEFAULT_WORKERS)) --no-loadscope-reorder --max-worker-restart 0
MARKER := not system
SLOWEST := --durations 15 --durations-min 5
COLLECT := $(PYTHON) -m pytest --collect-only --quiet --quiet

test-rest: ## run only what `make test-full` adds to `make test`
	@python3 scripts/run_tests.py test-rest

test-system: ## run the tests that need root or external programs, and install those; leaves test-only wheels in dist/wheels
	@python3 scripts/run_tests.py test-system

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

test-python: compile-tests ## run the Python tests that need no root; MARKER=fast, full or nightly selects a suite, WORKERS=1 runs them serially
	$(PYTHON) -m pytest $(SIDE_BY_SIDE) -m "$(MARKER)" $(SLOWEST)

test-python-system: EXTRA_WORKERS := 2
test-python-system: override MARKER := system and not nightly
test-python-system: compile-tests ## run the Python tests of `make test-system`, after it has installed their programs
	$(PYTHON) -m pytest $(SIDE_BY_SIDE) -m "$(MARKER)" $(SLOWEST)

# Every worker imports all selected tests. Without this, each would also compile them on the first run.
# The halves are compiled in parallel.
compile-tests: build
	@stamp="$(VENV)/.compiled $(MARKER)"; [ "$$stamp" -nt $(VENV)/.packages ] || \
		{ echo 0 1 | xargs -n 1 -P 2 $(COLLECT) -m "$(MARKER)" --half >build/collected && touch "$$stamp"; } || \
		{ cat build/collected; exit 1; }

test-dev: build ## test `flotta dev`, the pytest fixture and the embedded database; also for macOS
	$(PYTHON) -m pytest --quiet --noconftest tests/campaigns/portable/test_local_development.py

test-dist: ## test the wheels of `make dist` without a compiler; ARCH=aarch64 emulates arm64
	scripts/test_dist.sh $(ARCH)

container-engine:
	@python3 scripts/compose_test.py --check

compose-test: container-engine wheels ## test the Docker Compose cluster end to end
	$(PYTHON) scripts/compose_test.py

test-frameworks: build ## run upstream framework tests against flotta.contrib (minutes); ONLY=django selects one, INTO=python3.13 the interpreter
	$(PYTHON) scripts/test_frameworks.py --only "$(ONLY)" --python "$(INTO)" $(SEEDS:%=--seeds %) $(SIM_BASE:%=--base %)

mixed-releases: build ## test a cluster that mixes this release with the previous one, built in OTHER=/path (15 minutes; needs root)
	scripts/setup_network.sh --systemd
	$(PYTHON) tests/releases/mixed_queue.py $(OTHER)
	$(PYTHON) tests/releases/mixed_workers.py $(OTHER)
	$(PYTHON) tests/releases/mixed_hold.py $(OTHER)
	$(PYTHON) tests/releases/mixed_hold.py $(OTHER) --machines 3
	$(PYTHON) tests/releases/mixed_hold.py $(OTHER) --machines 3 --grow
	$(PYTHON) tests/releases/mixed_cluster.py $(OTHER)
	$(PYTHON) -m tests.releases.mixed_closing $(OTHER) open
	$(PYTHON) -m tests.releases.mixed_closing $(OTHER) closed

mixed-full-disk: build ## test full disks in such a cluster (two minutes; needs root)
	$(PYTHON) tests/releases/mixed_full_disk.py $(OTHER)

##@ Long tests

SIM = $(PYTHON) tests/simulation/run.py $(SEEDS:%=--seeds %) $(SEED:%=--seed %) $(SIM_BASE:%=--base %) $(FILTER:%=--filter %) $(ARGS)

sim: build ## run a simulator: WORLD=commits SEEDS=200; SEED=k replays a seed, PLANTED=1 plants known bugs, ARGS=--help lists the worlds
	$(if $(filter-out 0 1,$(PLANTED)),$(error PLANTED must be 0 or 1, not "$(PLANTED)"; BUGS="a b" selects bugs))
	$(SIM) --world "$(or $(WORLD),shards)" $(if $(filter 1,$(PLANTED))$(BUGS),--planted $(BUGS))

nightly: ## run simulators, planted bugs, fuzzing and long tests (hours); ONLY=sim,soak selects parts; see docs/contributing/nightly.md
	@exec python3 scripts/nightly.py --only "$(ONLY)" $(SEEDS:%=--seeds %) $(PLANTED:%=--planted %) $(MINUTES:%=--minutes %) \
		$(FUZZ_SECONDS:%=--fuzz-seconds %) $(RACES:%=--races %) $(SIM_BASE:%=--base %) $(if $(OTHER),--other "$(OTHER)")

bank: build ## check bank transfers while nodes are killed, paused and wiped; MINUTES=5
	BANK_SECONDS=$$(($(or $(MINUTES),5) * 60)) $(PYTHON) -m pytest -q -s tests/e2e/transactions/test_bank.py

bank-cross-shard: build ## check transfers between shards and tables under kills, pauses, splits, merges and backups; MINUTES=5
	BANK_SECONDS=$$(($(or $(MINUTES),5) * 60)) $(PYTHON) -m pytest -q -s tests/campaigns/transactions/test_cross_shard_bank.py

bank-mirrored: build ## check bank transfers at two mirrored sites that fail, are partitioned and swap roles; MINUTES=10 SEED=7
	BANK_SECONDS=$$(($(or $(MINUTES),10) * 60)) BANK_SEED=$(or $(SEED),7) $(PYTHON) -m pytest -q -s tests/e2e/mirrors/test_mirrored_bank.py

growth: build ## fill a table until it has split twice and spread to six nodes, beside a bank, a watch, a mirror and an archive
	$(PYTHON) -m pytest -q -s tests/campaigns/cluster/test_growing_day.py

indexes-test: build ## compare indexes with SQLite, and race for a unique value, while leaders are killed; MINUTES=5
	READERS_SEEDS=40 $(PYTHON) -m pytest -q tests/unit/storage/reads/test_storage_{readers,block_counts}.py
	INDEXES_SECONDS=$$(($(or $(MINUTES),5) * 60)) $(PYTHON) -m pytest -q -s tests/campaigns/indexes/test_indexes_under_faults.py

bookings-test: build ## race for rooms with queries in transactions, while leaders are killed and the table splits; RACES=100000
	BOOKINGS_RACES=$(or $(RACES),100000) $(PYTHON) -m pytest -q -s tests/campaigns/transactions/test_booking_races.py

queues-test: build ## run 20,000 jobs while workers, gateways and leaders are killed and the table splits
	$(PYTHON) -m pytest -q -s tests/campaigns/queues/test_queues_under_faults.py tests/campaigns/queues/test_worker_under_faults.py \
		tests/campaigns/queues/test_rolling_deployments.py tests/campaigns/queues/test_worker_manual.py

endurance: build ## run all features together under faults, with an upgrade from the built checkout OTHER=/path if given; MINUTES=120 SEED=7
	ENDURANCE_MINUTES=$(or $(MINUTES),120) ENDURANCE_SEED=$(or $(SEED),7) ENDURANCE_OTHER=$(OTHER) \
		$(PYTHON) -m pytest -q -s tests/campaigns/endurance/test_everything_together.py

applications-test: build ## run Airflow, Superset and a Django site from PyPI while leaders are killed; ONLY=airflow selects one
	$(PYTHON) tests/campaigns/applications/run.py --only "$(ONLY)"

limits: build ## try the limits of docs/reference/limits.md at their stated sizes, under writes; CHECKS="batch watches" selects checks
	$(PYTHON) tests/campaigns/limits/run.py $(CHECKS)

kubernetes-test: build ## test the Helm chart on a real kubelet under write load (needs root and micromamba); ARGS=--help lists the steps
	$(PYTHON) tests/campaigns/kubernetes/run.py $(ARGS)

production-test: build ## follow the guides to production with IPv4 and IPv6, upgrading from OTHER=/path or an earlier release (needs root); ARGS=--help lists the options
	scripts/setup_network.sh --systemd
	$(if $(OTHER)$(filter --chapters --help,$(ARGS)),,$(PYTHON) scripts/nightly.py --build-other-release)
	$(PYTHON) tests/campaigns/production/run.py --other $(or $(OTHER),build/nightly/other-release) $(ARGS)
	$(if $(filter --help,$(ARGS)),,$(PYTHON) tests/campaigns/production/run.py --ipv6 --logs build/production-ipv6 $(ARGS))

network-test: build ## check that no call fails while a host has a network fault (needs root); ARGS=--help lists the faults
	scripts/setup_network.sh
	$(PYTHON) tests/campaigns/network/run.py $(ARGS)

alerts-test: build ## check which alerts Prometheus fires for real outages; ARGS=--help lists the outages
	$(PYTHON) tests/campaigns/monitoring/run.py $(ARGS)

overload: build-release ## flood a local test gateway and report the effect on a well-behaved client
	$(PYTHON) tests/e2e/gateway/overload.py

bursts: build-release ## check bursts and overload for each kind of call; ARGS=--help lists the options
	$(PYTHON) tests/e2e/gateway/bursts.py $(ARGS)

fuzz: ## fuzz each decoder for SECONDS=n; new inputs go to native/fuzz/corpus
	scripts/fuzz.sh $(or $(SECONDS),60)
