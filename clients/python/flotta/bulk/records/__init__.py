"""Records: files whose rows have columns of their own, stored as one JSON object for each key."""
