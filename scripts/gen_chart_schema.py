"""Writes the settings of the services into the schema for values of the Helm chart, so that Helm refuses what a service
would refuse, or ignore: a variable with an unknown name has no effect.

python scripts/gen_chart_schema.py          write them
python scripts/gen_chart_schema.py --check  fail when they are out of date

The rest of the schema is written by hand.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any, Final

from flotta_admin.settings import AdminSettings
from flotta_coordinator.settings import CoordinatorSettings
from flotta_gateway.settings import GatewaySettings
from flotta_runtime.config.setting_types import DURATION, SIZE
from flotta_runtime.config.settings import Settings
from flotta_runtime.config.timers import settable_fields
from flotta_storage.settings import StorageSettings

SCHEMA: Final = Path(__file__).resolve().parent.parent / "deploy" / "helm" / "flotta" / "values.schema.json"
SERVICES: Final[tuple[type[Settings], ...]] = (CoordinatorSettings, StorageSettings, GatewaySettings, AdminSettings)
OF_THE_CHART: Final = (
    "advertise",
    "allow_anonymous",
    "allow_plaintext",
    "api_key_also_file",
    "api_key_file",
    "archive",
    "backup_dir",
    "coordinators",
    "data_dir",
    "http_listen",
    "http_tls",
    "internal_token_also_file",
    "internal_token_file",
    "listen",
    "machine",
    "metrics_token_file",
    "mirror_spool_bytes_max",
    "node_id",
    "peers",
    "shared_port",
    "tls_ca_file",
    "tls_cert_file",
    "tls_client_ca_file",
    "tls_key_file",
    "tls_mode",
    "tls_server_name",
    "zone",
)
"""Settings that follow from other values of the chart."""
KEPT: Final = ("type", "enum", "minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "maxLength")


def settings_schema(settings: type[Settings]) -> dict[str, Any]:
    found = settings.model_json_schema()["properties"]
    names = sorted(name for name in settable_fields(settings) if name not in OF_THE_CHART)
    known = {name: value_schema(settings, name, found[name]) for name in names}
    return {
        "type": "object",
        "additionalProperties": False,
        "properties": {name: schema for name, schema in known.items() if schema is not None},
    }


def value_schema(settings: type[Settings], name: str, found: dict[str, Any]) -> dict[str, Any] | None:
    """None: a secret, which belongs in a Secret."""
    found = next((one for one in found.get("anyOf", ()) if one["type"] != "null"), found)
    if found.get("format") == "password":
        return None
    schema: dict[str, Any] = {key: found[key] for key in KEPT if key in found}
    if SIZE in settings.model_fields[name].metadata:
        return schema | {"type": ["integer", "string"], "pattern": "^[1-9][0-9]*([KMGT]iB)?$"}
    if DURATION in settings.model_fields[name].metadata:
        with_unit = {"type": "string", "pattern": "^[1-9][0-9]*(ms|s|m|h|d)$"}
        return {"anyOf": [with_unit, {"enum": [0, "0"]}]} if found["minimum"] == 0 else with_unit
    if schema["type"] == "array":
        return {"type": ["array", "string"], "items": {"type": "string"}}
    return schema


def text() -> str:
    """The file as it should be."""
    schema = json.loads(SCHEMA.read_text("utf-8"))
    schema["$defs"] |= {f"{settings.service}Settings": settings_schema(settings) for settings in SERVICES}
    return json.dumps(schema, indent=2) + "\n"


def main() -> int:
    if "--check" in sys.argv[1:]:
        if SCHEMA.read_text("utf-8") != text():
            print(f"{SCHEMA.name} is out of date: run python scripts/gen_chart_schema.py", file=sys.stderr)
            return 1
        return 0
    SCHEMA.write_text(text(), "utf-8")
    print(f"{SCHEMA.name} written")
    return 0


if __name__ == "__main__":
    sys.exit(main())
