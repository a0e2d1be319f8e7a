"""A method in Python whose exchange can have error feedback (RUNS.md)."""


def start(worker):
    worker.state["shared"] = worker.parameters.clone()


def step(worker):
    worker.state["shared"] += worker.mean(worker.parameters - worker.state["shared"], "all-pairs")
    worker.parameters = worker.state["shared"]
