"""Intercepts the script's calls of torch, and passes them to the current session.

chorale._patches lists every patch. Each module has the patches of one part of torch, and its
install() applies them once per process. A patch is never removed and keeps no state of a session,
so it asks _session.current() in each call whether it has anything to do.

    _ddp               finds each DDP model, and turns off its averaging
    _fsdp              turns off FSDP2's averaging between replicas
    _optimizer_steps   runs the method in the step() of a launched script's optimizers
    _optimizer_states  adds the method's state to their state_dict()
    _scalers           keeps a worker in the exchanges when GradScaler skips its step
    _feedback          follows the loss scale and the resets of gradients, for error feedback
    _modules           notices saves and evaluations
    _dcp               makes torch.distributed.checkpoint store one replica
    _collectives       watches the script's own collectives, which _call_timings describes
    _passes            counts the script's backward passes
    _samplers          gives each site its own batches
    _processes         concerns the start and the end of workers

_install chooses those that a session needs.
"""
