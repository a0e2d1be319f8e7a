"""Trains a PyTorch model under a method, for chorale.torch.Method and chorale.launch.

A script reaches a method in one of two ways:

    _method      The script wraps its optimizer in chorale.torch.Method.
    _takeover    A launcher runs an unchanged DDP or FSDP2 script, and intercepts its optimizers.

Both create a Training (_training), which passes each step to one of three engines:

    _engines         Only the optimizer runs, because DDP or FSDP has averaged the gradients.
    _catalogue       The library lists the acts of a method, and Python performs them.
    _plugin_engine   The user's own method in Python follows the optimizer's step.

An engine calls the script's optimizer through _update. _checkpoint stores an engine's state, and
_resume restores it. _patch lists every change that chorale makes to torch.
"""
