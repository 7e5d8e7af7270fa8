"""Which events a campaign of `run.py` must trigger. With no seeds, it reports all of them as missing."""

import subprocess
import sys
from pathlib import Path


def run_empty_campaign(*flags):
    command = [sys.executable, Path(__file__).with_name("run.py"), "--no-corpus", "--seeds", "0", *flags]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_cross_shard_campaign_requires_only_events_that_its_seeds_can_trigger():
    campaign = run_empty_campaign("--cluster", "--cross-shard")
    missing = "\n".join(line for line in campaign.stdout.splitlines() if line.startswith("VACUOUS"))
    assert campaign.returncode == 1
    assert "commits across shards" in missing
    assert "shards made by splits" not in missing
    assert [
        word for word in ("mirror", "promotions", "watches", "copies refused", "destroyed") if word in missing
    ] == []


def test_allow_vacuous_reports_missing_events_without_failing():
    campaign = run_empty_campaign("--cluster", "--allow-vacuous")
    assert campaign.returncode == 0
    assert "VACUOUS: no writes through mirrors" in campaign.stdout
    assert "required events never occurred" in campaign.stdout
