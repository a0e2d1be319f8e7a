"""Patches torch, so that a script needs no changes. This table lists all of chorale's patches.

A patch lasts until the process ends. A star marks private API of torch, which any release of torch
may change. tests/system/torch.sh tests the patches under the newest torch.

What is patched                       Why                                      By
------------------------------------  ---------------------------------------  ------------------
On importing chorale.torch, and under both launchers:
  DDP.__init__                        to find each DDP model                   _ddp
  DDP.register_comm_hook              to run or refuse the script's hook       _ddp

Under both launchers:
  Optimizer.__init__                  to find each optimizer                   _optimizer_patches
  step of each optimizer's class      to let the method make the step          _optimizer_patches
  Optimizer.state_dict                to add the method's state                _optimizer_patches
  Optimizer.load_state_dict           to resume the method                     _optimizer_patches
  torch.multiprocessing.spawn         to refuse workers without the method     _takeover

Under both launchers, and under a Method with a method or with several workers:
  GradScaler.step                     to exchange in a step that overflows     _scalers

Under any method but plain synchronous training:
  DDP.require_backward_grad_sync      to keep DDP from averaging               _ddp
* FSDPParamGroup._all_reduce_process_group
                                      to keep FSDP2's replicas apart           _sharded
* FSDPParamGroup.gradient_divide_factor
                                      to adapt the script's divisor to that    _sharded
  Module.state_dict                   to notice a save                         _outputs
  torch.save                          to notice a save                         _outputs
  Module.load_state_dict              to resume if the model loads last        _outputs
  Module.train                        to notice an evaluation                  _outputs

The same, in torch.distributed.checkpoint:
* _DistWrapper.reduce_scatter         to store the first replica alone         _dcp
  dedup_save_plans                    to do so for cached plans                _dcp
* _ProcessBasedAsyncCheckpointExecutor.execute_save
                                      to do so in a saving process             _dcp
  create_default_local_load_plan      to load without the method's state       _dcp
* _flatten_optim_state_dict           to store the method's state once         _dcp
* _unflatten_optim_state_dict         to keep the method's state               _dcp

The same, with --shared-model:
  Module.__setattr__                  to notice the end of an evaluation       _outputs
  AveragedModel.update_parameters     to average the shared model              _outputs

Under any method but plain synchronous training, and on all simulated workers:
  the collectives of ProcessGroup     to time, list or refuse them             _collectives
  Work.wait                           to keep waiting out of the pass's time   _collectives
* DDP._distributed_broadcast_coalesced
                                      to time or refuse sending buffers        _collectives

On simulated workers:
  Tensor.backward                     to read the loss                         chorale._simulate
  GradScaler.scale                    to read the loss before scaling          chorale._simulate
  FSDPModule.set_*_divide_factor      to weight each worker's loss             chorale._simulate
  init_process_group                  to replace NCCL by gloo                  chorale._simulate
  destroy_process_group               to find the first worker that failed     chorale._simulate

When a group with the backend "chorale" is created, from torch 2.14 on:
  is_success and others of Work       to forward what torch's wrapper drops    chorale._backend
  group and others of ProcessGroup    to add these attributes                  chorale._backend
* c10d's kernels for negated views    to copy the results back                 chorale._backend

chorale also inspects the interpreter, where torch offers no hook:

- _averages scans gc.get_objects() for the parameters of other models. It does so once, in the
  first step of a training whose workers' models can differ.
- chorale._simulate scans gc.get_objects() for open files when a simulated worker ends.
- _copies searches the stack of the first update for wrappers of the optimizer.
- _dcp searches the stack of a step at the rate 0 for torch's private _init_optim_state().
- chorale._backend reads the frames of its callers in torch, where torch passes it too little.
- chorale._bindings searches the stack for the error file of torch's mp.spawn.
"""

from __future__ import annotations

import functools
from typing import Any, Callable


def around(owner: Any, name: str) -> Callable[[Callable], Callable]:
    """Make owner.name(...) call the decorated function, with the original as its first argument.

    The function must keep the original's parameter names, because callers may pass keywords.
    Add each new patch of torch to the table above.
    """

    def decorate(function: Callable) -> Callable:
        original = getattr(owner, name)

        @functools.wraps(original)
        def wrapper(*arguments: Any, **named: Any) -> Any:
            return function(original, *arguments, **named)

        setattr(owner, name, wrapper)
        return wrapper

    return decorate
