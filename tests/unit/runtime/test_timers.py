"""Timers are constants for operators, and only tests override them."""

import pytest
from flotta_admin.settings import AdminSettings
from flotta_coordinator.settings import CoordinatorSettings
from flotta_dev.settings import DevSettings
from flotta_gateway.settings import GatewaySettings
from flotta_runtime.config.settings_load import SettingsError, flag, load_settings, parse_args
from flotta_runtime.config.timers import timer_names
from flotta_storage.settings import StorageSettings

SECRETS = {"FLOTTA_INTERNAL_TOKEN": "t", "FLOTTA_ADMIN_API_KEY": "k"}
SERVICES = (CoordinatorSettings, StorageSettings, GatewaySettings, AdminSettings, DevSettings)


def refusal(cls, argv, environ):
    with pytest.raises(SettingsError) as caught:
        load_settings(cls, argv, SECRETS | environ)
    return str(caught.value)


@pytest.mark.parametrize("cls", SERVICES)
def test_every_source_is_refused_with_the_fixed_value(cls, tmp_path):
    file = tmp_path / "settings.toml"
    assert timer_names(cls)
    for name in timer_names(cls):
        text = f"{name} is no longer a setting, and is always {cls.model_fields[name].default}: remove it"
        variable = f"FLOTTA_{cls.service}_{name}".upper()
        file.write_text(f"{name} = 7")
        assert refusal(cls, ["--config", str(file)], {}) == f"{text} (from {file})"
        assert refusal(cls, [flag(name), "7"], {}) == f"{text} (from flag {flag(name)})"
        assert refusal(cls, [], {variable: "7"}) == f"{text} (from environment variable {variable})"


def test_one_error_names_all_timers():
    text = refusal(StorageSettings, ["--report-ms", "7", "--duties-ms", "7", "--election-ticks", "7"], {})
    assert text.endswith("(from flag --report-ms), and also duties_ms, election_ticks")


def test_misspelled_key_suggests_no_timer(tmp_path):
    (tmp_path / "settings.toml").write_text("dead_after = 7")
    assert "dead_after_ms" not in refusal(CoordinatorSettings, ["--config", str(tmp_path / "settings.toml")], {})


def test_variable_of_tests_overrides_only_a_timer_of_its_service():
    environ = SECRETS | {"FLOTTA_TEST_STORAGE_MAP_IDLE_MS": "7", "FLOTTA_TEST_STORAGE_TICK_MS": "7"}
    storage = load_settings(StorageSettings, [], environ)
    assert (storage.map_idle_ms, storage.tick_ms) == (7, 50)
    assert load_settings(GatewaySettings, [], environ).map_idle_ms == 5_000


@pytest.mark.parametrize("option", ["--help", "--print-config"])
def test_timers_are_not_shown(option, monkeypatch, capsys):
    monkeypatch.setenv("FLOTTA_INTERNAL_TOKEN", "t")
    with pytest.raises(SystemExit):
        parse_args(CoordinatorSettings, ["--allow-plaintext", option])
    shown = capsys.readouterr().out.lower()
    assert "settle_ms" in shown
    assert [name for name in timer_names(CoordinatorSettings) if name in shown] == []


def test_refused_timer_is_reported_to_the_cluster(monkeypatch):
    monkeypatch.setenv("FLOTTA_INTERNAL_TOKEN", "t")
    reported = []
    with pytest.raises(SystemExit) as caught:
        parse_args(StorageSettings, ["--duties-ms", "soon"], lambda _, names: reported.extend(names))
    assert (caught.value.code, reported) == (2, ["duties_ms"])
