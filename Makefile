# Flotta: `make dev` runs it in one process, `make up` as a cluster, `make test` tests it, `make help` lists the main targets.

SHELL := /bin/bash
.DEFAULT_GOAL := help
VENV := .venv
PYTHON := $(VENV)/bin/python
# If it is set, every process recompiles all sources, which doubles its startup time.
unexport PYTHONDONTWRITEBYTECODE

##@ Every day

dev: python-version ## run Flotta in one process, building it if needed; ARGS="--data DIR …" passes options to `flotta dev`
	@python3 scripts/dev.py $(ARGS)

up: setup build run-cluster bootstrap-cluster smoke-test ## build, start and bootstrap a local cluster, and run a smoke test
	@scripts/next_steps.sh
	@$(CLUSTER) console

stop: ## stop the local cluster and keep its data
	@python3 scripts/local_cluster.py stop

build: python-version ## install the Python packages and the native module into the virtual environment, if they changed
	@python3 scripts/build.py

test-quick: build ## run the tests of `make test` that need no cluster
	$(PYTHON) -m pytest $(SIDE_BY_SIDE) -m fast tests/unit tests/simulation tests/releases

test: python-version ## build, and run the fast suite; needs only what `make dev` needs
	@python3 scripts/run_tests.py test

test-full: ## run `make test`, then lint, the Rust tests and all other tests that need no root
	@python3 scripts/run_tests.py test-full

lint: build ## check style, types and import rules
	$(VENV)/bin/ruff format --check .
	$(VENV)/bin/ruff check .
	$(VENV)/bin/python scripts/lint/check_introspection.py
	$(VENV)/bin/python scripts/lint/check_names.py
	$(VENV)/bin/python scripts/lint/check_paths.py
	$(VENV)/bin/python scripts/lint/check_sentences.py
	$(VENV)/bin/mypy
	$(VENV)/bin/lint-imports
	cargo fmt --check --manifest-path native/Cargo.toml

format: build ## format all sources
	$(VENV)/bin/ruff format .
	$(VENV)/bin/ruff check --fix .
	cargo fmt --manifest-path native/Cargo.toml

docs: build ## generate the reference pages and the Helm values schema
	$(PYTHON) scripts/gen_config_docs.py
	$(PYTHON) scripts/gen_command_docs.py
	$(PYTHON) -m scripts.gen_api_docs
	$(PYTHON) scripts/gen_metrics_docs.py
	$(PYTHON) scripts/gen_findings_docs.py
	$(PYTHON) scripts/gen_route_docs.py
	$(PYTHON) scripts/gen_grpc_docs.py
	$(PYTHON) scripts/gen_chart_schema.py
	cp deploy/prometheus/flotta.yml deploy/helm/flotta/alerts.yml

clean: ## stop the cluster and delete all build output
	@if [ -x $(PYTHON) ] && [ -d data/pids ]; then $(CLUSTER) stop; fi
	rm -rf build dist native/target bench/results .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -not -path './$(VENV)/*' -prune -exec rm -rf {} +
	rm -rf $(VENV)

MAIN_TARGETS := dev up smoke-test cluster-status stop build test test-full lint site bench clean

help: ## list the main targets
	@for target in $(MAIN_TARGETS) help-all; do \
		awk -F ':.*## ' -v target=$$target '$$1 == target && NF > 1 {printf "  %-15s %s\n", $$1, $$2}' $(MAKEFILE_LIST); \
	done

help-all: ## list all targets
	@awk -F ':.*## ' '/^##@/ {printf "%s%s\n", gap, substr($$0, 5); gap = "\n"} \
		/^[a-z][a-z0-9-]*:.*## / {printf "  %-20s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

include scripts/targets.mk tests/targets.mk bench/targets.mk

# No target is a file, and some have the name of a folder.
.PHONY: $(shell grep -hoE '^[a-z][a-z0-9-]*:' $(MAKEFILE_LIST) | tr -d :)
