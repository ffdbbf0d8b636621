"""Benchmarks: ratios of our figures to real references, alternating in one run. `make bench ONLY="J W"`.

Knows nothing about the engine's insides. `__main__.py` lists the parts, `report.py` has what a figure is.
"""
