"""Records of results, and the tables, charts and pages that are made from them."""
