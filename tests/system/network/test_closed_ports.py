"""With its defaults, no launcher gives another host data or control without a secret."""

import subprocess
import sys

import pytest


@pytest.mark.system
@pytest.mark.parametrize("launcher", ["dev", "make-up", "server", "services", "chart"])
def test_another_host_gets_no_data_without_a_secret(launcher):
    subprocess.run([sys.executable, "-m", "tests.system.network.closed_ports", launcher], check=True)
