"""The pages of algorithms, methods, graphs, partner selection rules and wire formats.

Each page has an introduction, a summary table, and then one section for each entry.
"""

from __future__ import annotations

import pathlib
from typing import Any

from chorale._common.errors import Refused
from chorale.lab.tables import Row

from . import catalogue_entry, markdown
from .catalogue import VECTOR_BYTES, WORKERS, Catalogue
from .catalogue_entry import link, sections, summary
from .markdown import code, paragraphs

ORIGIN = "chorale list --json and chorale explain --json"
SHOWN_DEFAULTS = ("graph", "period")  # of a method's options


def _in_vectors(size: int | None) -> str:
    """An asynchronous method has no size, because its bytes depend on the platform."""
    return "-" if size is None else f"{size / VECTOR_BYTES:.4g}"


# ---- allreduce algorithms ----

ALGORITHMS = """
This page lists chorale's {count} allreduce algorithms with their options and sources. Select one
with `--allreduce=NAME`, and append its options after a colon, as in `--allreduce=k-nomial:radix=8`.
The guide to [allreduce algorithms](../algorithms.md) explains how to choose, inspect and verify
them.
"""
ALGORITHM_COLUMNS = f"""
The table is for {WORKERS} workers, a vector of 1 MiB and default options. "Rounds" is the number
of sequential communication steps, which determines the time for small vectors. "Vectors sent" is
the data that the busiest worker sends, as a multiple of the vector's size, which determines the
time for large vectors. In the descriptions, p is the number of workers and lg is the logarithm to
base 2.
"""
ALGORITHM_PROPERTIES = """
The descriptions below list each algorithm's properties with default options. If an algorithm adds
the workers' values in the same order for every element, it accepts the option `deterministic=1`. If
it never sends partial sums, which are sums over only some of the workers, it works with every
[wire format](wire-formats.md), including top-k and sign compression. All algorithms have this
option:
"""
SPECIAL = """
The following names are accepted wherever an allreduce algorithm is, but they are not algorithms
themselves. For example, `auto` chooses one of the algorithms above for each vector size, and `none`
skips the communication.
"""
LIBRARIES = """
These names make `chorale bench` and `chorale train` call another library's allreduce, so that you
can compare it with chorale's algorithms under the same conditions.
"""
ALGORITHM_PRESETS = """
A preset is a name for an algorithm with particular options, and it accepts further options, as in
`two-dimensional:group=4`. The presets below correspond to the communicators of ChainerMN.
"""
COLLECTIVES = """
chorale's C library and its PyTorch backend use the following algorithms for other collectives, such
as broadcast and allgather. To inspect or verify one, pass `--collective=NAME` to `chorale explain`
or `chorale verify`.
"""


def _schedule_figures(catalogue: Catalogue, name: str) -> list[Any]:
    """Return an algorithm's rounds, and the vectors that its busiest worker sends."""
    try:
        (exchange,) = catalogue.explain(name)["exchanges"]
    except Refused:  # The algorithm does not support this number of workers.
        return ["-", "-"]
    return [exchange["rounds"], _in_vectors(exchange["max_bytes"])]


def _algorithms(catalogue: Catalogue) -> str:
    rows = []
    for entry in catalogue.algorithms:
        figures = _schedule_figures(catalogue, entry["name"])
        rows.append([link(entry["name"]), *figures, summary(entry)])
    presets = catalogue.presets_of(catalogue.algorithms + catalogue.special + catalogue.libraries)
    body = [
        *paragraphs(ALGORITHMS.format(count=len(catalogue.algorithms))),
        "## Summary",
        *paragraphs(ALGORITHM_COLUMNS),
        markdown.table(["Algorithm", "Rounds", "Vectors sent", "Idea, and when to use it"], rows),
        "## Algorithms",
        *paragraphs(ALGORITHM_PROPERTIES),
        catalogue_entry.options(catalogue.lists["common_options"]),
        *sections(catalogue.algorithms, "algorithms"),
        "## Automatic choice, no communication, and schedules from files",
        *paragraphs(SPECIAL),
        *sections(catalogue.special, "algorithms"),
        "## External libraries",
        *paragraphs(LIBRARIES),
        *sections(catalogue.libraries),
        "## Presets",
        *paragraphs(ALGORITHM_PRESETS),
        *sections(presets),
        "## Other collectives",
        *paragraphs(COLLECTIVES),
        *sections(catalogue.lists["collectives"], "collectives"),
    ]
    return markdown.page("List of allreduce algorithms", ORIGIN, body)


# ---- training methods ----

METHODS = """
This page lists chorale's {count} training methods with their options and papers. A training method
decides which vectors the workers exchange, and when. Select one with `--allreduce=NAME`, and append
its options after a colon, as in `--allreduce=diloco:period=50`. The guide to
[training methods](../methods.md) explains how to choose and tune them.
"""
METHOD_COLUMNS = f"""
The table is for {WORKERS} workers and default options. "Models sent" is the data that the busiest
worker sends in an average step, as a multiple of the model's size. It is missing for
[asynchronous methods](../methods.md), whose traffic depends on timing. "Vectors held" is the
number of model-sized vectors in each worker's memory when it trains with SGD. "Defaults" shows the
default [gossip graph](graphs.md) and the default period, which is the number of steps between
exchanges.
"""
METHOD_OPTIONS = """
A method that averages over all workers has the option `inner`, which selects its
[allreduce algorithm](algorithms.md), as in `diloco:inner=rhd`. With the wire formats
`quantized` and `mxfp4`, its default is `auto`. A method that averages with
neighbours has the option `graph`, which selects its [gossip graph](graphs.md). Some methods become
asynchronous if you set one of these options to a [partner selection rule](partner-selection.md). A
value that has options of its own needs brackets, as in `gossip:graph=[torus:rows=2]`.
"""
METHOD_PRESETS = """
A preset is a name for a method with particular options, and it accepts further options, as in
`streaming-diloco:period=100`.
"""


def _defaults(method: Row) -> str:
    shown = []
    for option in method["options"]:
        is_off = option["default"] == "0"
        if option["key"] in SHOWN_DEFAULTS and not is_off:
            shown.append(f"{option['key']}={option['default']}")
    return markdown.codes(shown)


def _method_row(catalogue: Catalogue, entry: Row, defaults: str) -> list[Any]:
    """Return the row of a method, or of a preset."""
    explained = catalogue.explain(entry["name"])
    figures = [_in_vectors(explained.get("step_bytes")), explained["memory_vectors"]]
    return [link(entry["name"]), *figures, summary(entry), defaults]


def _methods(catalogue: Catalogue) -> str:
    rows = []
    for method in catalogue.methods:
        rows.append(_method_row(catalogue, method, _defaults(method)))
        for preset in catalogue.presets_of([method]):
            rows.append(_method_row(catalogue, preset, f"a preset of {code(method['name'])}"))
    head = ["Method", "Models sent", "Vectors held", "Idea, and when to use it", "Defaults"]
    body = [
        *paragraphs(METHODS.format(count=len(catalogue.methods))),
        "## Summary",
        *paragraphs(METHOD_COLUMNS),
        markdown.table(head, rows),
        "## Methods",
        *paragraphs(METHOD_OPTIONS),
        *sections(catalogue.methods, "methods"),
        "## Presets",
        *paragraphs(METHOD_PRESETS),
        *sections(catalogue.presets_of(catalogue.methods)),
    ]
    return markdown.page("List of training methods", ORIGIN, body)


# ---- gossip graphs ----

GRAPHS = """
This page lists the gossip graphs (topologies) with their options and papers. A graph defines the
mixing matrix of each step, that is, the neighbours with which a worker averages its model, and
their weights. Select a graph with a [training method's](methods.md) option `graph`, as in
`--allreduce=gossip:graph=ring` or `--allreduce='gossip:graph=[torus:rows=2]'`. The guide to
[training methods](../methods.md) explains how to choose one.
"""
GRAPH_COLUMNS = f"""
The table is for {WORKERS} workers and default options. "Peers" is the largest number of neighbours
that a worker has in one step. "Period" is the number of steps after which the mixing matrices
repeat. "Spectral gap" is the fraction by which one step shrinks the differences between the
workers' models, so a larger gap means faster consensus. "Exact after 4 steps" means that 4 steps of
averaging give every worker the exact mean of all models. In the descriptions, n is the number of
workers.
"""
GRAPH_OPTIONS = """
In a mixing matrix, entry (i, j) is the weight that worker i gives to worker j's model. A graph is
*column stochastic* if each column sums to 1, so that mixing does not change the average of all
workers' models. It is *doubly stochastic* if each row also sums to 1. Most methods need a doubly
stochastic graph, but for a push-sum method such as `sgp`, a column stochastic one is enough.

All graphs have this option:
"""


def _gap(exchange: Row) -> str:
    steps = exchange["exact_after"]
    if steps:
        return "exact after 1 step" if steps == 1 else f"exact after {steps} steps"
    if exchange["gap_estimated"]:
        return f"about {exchange['gap']:.1g}"
    return f"{exchange['gap']:.3g}"


def _graph_figures(catalogue: Catalogue, name: str) -> list[Any]:
    try:
        (exchange,) = catalogue.explain(f"gossip:graph={name}")["exchanges"]
    except Refused:  # A graph that is read from a file has no figures of its own.
        return ["-", "-", "-"]
    return [exchange["degree"], exchange["period"] or "none", _gap(exchange)]


def _graphs(catalogue: Catalogue) -> str:
    graphs = catalogue.lists["graphs"]
    rows = []
    for entry in graphs:
        figures = _graph_figures(catalogue, entry["name"])
        rows.append([link(entry["name"]), *figures, summary(entry)])
    body = [
        *paragraphs(GRAPHS),
        "## Summary",
        *paragraphs(GRAPH_COLUMNS),
        markdown.table(["Graph", "Peers", "Period", "Spectral gap", "Neighbours"], rows),
        "## Graphs",
        *paragraphs(GRAPH_OPTIONS),
        catalogue_entry.options(catalogue.lists["common_graph_options"]),
        *sections(graphs, "graphs"),
    ]
    return markdown.page("List of gossip graphs", ORIGIN, body)


# ---- partner selection ----

RULES = """
This page lists the partner selection rules with their options and papers. Such a rule makes a
training method asynchronous: workers exchange with whoever is ready, instead of waiting for fixed
partners. For example, with `quorum:count=12`, the first 12 of 16 workers to finish their steps can
average their models without the other 4.

A rule takes the place of the method's gossip graph or allreduce algorithm, as the guide to
[asynchronous methods](../methods.md) shows. The option that you set depends on the method:
"""
RULE_PLACES = [
    "`gossip` and `noloco` normally average with neighbours in a graph, so give them the rule as "
    "`graph=`, as in `--allreduce=gossip:graph=pair`.",
    "`local` and `diloco` normally average with an allreduce, so give them the rule as `inner=`, "
    "as in `--allreduce='diloco:inner=[quorum:count=12]'`.",
]
RULE_COLUMNS = """
The table lists the partner selection rules and the [training methods](methods.md) that accept each
one. In the output of `chorale list --json`, the same list is under the key `gatherings`.
"""


def _partner_selection(catalogue: Catalogue) -> str:
    rules = catalogue.lists["gatherings"]
    rows = []
    for entry in rules:
        rows.append([link(entry["name"]), markdown.codes(entry["methods"].split()), summary(entry)])
    body = [
        *paragraphs(RULES),
        markdown.bullets(RULE_PLACES),
        "## Summary",
        *paragraphs(RULE_COLUMNS),
        markdown.table(["Rule", "Methods", "Who takes part in an exchange"], rows),
        "## Rules",
        *sections(rules, "gatherings"),
    ]
    return markdown.page("List of partner selection rules", ORIGIN, body)


# ---- wire formats ----

WIRE_FORMATS = """
This page lists the wire formats with their options and papers. A wire format determines how float32
gradients or parameters are compressed for sending, for example by rounding them to 16 bits. Choose
one with `--wire=NAME`, and append its options after a colon, as in `--wire=top-k:ratio=0.03`. The
guide to [compression](../methods.md) has examples.
"""
WIRE_COLUMNS = """
"Relative size" is the size of an encoded vector of 1 MiB divided by its size in float32, with
default options. A *segment* is one of the pieces into which a long message is split. With *error
feedback*, a worker keeps the compression error, called the residual, and adds it to the next vector
that it sends.
"""
WIRE_ALGORITHMS = """
Most allreduce algorithms, such as `ring`, pass on partial sums, which are sums over only some of
the workers. Some formats, such as `top-k`, cannot encode these, so they need an algorithm that
never sends partial sums. These algorithms are {names}.
"""


def _wire_formats(catalogue: Catalogue) -> str:
    formats = catalogue.lists["wire_formats"]
    rows = []
    for entry in formats:
        # In this step, each of two nodes sends its vector once.
        step = catalogue.explain(
            "synchronous:inner=one-shot", f"--wire={entry['name']}", "--nodes=2x1", workers=2
        )
        rows.append([link(entry["name"]), _in_vectors(step["step_bytes"]), summary(entry)])
    suitable = [entry for entry in catalogue.algorithms if "whole-inputs" in entry["traits"]]
    names = ", ".join(link(entry["name"], "algorithms.md") for entry in suitable)
    body = [
        *paragraphs(WIRE_FORMATS),
        "## Summary",
        *paragraphs(WIRE_COLUMNS),
        markdown.table(["Format", "Relative size", "Encoding"], rows),
        "## Formats",
        *paragraphs(WIRE_ALGORITHMS.format(names=names)),
        *sections(formats, "codecs"),
    ]
    return markdown.page("List of wire formats", ORIGIN, body)


def pages(build: pathlib.Path) -> dict[str, str]:
    catalogue = Catalogue(build)
    return {
        "algorithms.md": _algorithms(catalogue),
        "methods.md": _methods(catalogue),
        "graphs.md": _graphs(catalogue),
        "partner-selection.md": _partner_selection(catalogue),
        "wire-formats.md": _wire_formats(catalogue),
    }
