"""Computes a script's right result in one process of plain torch, always without compression.

Each worker is a thread that executes the script's own text. Its imports of torch.distributed, DDP
and chorale get the stand-ins below, which do what the manual promises. run() patches torch for
good, so call it in a process of its own.
"""

import builtins
import contextlib
import sys
import threading
import types

import torch
from torch import nn

from . import equations, script, summaries
from .lockstep import Deadlock, Group, Lockstep

_thread = threading.local()


def _parameters_of(optimizer):
    return [p for group in optimizer.param_groups for p in group["params"]]


def _set_gradient(p, gradient):
    p.grad = None if gradient is None else gradient.to(p.dtype)


def _set_weights(p, weights, optimizer):
    p.data.copy_(weights)
    if "master" in optimizer.state.get(p, {}):
        optimizer.state[p]["master"].copy_(weights)


class Worker:
    """With `keeps_outsiders`, the parameters that DDP does not know stay outside the method."""

    def __init__(self, case, lockstep, number, noise, keeps_outsiders):
        def group(members):
            return Group(lockstep, number, members, noise)

        size = case.replica_size
        everyone = group(range(case.workers))
        first = number - number % size
        replica = group(range(first, first + size))
        self.case = case
        self.world = replica if case.route == "sites" else everyone
        self.ddp_group = everyone if case.method == "synchronous" else replica
        self.peers = group(range(number % size, case.workers, size))
        self.method = equations.BY_NAME[case.method](self.peers, case.period)
        self.keeps_outsiders = keeps_outsiders or case.is_ddp_alone
        self.models = []  # the modules that the script has trained through DDP or Method
        self.known_to_ddp = set()
        self.awaiting_backward = []
        self.states = {}  # by parameter
        self.steps = {}  # by parameter
        self.rates = []
        self.with_gradient = set()
        self.stale = set()
        self.has_optimizer = False
        self.has_joined = case.route != "sites"
        self.log = summaries.Log()

    def add_model(self, module):
        if module not in self.models:
            self.models.append(module)

    def average_ddp_gradients(self):
        while self.awaiting_backward:
            self.log.exchanges += self.case.method == "synchronous"
            for p in self.awaiting_backward.pop().averaged:
                _set_gradient(p, self.ddp_group.mean("bucket", p.grad))

    def _is_outsider(self, p):
        if self.case.method == "synchronous" and self.case.has_ddp:
            return p not in self.known_to_ddp
        return not any(p in set(model.parameters()) for model in self.models)

    def _stays_outside(self, p):
        return self.keeps_outsiders and self._is_outsider(p)

    def _under_method(self, optimizer):
        """A parameter comes under the method before its first update, and stays there."""
        generator = torch.Generator().manual_seed(0)
        for p in _parameters_of(optimizer):
            if p.requires_grad and p not in self.states and not self._stays_outside(p):
                self.states[p] = self.method.first_state(p.detach().float(), generator)
        return [p for p in _parameters_of(optimizer) if p in self.states]

    def _join_sites(self, optimizer):
        """Take site 0's model, and note the gradients that were computed with other weights."""
        self.has_joined = True
        shared = [p for p in _parameters_of(optimizer) if not self._stays_outside(p)]
        is_stale = self.peers.broadcast(shared)
        for model in self.models:
            self.peers.broadcast([*model.parameters(), *model.buffers()])
            self.stale.update(p for p in model.parameters() if is_stale and p.grad is not None)

    def _exchange_gradients(self, optimizer):
        for p in self._under_method(optimizer):
            if self.case.replica_size > 1 and p not in self.known_to_ddp:
                _set_gradient(p, self.ddp_group.mean("bucket", p.grad))
            is_averaged = self.case.method == "synchronous" and p in self.known_to_ddp
            if not is_averaged:
                _set_gradient(p, self.method.gradient(p.grad, self.states[p]))
        parameters = _parameters_of(optimizer)
        self.with_gradient.update(p for p in parameters if p.grad is not None)
        if getattr(optimizer, "clip", None):
            nn.utils.clip_grad_norm_(parameters, optimizer.clip)

    def _skips_update(self, optimizer, has_overflowed):
        if self.case.method == "synchronous":
            return any(self.peers.gather("overflow", has_overflowed))
        if self.case.method == "powersgd" and has_overflowed:
            optimizer.zero_grad(set_to_none=True)
            return False
        return has_overflowed

    def _update(self, optimizer, closure):
        def closure_with_exchange():
            loss = closure()
            self._exchange_gradients(optimizer)
            return loss

        if closure:
            return type(optimizer).step(optimizer, closure_with_exchange)
        self._exchange_gradients(optimizer)
        return type(optimizer).step(optimizer)

    def step(self, optimizer, closure=None, has_overflowed=False):
        self.log.begin_step()
        skips = self._skips_update(optimizer, has_overflowed)
        if not self.has_joined:
            self._join_sites(optimizer)
        is_stale = not self.stale.isdisjoint(_parameters_of(optimizer))
        self.stale.difference_update(_parameters_of(optimizer))
        skips |= is_stale and closure is None
        parameters = self._under_method(optimizer)
        self.rates.append([group["lr"] for group in optimizer.param_groups])
        loss = None if skips else self._update(optimizer, closure)
        self.log.note_update(parameters)
        if self.case.route == "method":
            optimizer.zero_grad(set_to_none=True)  # Unlike a plain optimizer, Method frees them.
        step = 1 + max(self.steps.get(p, 0) for p in parameters)
        if self.case.route == "sites" and step == self.case.steps:
            self.method.period = 1  # Between sites, a short last round has an outer step too.
        for p in parameters:
            self.steps[p] = step
            if self.case.route != "sites" and not p.requires_grad:
                self.states[p]["frozen_precision"] = torch.finfo(p.dtype).eps
            weights = self.method.weights(p.detach().float(), self.states[p], step)
            if weights is not None:
                _set_weights(p, weights, optimizer)
        is_replicated = self.case.method == "synchronous" and not self.case.has_ddp
        if weights is not None or (is_replicated and not skips):
            self.log.note_exchange(parameters)
        elif step == self.case.steps and self.case.has_local_models:
            self.log.note_exchange(parameters)  # A short last period ends with a mean.
        elif self.case.method == "synchronous" and not self.known_to_ddp.issuperset(parameters):
            self.log.exchanges += not skips  # The method exchanges what DDP does not know.
        has_launcher = self.case.route in ("launch", "simulate", "sites")
        if step == self.case.steps and has_launcher and not self.case.has("no_final_average"):
            self.finish(optimizer)
        return loss

    def finish(self, optimizer):
        is_averaged = self.case.method == "synchronous" and self.case.has_ddp
        if is_averaged and self.case.route != "method":
            return
        parameters = self._under_method(optimizer)
        for p in () if is_averaged else parameters:
            _set_weights(p, self.peers.mean("final weights", p), optimizer)
        for model in self.models:
            if not set(parameters).isdisjoint(model.parameters()):
                self._average_buffers(model)

    def _average_buffers(self, model):
        if self.case.route == "sites":  # As in DDP, rank 0's buffers stand for the whole site.
            self.ddp_group.broadcast(model.buffers())
        for buffer in model.buffers():
            if buffer.is_floating_point():
                buffer.copy_(self.peers.mean("buffer", buffer))
            elif self.case.route != "sites":  # Each site keeps its own count of batches.
                self.peers.broadcast([buffer])

    def state_dict(self, optimizer):
        own = [(self.steps.get(p, 0), self.states.get(p)) for p in _parameters_of(optimizer)]
        return {**type(optimizer).state_dict(optimizer), "oracle": own}

    def load_state_dict(self, optimizer, saved):
        type(optimizer).load_state_dict(optimizer, saved)
        for p, (steps, state) in zip(_parameters_of(optimizer), saved["oracle"]):
            self.steps[p] = steps
            if state is not None:
                self.states[p] = state
            if state and "anchor" in state and self.case.route == "sites":
                master = optimizer.state.get(p, {}).get("master", p)
                state["anchor"] = master.detach().float().clone()  # Sites store no shared model.


class DDP(nn.Module):
    def __init__(self, module, **_):
        super().__init__()
        self.module = module
        self.averaged = [p for p in module.parameters() if p.requires_grad]
        self._syncs_gradients = True
        self._syncs_buffers = True
        _thread.worker.world.broadcast([*module.parameters(), *module.buffers()])
        self._register()

    def __setstate__(self, state):
        super().__setstate__(state)
        self._register()

    def _register(self):
        _thread.worker.known_to_ddp.update(self.averaged)
        if not _thread.worker.has_optimizer:  # The script does not train its later copies.
            _thread.worker.add_model(self.module)

    def register_comm_hook(self, *_):
        pass

    @contextlib.contextmanager
    def no_sync(self):
        self._syncs_gradients = False
        yield
        self._syncs_gradients = True

    def forward(self, *inputs):
        worker = _thread.worker
        if self._syncs_buffers:
            worker.ddp_group.broadcast(self.module.buffers())
        will_average = self._syncs_gradients and torch.is_grad_enabled()
        self._syncs_buffers = will_average
        if will_average:
            worker.awaiting_backward.append(self)
        return self.module(*inputs)


def _wrap_in_method(model, optimizer, _spec, clip=None):
    worker = _thread.worker
    module = getattr(model, "module", model)
    if module not in worker.models:
        worker.world.broadcast([*module.parameters(), *module.buffers()])
        worker.add_model(module)
    optimizer.clip = clip
    optimizer.finish = lambda: worker.finish(optimizer)
    return optimizer


@contextlib.contextmanager
def _common_model(model):
    worker = _thread.worker
    is_left_to_ddp = worker.case.method == "synchronous" and worker.case.has_ddp
    own = {} if is_left_to_ddp else {p: p.detach().clone() for p in model.parameters()}
    for p in own:
        p.data.copy_(worker.peers.mean("common model", p))
    yield
    for p, values in own.items():
        p.data.copy_(values)


def _do_nothing(*_, **__):
    pass


def _importer(world, log):
    """Return a worker's __import__. For `import a.b`, that function must return `a`."""

    def barrier():
        log.note_collective(0)
        world.gather("barrier", None)

    def all_reduce(tensor):
        log.note_collective(tensor.numel() * tensor.element_size())
        tensor.copy_(sum(world.gather("all_reduce", tensor)))

    namespace = types.SimpleNamespace
    distributed = namespace(
        init_process_group=_do_nothing,
        destroy_process_group=_do_nothing,
        new_group=_do_nothing,
        get_rank=lambda: world.rank,
        get_world_size=lambda: world.size,
        barrier=barrier,
        all_reduce=all_reduce,
    )
    chorale_torch = namespace(
        Method=_wrap_in_method, Options=_do_nothing, allreduce_hook=None, common_model=_common_model
    )
    stand_ins = {
        "torch.distributed": namespace(distributed=distributed),
        "torch.nn.parallel": namespace(DistributedDataParallel=DDP),
        "chorale.torch": namespace(torch=chorale_torch),
    }
    return lambda name, *rest: stand_ins.get(name) or builtins.__import__(name, *rest)


def _patch_backward():
    original = torch.Tensor.backward

    def backward(loss):
        original(loss)
        _thread.worker.log.passes += 1
        _thread.worker.average_ddp_gradients()

    torch.Tensor.backward = backward


def _patch_optimizers():
    original = torch.optim.Optimizer.__init__

    def step(optimizer, closure=None):
        return _thread.worker.step(optimizer, closure)

    def initialize(optimizer, *arguments):
        original(optimizer, *arguments)
        worker = _thread.worker
        worker.has_optimizer = True
        optimizer.step = types.MethodType(step, optimizer)  # A scheduler needs a bound method.
        optimizer.state_dict = lambda: worker.state_dict(optimizer)
        optimizer.load_state_dict = lambda saved: worker.load_state_dict(optimizer, saved)

    torch.optim.Optimizer.__init__ = initialize


def _patch_scaler():
    original = torch.amp.GradScaler.step

    def step(scaler, optimizer):
        worker = _thread.worker
        earlier_steps = len(worker.rates)
        original(scaler, optimizer)
        if len(worker.rates) == earlier_steps:
            worker.step(optimizer, has_overflowed=True)

    torch.amp.GradScaler.step = step


def _run_job(case, code, run, noise, keeps_outsiders):
    lockstep = Lockstep(case.workers)
    workers = [Worker(case, lockstep, n, noise, keeps_outsiders) for n in range(case.workers)]
    with_gradient = set()

    def work(number):
        worker = _thread.worker = workers[number]
        module = types.ModuleType(f"worker_{number}")
        sys.modules[module.__name__] = module  # pickle looks for the script's classes there.
        module.__builtins__ = {**vars(builtins), "__import__": _importer(worker.world, worker.log)}
        sys.argv = script.arguments(case, run, number)
        exec(code, vars(module))
        masters = getattr(module, "masters", {})
        for name, p in module.net.named_parameters("net"):
            if masters.get(p, p) in worker.with_gradient:
                with_gradient.add(name)

    lockstep.run(work)
    return {
        "rates_differ": any(worker.rates != workers[0].rates for worker in workers),
        "with_gradient": with_gradient,
        "summary": summaries.expected(workers[:: case.replica_size]),
    }


def run(case, noise=0.0, keeps_outsiders=False):
    """Write the script's results to the working folder, and what else we saw to facts.pt."""
    _patch_backward()
    _patch_optimizers()
    if case.has("loss_scaling"):
        _patch_scaler()
    code = compile(script.compose(case), script.FILE, "exec")
    try:
        facts = _run_job(case, code, "whole", noise, keeps_outsiders)
        if "resumed" in case.runs:
            _run_job(case, code, "resumed", noise, keeps_outsiders)
    except Deadlock:
        facts = {"deadlocks": True}
    torch.save(facts, "facts.pt")
