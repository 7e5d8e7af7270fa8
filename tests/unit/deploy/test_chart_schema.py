"""The Helm chart's schema is up to date."""

from __future__ import annotations

from scripts import gen_chart_schema


def test_the_schema_has_the_settings_of_the_services() -> None:
    assert gen_chart_schema.SCHEMA.read_text("utf-8") == gen_chart_schema.text(), "run `make docs`"
