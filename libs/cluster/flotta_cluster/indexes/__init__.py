"""Secondary indexes, as clients and services share them: definitions, field values and query ranges."""
