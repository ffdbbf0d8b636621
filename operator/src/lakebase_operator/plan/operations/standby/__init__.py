"""Streams WAL to the backups' store, and fences the lakebase when a standby has taken over. Start with `shipping.py`."""
