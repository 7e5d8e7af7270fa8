"""The Prometheus configuration of the monitoring guide scrapes every process of a cluster that uses TLS."""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from typing import Final

import pytest
import yaml

from tests.harness.cluster.whole_cluster import WholeCluster
from tests.harness.network.certificates import Authority, settings
from tests.integration.monitoring.prometheus_server import ports_of, scraping

pytestmark = pytest.mark.system
ROOT: Final = Path(__file__).resolve().parents[3]
GUIDE: Final = ROOT / "docs/how-to/operate/monitoring.md"
DOCUMENTED_PORTS: Final = (19001, 18001, 17000, 8089)  # in the order of `ports_of`


@pytest.mark.parametrize(("http_tls", "tls_jobs"), [(False, {"flotta-admin"}), (True, {"flotta", "flotta-admin"})])
async def test_every_process_is_scraped(tmp_path: Path, http_tls: bool, tls_jobs: set[str]) -> None:
    authority = Authority(tmp_path / "ca")
    client = authority.sign("prometheus")
    for name, file in {"ca.pem": authority.cert, "cert.pem": client.cert, "key.pem": client.key}.items():
        shutil.copy(file, tmp_path / name)
    shutil.copy(ROOT / "deploy/prometheus/flotta.yml", tmp_path)
    cluster = WholeCluster(tmp_path, None)
    cluster.shared |= settings(authority.files(authority.sign("server"), mutual=True))
    (tmp_path / "metrics-token").write_text("for-prometheus\n")
    cluster.shared |= {"http_tls": http_tls, "metrics_token_file": tmp_path / "metrics-token"}
    try:
        await cluster.start(nodes=1)
        text = re.sub(r", db[23]:\d+", "", GUIDE.read_text("utf-8")).replace("/etc/prometheus/flotta", str(tmp_path))
        for documented, actual in zip(DOCUMENTED_PORTS, ports_of(cluster), strict=True):
            text = text.replace(f"db1:{documented}", f"127.0.0.1:{actual}")
        config, tls_lines = map(yaml.safe_load, re.findall(r"(?s)```yaml\n(.*?)```", text))
        for job in config["scrape_configs"]:
            if job["job_name"] in tls_jobs:
                job.update(tls_lines)
        async with scraping(tmp_path, config) as prometheus:
            services = {sample["metric"]["service"] for sample in await prometheus.value("flotta_service_info")}
        assert services == {"admin", "coordinator", "gateway", "storage"}
    finally:
        await cluster.close()
