"""Trains a PyTorch model under a method, for chorale.torch.Method and the two launchers.

A script reaches a method in one of two ways, and both begin with a Session (_session), which owns
all state:

    _method      The script wraps its optimizer in chorale.torch.Method.
    _launcher    A launcher runs an unchanged DDP or FSDP2 script, and intercepts its optimizers.

Either kind of script may call the functions of _blocks to say which model it needs.

Each folder has one job, and may import only from those above it in this list:

    context      the settings, the recorder and the groups, which all other folders are handed
    model        one worker's model and optimizer
    exchanging   sending tensors, by the library or by the script's backend of torch
    engines      the engines, which perform the step of a method
    reads        giving the script's saves and evaluations the common model
    checks       finding what a script does that a method would spoil
    stepping     a Training, which takes one optimizer from its first step to its last
    checkpoints  saving and resuming a training
    attaching    putting the script's optimizers, DDP models and FSDP2 models under a method
    sites        the engine and the take-over of a job that is one of several sites
    patches      intercepting torch; only this folder and the entry points see the session

docs/architecture.md follows one optimizer.step() through them.

The modules share these words:

    collective   A function is collective if all workers of its group must call it, in the same
                 order. So a condition around such a call must be the same on all of them.
    pass         The script's forward and backward computation, which gives a gradient.
    update       One call of the script's optimizer.
    replica      One copy of the model with its optimizer. It can span several ranks.
    statistics   The model's floating-point buffers, such as the running means of a norm layer.
    carrier      What sends a method's exchanges: the library, or the script's backend of torch.
    slice        The part of a vector that one rank of a DDP replica exchanges.
    claim        The note that a method has taken over a DDP model.
    final acts   What a method does after the last step, such as applying an exchange in flight.

Three words say how closely the workers agree. Each implies the next:

    averaged     The gradients need no exchange by the engine, because DDP or FSDP has averaged
                 them, or because there is no method. The engine is then the plain one.
    replicated   All workers give their optimizers the same gradient. Unless the training is
                 averaged, the engine computes that mean within the step.
    exact        All workers end each step with the same model.
"""
