"""Restarts at a chosen time: windows, turns among the lakebases of one operator, and `restart`."""
