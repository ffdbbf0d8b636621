"""The model check of branches and restores: several logs on the same safekeepers, and one loop for each declared branch.

`storage.py` and `members.py` model the engine, `world.py` the platform, `rules.py` judges, and `walk.py` draws the faults.
"""
