"""Training methods on a list of model copies in one process, written from their papers without chorale."""

import copy

import torch
from torch.nn.utils import parameters_to_vector

SPECS = {
    "local": "local:period=3",
    "diloco": "diloco:period=3,rate=0.7,momentum=0.9",
    "gossip": "gossip:graph=one-way-ring",
}


def train(name, model, rule, losses, clip=None, anchors=None):
    """losses[rank][step] maps a model to its loss, or is None if that worker skips its update. Return flat models.

    The list `anchors` receives DiLoCo's shared model after each step.
    """
    models = [copy.deepcopy(model) for _ in losses]
    optimizers = [rule(each.parameters()) for each in models]
    shared, velocity = parameters_to_vector(model.parameters()).detach(), 0
    for step, functions in enumerate(zip(*losses)):
        for each, optimizer, loss in zip(models, optimizers, functions):
            if loss:
                optimizer.zero_grad()
                loss(each).backward()
                if clip:
                    torch.nn.utils.clip_grad_norm_(each.parameters(), clip)
                optimizer.step()
        x = torch.stack([parameters_to_vector(each.parameters()).detach() for each in models])
        if name == "gossip":
            x = (x + x.roll(1, 0)) / 2
        elif step % 3 == 2 and name == "local":
            x = x.mean(0).expand_as(x)
        elif step % 3 == 2:
            delta = shared - x.mean(0)
            velocity = 0.9 * velocity + delta
            shared = shared - 0.7 * (delta + 0.9 * velocity)
            x = shared.expand_as(x)
        if anchors is not None:
            anchors.append(shared.tolist())
        for each, flat in zip(models, x):
            torch.nn.utils.vector_to_parameters(flat.clone(), each.parameters())
    return x.tolist()
