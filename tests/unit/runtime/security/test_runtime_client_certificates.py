"""A connection can outlast its client's certificate."""

import time
from base64 import b64encode
from ssl import PEM_cert_to_DER_cert

from flotta_proto.flotta import access_pb2 as pb
from flotta_runtime.security.credentials import Credentials

from tests.harness.manual_clock import ManualClock
from tests.harness.network.certificates import Authority

DAY_MS = 86_400_000


def test_certificate_loses_its_credential_when_it_expires(tmp_path):
    pair = Authority(tmp_path / "ca").sign("app", "URI:urn:app", ends=2)
    presented = "\n" + b64encode(PEM_cert_to_DER_cert(pair.cert.read_text())).decode()
    clock = ManualClock(int(time.time() * 1000))
    credentials = Credentials(clock)
    credentials.take(pb.AccessState(credentials=[{"name": "anonymous"}, {"name": "app", "certificates": ["urn:app"]}]))
    for days, name in ((0, "app"), (1, "app"), (2, "anonymous")):
        clock.advance(days * DAY_MS)
        credentials.heard()
        assert (credentials.holder(presented).name, credentials.name_of(presented)) == (name, name)
        assert credentials.valid_ms(presented) > 0
