"""The subcommands of `flotta`."""
