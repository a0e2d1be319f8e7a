"""Small versions of well-known optimizers outside torch.optim, written from their papers."""

import torch
import torch.distributed as dist
from torch.optim import SGD, Optimizer


class Base(Optimizer):
    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.05})

    @property
    def tensors(self):
        return self.param_groups[0]["params"]

    def step(self, closure=None):
        with torch.no_grad():
            for p in self.tensors:
                self.update(p, self.state[p], self.param_groups[0]["lr"])


class Sam(Base):
    """Sharpness-aware minimisation.

    The script calls step(closure) after its pass, or else climb() and descend().
    """

    def __init__(self, parameters):
        super().__init__(parameters)
        self.inner = SGD(self.tensors, 0.05)

    @torch.no_grad()
    def climb(self):
        norm = torch.stack([p.grad.norm() for p in self.tensors]).norm()
        for p in self.tensors:
            self.state[p]["old"] = p.data.clone()
            p.data += 0.1 * p.grad / norm
        self.zero_grad()

    def descend(self):
        for p in self.tensors:
            p.data = self.state[p]["old"].clone()
        self.inner.step()

    def step(self, closure):
        self.climb()
        closure()
        self.descend()


class TwoCallSam(Sam):
    pass


class Master(Base):
    def update(self, p, state, rate):
        master = state.setdefault("master", p.to(torch.float32, copy=True))
        momentum = state.setdefault("momentum", torch.zeros_like(master))
        p.copy_(master.sub_(momentum.mul_(0.5).add_(p.grad), alpha=rate))


class MasterWrapper(Base):
    """An inner optimizer trains the masters."""

    def __init__(self, parameters):
        super().__init__(parameters)
        self.inner = SGD(
            [p.detach().to(torch.float32, copy=True) for p in self.tensors], 0.05, momentum=0.5
        )

    @torch.no_grad()
    def step(self, closure=None):
        pairs = list(zip(self.tensors, self.inner.param_groups[0]["params"]))
        for p, master in pairs:
            master.grad = p.grad.float()
        self.inner.step()
        for p, master in pairs:
            p.copy_(master)


class Lion(Base):
    def update(self, p, state, rate):
        momentum = state.setdefault("momentum", torch.zeros_like(p))
        p.sub_(momentum.lerp(p.grad, 0.1).sign(), alpha=rate / 10)
        momentum.lerp_(p.grad, 0.01)


class DualAveraging(Base):
    def update(self, p, state, rate):
        p.copy_(
            state.setdefault("start", p.clone())
            - rate * state.setdefault("sum", torch.zeros_like(p)).add_(p.grad)
        )


class ScheduleFree(Base):
    def update(self, p, state, rate):
        z, state["count"] = state.setdefault("z", p.clone()), state.get("count", 0) + 1
        p.lerp_(z, 1 / state["count"]).add_(
            p.grad, alpha=rate * (0.9 * (1 - 1 / state["count"]) - 1)
        )
        z.sub_(p.grad, alpha=rate)


class Lookahead(Optimizer):
    """Like most wrappers, it omits Optimizer.__init__()."""

    def __init__(self, parameters):
        self.inner, self.state, self.count = SGD(parameters, 0.05), {}, 0
        self.param_groups = self.inner.param_groups

    @torch.no_grad()
    def step(self, closure=None):
        self.inner.step()
        self.count += 1
        for p in self.param_groups[0]["params"] if self.count % 3 == 0 else ():
            p.copy_(self.state.setdefault(p, {"slow": p.clone()})["slow"].lerp_(p, 0.5))


class LookaheadInState:
    """This wrapper is no Optimizer. As in timm, the inner optimizer's state has slow weights."""

    param_groups = property(lambda self: self.inner.param_groups)

    def __init__(self, parameters):
        self.inner, self.count = SGD(parameters, 0.05), 0

    @torch.no_grad()
    def step(self, closure=None):
        self.inner.step()
        self.count += 1
        for p in self.param_groups[0]["params"] if self.count % 3 == 0 else ():
            p.copy_(self.inner.state[p].setdefault("slow", p.clone()).lerp_(p, 0.5))


class MirrorDescent(Base):
    """After an update, its copy equals neither the old weights nor the new ones."""

    def update(self, p, state, rate):
        p.lerp_(state.setdefault("z", p.clone()).sub_(p.grad, alpha=rate), 0.1)


class Madgrad(Base):
    """The weights follow the dual average with a momentum, so no single update jumps back."""

    def update(self, p, state, rate):
        total = state.setdefault("sum", torch.zeros_like(p)).add_(p.grad)
        p.lerp_(state.setdefault("start", p.clone()) - rate * total, 0.1)


class Prodigy(Base):
    """Its copy of the initial weights serves only for the step size."""

    def update(self, p, state, rate):
        distance = (p - state.setdefault("start", p.clone())).norm()
        p.sub_(p.grad * (1 + distance), alpha=rate)


class Owners(Base):
    """As in distributed Muon, one rank updates each tensor."""

    def update(self, p, state, rate):
        owner = [id(each) for each in self.tensors].index(id(p)) % dist.get_world_size()
        p.sub_(p.grad, alpha=rate * (owner == dist.get_rank()))
        dist.broadcast(p.data, owner)


class GatheredUpdates(Base):
    """As in distributed Shampoo, the owners' updates travel in a buffer."""

    def update(self, p, state, rate):
        updates = [torch.empty_like(p) for _ in range(dist.get_world_size())]
        dist.all_gather(updates, p.grad)
        p.sub_(updates[p.numel() % len(updates)], alpha=rate)


class CommonNorm(Base):
    def update(self, p, state, rate):
        norm = p.grad.norm()
        dist.all_reduce(norm, dist.ReduceOp.MAX)
        p.sub_(p.grad / (1 + norm), alpha=rate)
