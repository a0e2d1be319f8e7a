"""Trains a PyTorch model under a method, for chorale.torch.Method and chorale.launch.

A script reaches a method in one of two ways:

    _method      The script wraps its optimizer in chorale.torch.Method.
    _takeover    A launcher runs an unchanged DDP or FSDP2 script, and intercepts its optimizers.

Both create a Training (_training), which passes each step to one of three engines:

    _engines         Only the optimizer runs, because DDP or FSDP has averaged the gradients.
    _catalogue       The library lists the acts of a method, and Python performs them.
    _plugin_engine   The user's own method in Python follows the optimizer's step.

An engine calls the script's optimizer through _update. _checkpoint stores an engine's state, and
_resume restores it. chorale._patches lists every change that chorale makes to torch.

_exchanges runs a method's exchanges. The library sends them, or else _carrier does, with _batches
for schedules and _background for overlap.

The modules share these words:

    collective   A function is collective if all workers of its group must call it, in the same
                 order. So a condition around such a call must be the same on all of them.
    pass         The script's forward and backward computation, which gives a gradient.
    update       One call of the script's optimizer.
    replica      One copy of the model with its optimizer. It can span several ranks.
    statistics   The model's floating-point buffers, such as the running means of a norm layer.
    carrier      What sends a method's exchanges: the library, or the script's backend of torch.
    slice        The part of a vector that one rank of a DDP replica exchanges (_slices).
    claim        The note that a method has taken over a DDP model (_claims).
    final acts   What a method does after the last step, such as applying an exchange in flight.

Three words say how closely the workers agree. Each implies the next:

    averaged     The gradients need no exchange by the engine, because DDP or FSDP has averaged
                 them, or because there is no method. The engine is then the plain one of _engines.
    replicated   All workers give their optimizers the same gradient. Unless the training is
                 averaged, the engine computes that mean within the step.
    exact        All workers end each step with the same model.
"""
