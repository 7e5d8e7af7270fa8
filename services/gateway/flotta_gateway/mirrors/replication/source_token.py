"""The token that is shown to the source."""

from __future__ import annotations

from typing import Final

from flotta_runtime.clock import Clock
from flotta_runtime.config.addresses import split_address
from flotta_runtime.logging import get_logger
from flotta_runtime.security.loopback import is_loopback

from flotta_gateway.mirrors.mirror_settings import MirrorSettings

LOOK_MS: Final = 1_000


class SourceToken:
    """Calling it gives the token. A replaced file is read within `LOOK_MS`; one that cannot be used changes nothing."""

    def __init__(self, settings: MirrorSettings, clock: Clock) -> None:
        self._settings = settings
        self._clock = clock
        self._token = settings.source_token()
        self._looked_ms = clock.monotonic_ms()
        self._trouble = ""
        hosts = [split_address(address)[0] for address in settings.mirror_source]
        if self._token and settings.mirror_tls_ca_file is None and not all(map(is_loopback, hosts)):
            text = "mirror_token is sent unencrypted: anybody on the network path can read it; set mirror_tls_ca_file"
            get_logger("gateway.mirrors").warning(text)

    def __call__(self) -> str:
        now_ms = self._clock.monotonic_ms()
        if self._settings.mirror_token_file is not None and now_ms - self._looked_ms >= LOOK_MS:
            self._looked_ms = now_ms
            self._look()
        return self._token

    def _look(self) -> None:
        trouble = ""
        try:
            self._token = self._settings.source_token()
        except ValueError as error:
            trouble = str(error)
            if trouble != self._trouble:
                log = get_logger("gateway.mirrors")
                log.error("the replaced token cannot be used; the old one stays in force", reason=trouble)
        self._trouble = trouble
