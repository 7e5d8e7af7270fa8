"""The checks of requests that gateways and storage nodes share. The rules are native, and their wording is here."""
