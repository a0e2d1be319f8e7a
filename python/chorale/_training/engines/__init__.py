"""The engines, one of which performs each step of a training. That of sites is in sites/_engine.

    _engines        Only the optimizer runs, because DDP or FSDP has averaged the gradients.
    _builtin        The library lists the acts of a method, and Python performs them.
    _plugin_engine  The user's own method in Python, which _plugin reads, follows each update.

_weight_watch serves all engines. The other modules are parts of the built-in engine. _vectors
computes its sums, _exchanges runs its exchanges, and _builtin_state stores it. _precision has its
rules for 16-bit models, and _stability warns of its misuse.
"""
