"""The build installs with uv only where that respects the user's pip settings."""

import pytest

from scripts import build


@pytest.mark.parametrize(
    ("config", "options"),
    [
        ("", []),
        (":env:.quiet='0'\n", []),
        ("global.timeout='60'\ndownload.dest='x'\n", []),
        (
            ":env:.index-url='https://b.example'\nglobal.index-url='https://a.example'\n",
            ["--default-index=https://b.example"],
        ),
        (
            "install.cert='my ca.pem'\nglobal.find-links='\\na\\nb'\n",
            ["--cert=my ca.pem", "--find-links=a", "--find-links=b"],
        ),
        ("global.index-url='https://user:secret@a.example'\n", None),
        (":env:.no-index='1'\n", None),
        ("global.proxy='http://a.example'\n", None),
    ],
)
def test_pip_settings_are_translated_or_rule_out_uv(config, options):
    assert build.uv_options(config) == options


def test_pip_takes_over_when_uv_fails(monkeypatch, capsys):
    programs = []

    def run(program, *words):
        programs.append((program.name, words[-1]))
        if program.name == "uv":
            raise build.BuildError("unknown issuer")

    monkeypatch.setattr(build, "pip_config", lambda: "")
    monkeypatch.setattr(build, "run", run)
    build.install("package")
    assert programs == [("uv", "package"), ("python", "package")]
    assert "unknown issuer" in capsys.readouterr().out


def test_quiet_pip_still_lists_its_settings(monkeypatch):
    monkeypatch.setenv("PIP_QUIET", "1")
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    assert ":env:.no-index='1'" in build.pip_config.__wrapped__()
