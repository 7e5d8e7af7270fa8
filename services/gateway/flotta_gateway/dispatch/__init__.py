"""The request path: admission, routing to a storage node, retries and the reply."""
