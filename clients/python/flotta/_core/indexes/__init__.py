"""Secondary indexes: their fields, and checks of rows against them."""
