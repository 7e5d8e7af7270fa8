##@ Benchmarks

# Check for the tools before starting a long build.
bench-tools:
	scripts/setup_bench.sh

tool-%:
	@scripts/go_tools.sh $*

bench: bench-tools build-release ## compare with PostgreSQL, etcd and MongoDB, and measure scale-out and failover (about an hour); PARTS=a,b selects parts
	scripts/setup_bench.sh  # the other systems' clients are installed into the built environment
	$(PYTHON) -m bench run $(if $(PARTS),--parts $(PARTS))

bench-page: build-release ## measure and write the Performance page (about 40 minutes); PARTS=a,b only measures those parts
	scripts/setup_bench.sh --page
	$(PYTHON) -m bench run --page $(if $(PARTS),--parts $(PARTS))
	$(if $(PARTS),,$(PYTHON) -m bench publish)

counts: build-release ## count instructions, system calls and wake-ups per operation (needs valgrind); CASES=get,put selects cases, ARGS=--help lists options
	$(PYTHON) -m bench counts $(CASES:%=--cases %) $(ARGS)

soak: build-release ## run a mixed workload, track throughput and memory, and verify the writes; MINUTES=10 TTL=0
	$(PYTHON) -m bench soak --minutes $(or $(MINUTES),10) --ttl $(or $(TTL),0)

k6-gateway-bench: tool-k6 build-release ## run KvDB's k6 mix: up to 50 clients, 20% writes (50 s); GATEWAY=host:port uses an existing cluster
	@$(PYTHON) -m bench load-tools k6-gateway

k6-admin-bench: tool-k6 build-release ## run KvDB's k6 admin loop: up to 25 users (40 s); ADMIN=http://host:port ADMIN_API_KEY=… uses an existing cluster
	@$(PYTHON) -m bench load-tools k6-admin

ghz-gateway-bench: tool-ghz build-release ## run KvDB's ghz test: 20,000 puts, then gets, of one key from 50 clients; GATEWAY=host:port
	@$(PYTHON) -m bench load-tools ghz-gateway

vegeta-admin-bench: tool-vegeta build-release ## run KvDB's vegeta test: 300 reads per second for 30 s; ADMIN=http://host:port ADMIN_API_KEY=…
	@$(PYTHON) -m bench load-tools vegeta-admin
