"""One check that fails does not end the reports of a process."""

from unittest.mock import Mock

from flotta_runtime.process import reporter
from flotta_runtime.process.limit_findings import LimitFinding, ResourceSample


def test_findings_of_the_other_checks_are_still_reported(monkeypatch):
    finding = LimitFinding("client-errors", "keeps answering clients with TIMEOUT")
    monkeypatch.setattr(reporter, "finding_sources", [Mock(side_effect=NameError), lambda: [finding]])
    identity = Mock(role="coordinator", listen=":9001", coordinators=())
    identity.name = "db1:9001"
    settings = Mock(uniform_values=dict, risks=list)
    assert reporter.ProcessReporter(settings, identity)._findings([ResourceSample(0)]) == [finding]
