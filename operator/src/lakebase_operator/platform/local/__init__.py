"""The local platform: a supervisor runs the members as processes, and files hold the status. Begin at `local_platform`.

Knows nothing about why a step is taken, nor about other machines.
"""
