"""How decisions are worded for operators."""
