"""Change history in files, which reaches further back than memory and survives restarts."""
