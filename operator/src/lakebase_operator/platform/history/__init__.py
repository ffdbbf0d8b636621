"""Finds moments in the history, from what page servers have noted. Needs no compute, and changes nothing.

Read next: `listing.py`, `xid_and_restore_point.py`. For users: `docs/guides/point-in-time-restore.md`.
"""
