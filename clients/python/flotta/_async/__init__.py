"""The asyncio client. `flotta._sync` is generated from this package, so make changes here."""
