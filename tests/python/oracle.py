"""Training methods on model copies in one process, written from their papers without chorale."""

import copy

import torch
from torch.nn.utils import parameters_to_vector

SPECS = {
    "local": "local:period=3",
    "diloco": "diloco:period=3,rate=0.7,momentum=0.9",
    "gossip": "gossip:graph=one-way-ring",
}
# These repeat the options in SPECS.
PERIOD = 3
OUTER_RATE = 0.7
OUTER_MOMENTUM = 0.9


def _update(model, optimizer, loss, clip):
    optimizer.zero_grad()
    loss(model).backward()
    if clip:
        torch.nn.utils.clip_grad_norm_(model.parameters(), clip)
    optimizer.step()


def train(name, model, rule, losses, clip=None, anchors=None):
    """Return the workers' flat models after training by SPECS[name] and the optimizer `rule`.

    losses[rank][step] maps a model to its loss, or is None if that worker skips its update.
    The list `anchors` receives DiLoCo's shared model after each step.
    """
    models = [copy.deepcopy(model) for _ in losses]
    optimizers = [rule(each.parameters()) for each in models]
    shared = parameters_to_vector(model.parameters()).detach()
    velocity = 0
    for step, functions in enumerate(zip(*losses)):
        for each, optimizer, loss in zip(models, optimizers, functions):
            if loss:
                _update(each, optimizer, loss, clip)
        x = torch.stack([parameters_to_vector(each.parameters()).detach() for each in models])
        ends_period = (step + 1) % PERIOD == 0
        if name == "gossip":
            x = (x + x.roll(1, 0)) / 2
        elif ends_period and name == "local":
            x = x.mean(0).expand_as(x)
        elif ends_period:
            delta = shared - x.mean(0)
            velocity = OUTER_MOMENTUM * velocity + delta
            shared = shared - OUTER_RATE * (delta + OUTER_MOMENTUM * velocity)
            x = shared.expand_as(x)
        if anchors is not None:
            anchors.append(shared.tolist())
        for each, flat in zip(models, x):
            torch.nn.utils.vector_to_parameters(flat.clone(), each.parameters())
    return x.tolist()
