"""Composes a case's script from script.template, and the commands that run it.

The template is Python with `$values` and conditions. A block lies between `#if CONDITION` and
`#end`, and may have an `#else`. A single line ends in `#? CONDITION`.
"""

import shlex
import string
from pathlib import Path
from typing import Dict, List, NamedTuple

from . import cases, habits

FILE = "train.py"
PORTS_PER_SITE = 6  # Two are for the site's own ranks, and four for the other sites.
_TEMPLATE = Path(__file__).with_name("script.template")


class Command(NamedTuple):
    """One process: its environment variables, and the arguments of python."""

    variables: Dict[str, str]
    arguments: List[str]

    def __str__(self):
        settings = [f"{name}={shlex.quote(value)}" for name, value in self.variables.items()]
        return " ".join([*settings, "python3", shlex.join(self.arguments)])


def _conditions(case):
    return {
        **{name: case.has(name) for name in habits.HABITS},
        **{name: case.route == name for name in cases.ROUTES},
        "ddp": case.has_ddp,
        "ledger": case.has_ledger,
        "coder": case.has("second_model", "copied_second_model"),
        "half": case.has("master_weights", "master_copies"),
        "resumes": case.has(*habits.RESUMES),
        "plateau": case.has(*habits.PLATEAUS),
        "scheduler": case.has("step_scheduler", "epoch_scheduler", *habits.PLATEAUS),
        "unfreezes": case.has(*habits.UNFREEZING),
        "second_phase": case.has("freeze_later", "replace_optimizer", *habits.UNFREEZING),
        "other_skipped_batch": "other-skipped-batch" in case.runs,
    }


def _optimizer(case):
    """Return the class, the learning rate and the other arguments."""
    if case.has("adamw"):
        # With the default eps, Adam would magnify the rounding errors of tiny gradients.
        return "torch.optim.AdamW", 0.01, ", eps=1e-3, weight_decay=0.1"
    if case.has("master_weights"):
        return "MasterSGD", 0.1, ""
    if case.has("lbfgs"):
        # Under DDP, a line search needs the same loss on all ranks.
        search = ', line_search_fn="strong_wolfe"' if case.has("mean_loss") else ""
        return "torch.optim.LBFGS", 0.1, f", max_iter=4, history_size=3{search}"
    name = "SAM" if case.has("sam") else "torch.optim.SGD"
    return name, 0.05, ", momentum=0.5, weight_decay=0.02"


def _ddp_options(case):
    options = ""
    if case.has("unused", "sometimes_unused", "freeze_later", "unfreeze", "add_param_group"):
        options += ", find_unused_parameters=True"
    if case.has("small_buckets"):
        options += ", bucket_cap_mb=0.0003"
    if case.has("bucket_views"):
        options += ", gradient_as_bucket_view=True"
    return options


def _uses_backend_for_all(case):
    return case.route == "backend" and not case.has("communication_hook")


def _values(case):
    optimizer_class, rate, other_options = _optimizer(case)
    return {
        **case._asdict(),
        "steps": case.steps,
        "runs": case.runs,
        "spec": case.spec,
        "allreduce": case.allreduce,
        "backend": "chorale" if _uses_backend_for_all(case) else "gloo",
        "ddp_options": _ddp_options(case),
        "optimizer_class": optimizer_class,
        "optimizer_options": f"lr={rate}{other_options}",
        "rate": rate,
        "method_options": ", clip=0.5" if case.has("clipping") else "",
        "set_to_none": not case.has("zero_in_place"),
        "overflow_worker": case.seed % case.workers,
    }


def _chosen_lines(lines, conditions):
    open_blocks = []
    for line in lines:
        if line.startswith("#if "):
            open_blocks.append(eval(line[len("#if ") :], {}, conditions))
        elif line == "#else":
            open_blocks[-1] = not open_blocks[-1]
        elif line == "#end":
            open_blocks.pop()
        elif all(open_blocks):
            code, _, condition = line.partition("  #? ")
            if not condition or eval(condition, {}, conditions):
                yield code


def compose(case):
    lines = _chosen_lines(_TEMPLATE.read_text().splitlines(), _conditions(case))
    return string.Template("\n".join(lines) + "\n").substitute(_values(case))


def arguments(case, run, worker):
    """Return the script's sys.argv."""
    words = [FILE, f"--run={run}"]
    if case.route == "sites":
        words.append(f"--shard={worker // case.replica_size}")
    return words


def _launcher_options(case):
    options = [f"--method={case.spec}"]
    if case.wire != "f32":
        options.append(f"--wire={case.wire}")
    if not case.has("no_final_average"):
        options.append(f"--steps={case.steps}")
    if case.has("shared_model"):
        options.append("--shared-model")
    if case.replica_size > 1 and case.route != "sites":
        options.append(f"--replica={case.replica_size}")
    return options


def _torchrun_variables(rank, size, port):
    return {
        "RANK": str(rank),
        "LOCAL_RANK": str(rank),
        "WORLD_SIZE": str(size),
        "MASTER_ADDR": "127.0.0.1",
        "MASTER_PORT": str(port),
    }


def _site_command(case, run, worker, port):
    site, rank = divmod(worker, case.replica_size)
    ports = [port + PORTS_PER_SITE * each for each in range(case.replicas)]
    addresses = [f"127.0.0.1:{first + 2}" for first in ports]
    variables = _torchrun_variables(rank, case.replica_size, ports[site])
    variables["CHORALE_JOB_TOKEN"] = f"only-for-generated-script-{case.seed}"
    words = ["-m", "chorale.launch", *_launcher_options(case)]
    words += [f"--sites={case.replicas}", f"--site={site}"]
    words += [f"--listen={addresses[site]}", f"--peers={','.join(addresses)}"]
    return Command(variables, words + arguments(case, run, worker))


def _rank_command(case, run, worker, port):
    variables = _torchrun_variables(worker, case.workers, port)
    words = arguments(case, run, worker)
    if case.route == "launch":
        return Command(variables, ["-m", "chorale.launch", *_launcher_options(case), *words])
    if _uses_backend_for_all(case):
        variables["CHORALE_ALLREDUCE"] = case.allreduce
    if case.wire != "f32" and not case.has("communication_hook"):
        variables["CHORALE_WIRE"] = case.wire
    return Command(variables, words)


def commands(case, run, port):
    """Return the processes of one run, which start together and use the ports from `port` on."""
    if case.route == "simulate":
        words = ["-m", "chorale.simulate", f"--workers={case.workers}", "--pass=1ms"]
        found = [Command({}, words + _launcher_options(case) + arguments(case, run, 0))]
    else:
        command = _site_command if case.route == "sites" else _rank_command
        found = [command(case, run, worker, port) for worker in range(case.workers)]
    # The oracle does not know the common model, so no result may depend on it.
    if case.has(*habits.PLATEAUS, "resume_from_rank_0", "moving_average", "averaged_model"):
        for each in found:
            each.variables["CHORALE_OWN_MODEL"] = "1"
    return found


def with_instructions(case):
    lines = [str(case), f"Save this as {FILE}, and run:"]
    for run in case.runs:
        lines += [f"  {command} &" for command in commands(case, run, 29500)]
        lines.append("  wait")
    return "".join(f"# {line}\n" for line in lines) + compose(case)
