"""How requests are admitted, executed and answered."""
