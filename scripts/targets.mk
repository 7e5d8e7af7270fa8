##@ Local cluster

# Sizes, zones and ports come from the environment: N_COORDINATORS N_NODES ZONES (a,b,c) N_GATEWAYS NUM_SHARDS RF
# COORDINATOR_BASE_PORT NODE_BASE_PORT GATEWAY_PORT ADMIN_PORT DATA_DIR LOG_DIR.
CLUSTER := $(PYTHON) scripts/local_cluster.py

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

build-release: ## build with an optimised native module, for benchmarks and wheels
	@python3 scripts/build.py --release

# An old Python, such as that of macOS, cannot import the scripts that would check it.
python-version:
	@python3 -c 'import tomllib' 2>/dev/null || scripts/check_tools.sh python

built:
	@test -x $(PYTHON) || { echo 'nothing was built here: `make up` builds a cluster and starts it' >&2; exit 1; }

wheels: $(if $(QUICK),build,build-release) ## build all wheels for a server image or `make dev` in dist/wheels; QUICK=1 reuses the native module from `make build`
	rm -rf dist/wheels && mkdir -p dist/wheels
	$(PYTHON) -m pip wheel --quiet --wheel-dir dist/wheels --constraint constraints.txt $(if $(QUICK),--no-build-isolation $$(printf -- '--find-links %s ' build/native*),--find-links build/native) ".[server,s3,tracing]" pip

dist: ## build and check sdists, and Linux wheels for x86-64 and arm64, in dist/release (needs rustup or micromamba)
	scripts/dist.sh

proto: built ## generate the protobuf stubs
	$(PYTHON) hatch_build.py

##@ Documentation and releases

site: ## build the manual as a static site with search in build/site
	@python3 -m scripts.website.build

console-pictures: build ## retake the screenshots in docs/reference/console.md on a temporary cluster (four minutes)
	$(PYTHON) scripts/console_pictures.py

release: ## set VERSION=1.2.3, date its changelog entry and record its data; see docs/contributing/releasing.md
	@python3 -B scripts/release.py "$(VERSION)"  # it edits a module that it imports, so write no bytecode
	@$(MAKE) record-release VERSION=$(VERSION)

record-release: build ## the last step of `make release`: record the logs and the stored data of VERSION=1.2.3
	@test "$(VERSION)" = "$$($(PYTHON) version.py)" || { echo "error: these sources are not release '$(VERSION)'" >&2; exit 1; }
	$(PYTHON) -m tests.releases.record v$(VERSION)
	$(PYTHON) -m tests.releases.record_data v$(VERSION)
