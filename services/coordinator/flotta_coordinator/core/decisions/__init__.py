"""How decisions are stored, and how they are worded for operators."""
