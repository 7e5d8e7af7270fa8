"""Certificate expiry is reported weeks ahead, also as a metric, until the certificate is replaced. Refused clients
learn which certificate is at fault."""

from __future__ import annotations

import asyncio
import ssl
import time
from pathlib import Path

import pytest
from cryptography import x509
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.network.connection_check import connection_problem
from flotta_runtime.rpc.grpcio_tls import open_channel
from flotta_runtime.rpc.server import build_server, client_options
from flotta_runtime.tls.certificate_dates import certificates_in, date_text, with_readable_date
from flotta_runtime.tls.certificate_problems import certificate_problem
from flotta_runtime.tls.certificate_times import CertificateTimes
from flotta_runtime.tls.certificate_warnings import CA_CERTIFICATES_MAX, WARN_S
from flotta_runtime.tls.process_tls import Tls, TlsError, TlsFiles

from tests.harness.network.certificates import Authority, Pair, replace

pytestmark = pytest.mark.slow

DAY_S = 86_400
RUSTLS = (
    "invalid peer certificate: certificate expired: verification time 1798040749 (UNIX), but certificate is not valid "
    "after 1797867175 (173574 seconds ago)"
)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"), days=3_650)


def times(tls: Tls, later_s: float = 0.0) -> CertificateTimes:
    """As they are after a while."""
    return CertificateTimes(tls, now_s=lambda: time.time() + later_s)


def test_names_and_dates_are_read(authority: Authority) -> None:
    for days in (90, 40_000):  # dates after 2049 have another encoding
        earliest_s = int(time.time()) + days * DAY_S
        (certificate,) = certificates_in(authority.sign("dated", ends=days).cert.read_bytes())
        assert earliest_s <= certificate.ends_s <= time.time() + days * DAY_S
        assert (certificate.name, certificate.issuer_name) == ("dated", "test-ca")


@pytest.mark.parametrize("body", [b"AAAA", b"AAAAA", b"AA\xffAA"], ids=["not DER", "truncated", "not ASCII"])
def test_unreadable_certificate_hides_no_other(authority: Authority, body: bytes) -> None:
    unreadable = b"-----BEGIN CERTIFICATE-----\n" + body + b"\n-----END CERTIFICATE-----\n"
    assert [ca.name for ca in certificates_in(unreadable + authority.cert.read_bytes())] == ["test-ca"]


def test_serial_number_below_one_is_read_without_a_warning(authority: Authority) -> None:
    """Several public root CAs have the number 0."""
    der = ssl.PEM_cert_to_DER_cert(authority.cert.read_text())
    serial = x509.load_der_x509_certificate(der).serial_number
    encoded = serial.to_bytes(serial.bit_length() // 8 + 1)
    negative = der.replace(encoded, b"\x80" + encoded[1:], 1)  # unlike 0, it keeps all lengths
    assert [ca.name for ca in certificates_in(ssl.DER_cert_to_PEM_cert(negative).encode())] == ["test-ca"]


@pytest.mark.parametrize("correction", ["first", "third"])
def test_rejected_renewal_is_reported_until_corrected(correction: str, authority: Authority, tmp_path: Path) -> None:
    pair = Pair(tmp_path / "server.pem", tmp_path / "server.key")
    pairs = {name: authority.sign(name, ends=100) for name in ("first", "second", "third")}
    replace(pair, pairs["first"])
    tls = Tls(authority.files(pair))
    reported = CertificateTimes(tls, prefix="mirror_")
    pair.cert.write_bytes(pairs["second"].cert.read_bytes())
    tls.refresh()
    assert reported.notices() == {}, "the key may follow in a moment"
    with pytest.raises(TlsError):
        tls.refresh()
    tls.refresh()
    assert f"mirror_tls_key_file {pair.key} is not the key of" in reported.notices()["certificate-rejected"]
    replace(pair, pairs[correction])
    tls.refresh()
    assert reported.notices() == {}


def test_expiry_warning_starts_weeks_early_and_clears_on_replacement(authority: Authority, tmp_path: Path) -> None:
    pair = Pair(tmp_path / "server.pem", tmp_path / "server.key")
    replace(pair, authority.sign("first", ends=100))
    tls = Tls(authority.files(pair))
    (first,) = certificates_in(tls.content.cert)
    assert times(tls, 71 * DAY_S).warnings() == ("", "")
    assert f"(tls_cert_file) expires on {date_text(first.ends_s)}" in times(tls, 73 * DAY_S).warnings().problem
    assert f"(tls_cert_file) expired on {date_text(first.ends_s)}" in times(tls, 101 * DAY_S).warnings().problem
    assert "is not valid before" in times(tls, -DAY_S).warnings().problem
    later = times(tls, 73 * DAY_S)
    assert later.warnings().problem
    replace(pair, authority.sign("second", ends=200))
    assert tls.refresh()
    assert later.warnings() == ("", "")


def test_short_lived_certificate_is_a_problem_only_when_overdue(
    authority: Authority,
) -> None:
    tls = Tls(authority.files(authority.sign("short", ends=9)))
    found = times(tls).warnings()
    assert not found.problem and "make sure that it is replaced by then" in found.remark
    found = times(tls, 7 * DAY_S).warnings()
    assert found.problem and not found.remark


def test_ca_expiry_is_reported_unless_renewed(authority: Authority, tmp_path: Path) -> None:
    old = Authority(tmp_path / "old", "old", days=60)
    pair = authority.sign("served")
    both = tmp_path / "both.pem"
    both.write_bytes(authority.cert.read_bytes() + old.cert.read_bytes())
    tls = Tls(TlsFiles(pair.cert, pair.key, both, both))
    problem = times(tls, 50 * DAY_S).warnings().problem
    assert "the CA certificate 'old' (tls_client_ca_file and tls_ca_file) expires on" in problem
    renewed = Authority(tmp_path / "renewed", "old", days=600)
    both.write_bytes(both.read_bytes() + renewed.cert.read_bytes())
    assert "'old'" not in times(Tls(TlsFiles(ca_file=both)), 50 * DAY_S).warnings().problem


def test_only_the_signing_ca_of_a_system_bundle_counts(authority: Authority, tmp_path: Path) -> None:
    bundle = tmp_path / "bundle.pem"
    others = [Authority(tmp_path / str(number), f"other {number}", days=1) for number in range(CA_CERTIFICATES_MAX)]
    bundle.write_bytes(b"".join(one.cert.read_bytes() for one in (*others, authority)))
    pair = authority.sign("listed", ends=100)
    assert times(Tls(TlsFiles(pair.cert, pair.key, ca_file=bundle))).warnings() == ("", "")


def test_metric_reports_expiry_of_each_certificate(authority: Authority) -> None:
    tls = Tls(authority.files(authority.sign("scraped"), mutual=True))
    metrics = Metrics("test")
    CertificateTimes(tls, metrics)
    (own,), (signer,) = certificates_in(tls.content.cert), certificates_in(tls.content.ca)
    expected = {("tls_cert_file", "scraped"): own, ("tls_ca_file", "test-ca"): signer}
    expected["tls_client_ca_file", "test-ca"] = signer
    for (file, subject), one in expected.items():
        labels = {"file": file, "subject": subject}
        name = "flotta_certificate_expiration_timestamp_seconds"
        assert metrics.registry.get_sample_value(name, labels) == one.ends_s
    CertificateTimes(None, Metrics("of a process without TLS"))
    assert WARN_S == 28 * DAY_S


def test_certificates_for_a_mirror_source_are_reported_under_their_own_settings(authority: Authority) -> None:
    metrics = Metrics("test")
    both = CertificateTimes(Tls(authority.files(authority.sign("own", ends=100))), metrics)
    assert both.notices() == {}
    both.add(Tls(authority.files(authority.sign("mirror", begins=-97, ends=3))), "mirror_")
    assert both.notice("certificate-ends").startswith("its certificate (mirror_tls_cert_file) expires on")
    files = {sample.labels["file"] for metric in both.collect() for sample in metric.samples}
    assert files == {"tls_cert_file", "tls_ca_file", "mirror_tls_cert_file", "mirror_tls_ca_file"}


def test_link_certificate_error_is_stable_and_includes_a_date() -> None:
    assert with_readable_date(f"a:1 cannot be reached: {RUSTLS}") == (
        "a:1 cannot be reached: invalid peer certificate: certificate expired: not valid after 2026-12-21 15:32 UTC"
    )


async def test_refused_client_learns_which_certificate_is_at_fault(authority: Authority, tmp_path: Path) -> None:
    good, ended, early = (
        authority.sign("good"),
        authority.sign("ended", begins=-9, ends=-1),
        authority.sign("early", begins=2),
    )
    gone = Authority(tmp_path / "gone", "gone")
    gone.end()

    async def reason(server: Pair, client: Pair | None, signer: Authority = authority) -> str:
        serving = build_server([], listen="127.0.0.1:0", token="t", tls=Tls(signer.files(server, mutual=True)))
        address = f"127.0.0.1:{await serving.start()}"
        tls = Tls(signer.files(client))
        try:
            async with open_channel(tls, address, client_options()) as channel:
                said = await connection_problem(channel, 10)
                found = await asyncio.to_thread(certificate_problem, tls, address, said)
                return found.replace(address, "ADDRESS")
        finally:
            await serving.stop(0)

    assert await reason(good, good) == ""
    assert await reason(good, None) == ""  # refused, and not because of a date
    assert (await reason(ended, good)).startswith("the certificate of ADDRESS expired on ")
    assert (await reason(early, good)).startswith("the certificate of ADDRESS is not valid before ")
    assert (await reason(good, ended)).startswith(f"our own certificate, tls_cert_file {ended.cert}, expired on ")
    assert (await reason(good, early)).startswith(f"our own certificate, tls_cert_file {early.cert}, is not valid")
    by_gone = gone.sign("by gone")
    assert (await reason(by_gone, by_gone, gone)).startswith("the CA certificate 'gone' expired on ")
