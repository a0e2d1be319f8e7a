"""The section of one catalogue entry: its summary, aliases, properties, source and options."""

from __future__ import annotations

from typing import Iterable

from chorale._common.errors import Failure
from chorale.lab.tables import Row, Rows

from . import catalogue, markdown
from .catalogue import Implementation
from .markdown import code, codes

DOCS = "../"

# The traits of `chorale list` in plain words. Each phrase continues the word "It".
TRAITS = {
    "any-size": "works with any number of workers",
    "power-of-two": "needs a number of workers that is a power of two",
    "even": "needs an even number of workers",
    "size-dependent": "selects its schedule by the size of the vector",
    "period": "changes its schedule from step to step",
    "inexact": "lets the workers' results differ",
    "halves": "computes the sum in one phase and distributes it in a second",
    "equal-bits": "gives all workers bitwise identical results",
    "same-order": "adds the workers' values in the same order for every element",
    "whole-inputs": "never sends partial sums",
    "needs-file": "needs an input file",
    "rotates": "makes all workers send in the same pattern relative to their own rank",
    "allreduce": "communicates by allreduce",
    "mixing": "communicates with neighbours in a gossip graph",
    "push-sum": "uses push-sum to correct for mixing weights that do not sum to 1",
    "conserves-mean": "leaves the average of all workers' models unchanged by an exchange",
    "needs-sgd": "needs SGD or Nesterov as the optimizer",
    "doubly-stochastic": "is doubly stochastic",
    "column-stochastic": "must be column stochastic",
    "symmetric": "is symmetric",
    "static": "is the same in every step",
}
METHOD_TRAITS = {**TRAITS, "inexact": "lets the workers hold different models"}


def link(name: str, page: str = "") -> str:
    return f"[{code(name)}]({page}#{name})"


def summary(entry: Row) -> str:
    return markdown.inline(entry["summary"], DOCS)


def _properties(entry: Row) -> list[str]:
    phrases = METHOD_TRAITS if entry.get("kind") == "method" else TRAITS
    properties = []
    for trait in entry.get("traits", []):
        if trait not in phrases:
            raise Failure(f"the trait {trait} has no description: add it to {__file__}")
        properties.append(phrases[trait])
    if "lossless" in entry:
        properties.append("is lossless" if entry["lossless"] else "is lossy")
        if entry["closed_under_sum"]:
            properties.append("works with every allreduce algorithm")
        elif entry["page"] > 0:
            properties.append("works with every allreduce algorithm")
            properties.append("encodes only messages between nodes")
        else:
            properties.append("needs an algorithm that never sends partial sums")
    return properties


def _in_one_sentence(phrases: list[str]) -> str:
    *first, last = phrases
    if len(first) > 1:
        return f"{', '.join(first)}, and {last}"
    return " and ".join(phrases)


def _facts(entry: Row, implementation: Implementation | None) -> list[str]:
    facts = []
    if entry.get("aliases"):
        facts.append(f"Aliases: {codes(entry['aliases'].split())}.")
    if "spec" in entry:
        base = link(catalogue.base_of(entry))
        facts.append(f"Stands for {code(entry['spec'])}, and accepts the options of {base}.")
    properties = _properties(entry)
    if properties:
        facts.append(f"Properties: it {_in_one_sentence(properties)}.")
    if "methods" in entry:
        links = [link(name, "methods.md") for name in entry["methods"].split()]
        facts.append(f"Methods that accept it: {', '.join(links)}.")
    if "wire" in entry:
        facts.append(f"Default [wire format](wire-formats.md): {code(entry['wire'])}.")
    citation = implementation.citation if implementation else ""
    source = citation or entry.get("source")  # The C file cites more fully than the catalogue.
    if source:
        facts.append(f"Source: {markdown.inline(source.rstrip('.'), DOCS)}.")
    if implementation:
        facts.append(f"Implementation: [{implementation.path}](../../{implementation.path}).")
    return facts


def _option(option: Row) -> str:
    parts = [f"**{code(option['key'])}**: {markdown.inline(option['help'], DOCS)}."]
    if option["choices"]:
        parts.append(f"One of {codes(option['choices'].split('|'))}.")
    if option["default"]:
        unit = f" {option['unit']}" if option["unit"] else ""
        parts.append(f"Default: {code(option['default'])}{unit}.")
    return " ".join(parts)


def options(rows: Rows) -> str:
    return markdown.bullets(_option(option) for option in rows)


def sections(entries: Iterable[Row], folder: str | None = None) -> list[str]:
    """Return a heading and a description for each entry. algos/FOLDER has their C files."""
    implementations = catalogue.implementations(folder) if folder else {}
    blocks = []
    for entry in entries:
        blocks.append(f"### {entry['name']}")
        blocks.append(markdown.wrapped(markdown.sentence(summary(entry))))
        blocks.append(markdown.bullets(_facts(entry, implementations.get(entry["name"]))))
        if entry.get("options"):
            blocks += [f"Options of {code(entry['name'])}:", options(entry["options"])]
    return blocks
