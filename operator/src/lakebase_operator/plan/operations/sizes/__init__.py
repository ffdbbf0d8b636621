"""Computes that follow the load: `load.py` sums it up, `rule.py` chooses a size, and `resizes.py` brings it about."""
