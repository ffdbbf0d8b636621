"""`drill`: loses the primary of a throw-away branch under load (`docs/guides/drill.md`). Begin with `exercise.py`."""
