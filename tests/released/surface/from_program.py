"""The part of the public surface that the built program shows: commands, options, specs, JSON
fields and CSV columns.
"""

import concurrent.futures
import json
import os
import pathlib
import re
import subprocess
import tempfile

INPUTS = pathlib.Path(__file__).resolve().parent / "inputs"
PLATFORM = "--platform={root}/experiments/platforms/fdr-4gpu.txt"
PROFILE = "--profile={root}/experiments/profiles/p100-fp32.txt"
BENCH = "bench -n 2 --iters=1 --warmup=0 --check"
TRAIN = "train -n 2 --model=cnn --data=synthetic --image-size=8 --batch=2 --steps=2 --threads=1"
SWEEP = "sweep --results=. --allreduce=ring --gpus=2"

# The commands of one row run in order in one folder. Their names start the entries, so they must
# never change. Together they also use the words of those options whose values no table lists.
PROBES = [
    {"list": "list --json"},
    {"doctor": "doctor --json"},
    {
        "verify": "verify --allreduce=ring -n 3 --json",
        "verify-method": "verify --allreduce=gossip -n 3 --json",
    },
    {
        "bench": (
            f"{BENCH} --sizes=8..32K:x8 --allreduce=ring,rd --json "
            "--inject=delay=1us,jitter=1us,bandwidth=10GB/s"
        ),
        "bench-csv": f"{BENCH} --sizes=8 --format=csv",
        "bench-extended": f"{BENCH} --sizes=8 --format=csv --extended",
    },
    {
        "sim-allreduce": f"sim allreduce -n 8 {PLATFORM} --json",
        "sim-train": f"sim train -n 8 {PLATFORM} {PROFILE} --json",
        "sim-efficiency": f"sim train -n 8 {PLATFORM} {PROFILE} --efficiency=50 "
        "--bucket=all --json",
        "sim-faults": f"sim train -n 4 {PLATFORM} {PROFILE} --allreduce=ad-psgd --steps=4 --json "
        "--inject=straggler=1:2,vary=0.1,die=2@0.1s,join=2@0.2s",
    },
    {
        "train": (
            f"{TRAIN} --timing-skip=0 --out=train --eval=end --checkpoint=end --shard=global --json"
        ),
        "checkpoint": "data inspect train/checkpoint-000000002",
        "eval": "eval --init=train --data=synthetic --eval-images=2 --batch=2 --threads=1 --json",
    },
    {
        "train-gossip": f"{TRAIN} --out=train-gossip --allreduce=gossip --wire=f16 --eval=epoch "
        "--checkpoint=never --shard=fixed"
    },
    {
        "train-words": f"{TRAIN} --out=train-words --eval=never --checkpoint=epoch --shard=label "
        "--bucket=tensor --device=cpu"
    },
    {
        "train-simulated": f"{TRAIN} --out=train-simulated --allreduce=diloco "
        f"--eval=never {PLATFORM} {PROFILE}"
    },
    {"data": "data inspect synthetic --images=2 --image-size=8 --decode --loaders=1 --json"},
    {"sweep": f"{SWEEP} --name=sweep --modes=simulated"},
    {
        "sweep-slurm": f"{SWEEP} --name=sweep-slurm --modes=measured --launcher=slurm --model=cnn "
        "--data=synthetic"
    },
    {
        "study": f"study -n 2 --allreduce=ring --steps=2 --seeds=1 --tune=none "
        f"--platform=fdr-4gpu {PROFILE} --score=training_loss --out=study --json -- "
        "--model=cnn --data=synthetic --image-size=8 --batch=2 --eval-images=4"
    },
    {"help": "train --help=json"},
    {
        "plan": f"plan -n 4 {PLATFORM} {PROFILE} --json",
        "plan-size": f"plan -n 2 {PLATFORM} --parameters=1M --step=1s --json",
        "plan-faults": "plan -n 4 --platform={inputs}/platform-faulty.txt --parameters=1M "
        "--step=1s --measured-step=2s --json",
    },
    {
        "calibrate": "calibrate --from={inputs}/times.csv --node-rate=100Gbit/s",
        "calibrate-rows": "calibrate --from={inputs}/times.csv --rows",
    },
    {
        "sim-keywords": "sim train -n 8 --platform={inputs}/platform.txt "
        "--profile={inputs}/profile.txt",
        "sim-other-keywords": (
            "sim train -n 4 --platform={inputs}/platform-other.txt "
            "--profile={inputs}/profile-layers.txt"
        ),
        "sim-unequal-keywords": "sim allreduce -n 3 --platform={inputs}/platform-unequal.txt",
        "sim-library": "sim allreduce -n 4 --allreduce=nccl,auto "
        "--platform={inputs}/platform.txt --json",
        "sim-costs": f"sim allreduce -n 4 {PLATFORM} --costs-out=sim-costs/costs.csv",
    },
    {
        "verify-collective": "verify --collective=broadcast -n 3 --json",
        "verify-random": "verify --allreduce=gossip:graph=random-matching -n 4 --json",
        "verify-killed": "verify --allreduce=ring -n 16384 --json",
    },
    {
        "train-recipe": f"{TRAIN} --out=train-recipe --recipe={{inputs}}/recipe.txt --eval=never "
        "--checkpoint=never"
    },
    {
        "train-diverged": f"{TRAIN} -n 1 --out=train-diverged --steps=20 --lr=1e6 --lr-batch=0 "
        "--weight-decay=1 --eval=never"
    },
    {
        "train-tolerant": f"{TRAIN} -n 3 --out=train-tolerant --steps=4 --allreduce=gossip "
        "--tolerate=1 --inject=die=2@2 --eval=never --checkpoint=never"
    },
    {
        "train-asynchronous": f"{TRAIN} --out=train-asynchronous --allreduce=ad-psgd "
        f"--eval=never {PLATFORM} {PROFILE}"
    },
]
# These may exit with 1: doctor if the host has a fault, the sweep and the study without matplotlib,
# and the others by design.
MAY_FAIL = ("doctor", "sweep", "study", "verify-killed", "train-diverged")
# These variables would change a probe.
FOREIGN = (
    "FI_",
    "CHORALE_",
    "SLURM_",
    "SBATCH_",
    "OMPI_",
    "PMI",
    "RANK",
    "WORLD_SIZE",
)
# Only some hosts have these rows of doctor.
HOST_ROWS = (
    "cgroup cpu",
    "governor",
    "device",
    "interfaces",
)


def fields(value, path=""):
    """Yields the path of every key in a JSON value."""
    if isinstance(value, dict):
        for key, inner in value.items():
            yield f"{path}.{key}"
            yield from fields(inner, f"{path}.{key}")
    elif isinstance(value, list):
        for inner in value:
            yield from fields(inner, path + "[]")


def columns(table, names):
    for position, name in enumerate(names, 1):
        yield f"column {table} {name}"
        yield f"position {table} {position} {name}"


def keywords(kind, text):
    """Yields the first word of each line of a platform, profile or recipe, with the choice and the
    keys that follow.
    """
    for first, *rest in filter(
        None, (line.partition("#")[0].split() for line in text.splitlines())
    ):
        head = [first.partition("=")[0]]
        if first in ("link", "piece", "sharing", "messages", "fit", "library"):
            head.append(rest[0])
        for key in [[]] + [[key] for key in re.findall(r"\b([a-z]\w*)=", " ".join(rest))]:
            yield " ".join(["keyword", kind, *head, *key])


def json_options(text):
    """Returns the options in an answer to --help=json, or None for any other text."""
    try:
        return json.loads(text)["options"]
    except ValueError:
        return None


def flags(option):
    return [f"--{option['key']}", *([f"-{option['letter']}"] if option.get("letter") else [])]


class Program:
    def __init__(self, root, build):
        self.root, self.path, self.failures = root, build / "chorale", []
        self.environment = {
            key: value for key, value in os.environ.items() if not key.startswith(FOREIGN)
        }
        self.environment.update(
            CHORALE_DEADLINE="200", PATH=f"{INPUTS / 'slurm'}{os.pathsep}{os.environ['PATH']}"
        )

    def run(self, *words, folder=None, killed=False):
        limit = ["sh", "-c", 'ulimit -t 1; exec "$@"', "sh"] if killed else []
        return subprocess.run(
            [*limit, self.path, *words],
            cwd=folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )

    def options(self):
        for command in re.findall(r"^  ([a-z]+)  ", self.run("--help").stdout, re.M):
            yield f"command {command}"
            for flag in "-h", "--help":
                if self.run(command, flag).stdout.startswith("usage:"):
                    yield from (f"flag {command} {flag}", f"flag {command} --help without a value")
            text = self.run(command, "--help=all").stdout or self.run(command, "--help").stdout
            for words in re.findall(rf"^(?:usage:)? +chorale {command} ([a-z|]+) ", text, re.M):
                yield from (f"command {command} {word}" for word in words.split("|"))
            for synonym in re.findall(r"also\s+(--[a-z]+)\)", text):
                yield f"flag {command} {synonym}"
            for letter, flag, bare, value in re.findall(
                r"^ {2,6}(?:(-\w), )?(--[a-z0-9-]+)(\[?)=?([^\s\]]*)", text, re.M
            ):
                yield from (f"flag {command} {name}" for name in (letter, flag) if name)
                if bare or not value:
                    yield f"flag {command} {flag} without a value"
                if not value.isupper():
                    yield from (
                        f"value {command} {flag}={word}" for word in value.split("|") if word
                    )

    def sweep_options(self):
        for option in json_options(self.run("sweep", "--help=json").stdout) or []:
            yield from (f"flag sweep {flag}" for flag in flags(option))
            yield (
                f"flag sweep --{option['key']} without a value"
                if option["type"] == "flag"
                else f"value sweep --{option['key']}=..."
            )

    def file_words(self):
        """No listing has these files' keywords, but the error for a wrong keyword does."""
        for kind in "platform", "profile":
            words = f"sim train {PLATFORM} {PROFILE} -n 2 --{kind}={{inputs}}/times.csv"
            found = re.search(r"has lines of (.*? and \w+)", self.run(*self.words(words)).stderr)
            yield from (
                f"keyword {kind} {word}"
                for word in (re.split(", | and ", found[1]) if found else [])
            )

    def words(self, command):
        return [word.format(root=self.root, inputs=INPUTS) for word in command.split()]

    def choices(self, *words):
        """No listing has the choices of a spec's option, but the error for a wrong one does."""
        found = re.search(r"one of ([^:;(\n]*)", self.run(*words).stderr)
        return [word for word in re.findall(r"[\w.-]+", found[1]) if word != "or"] if found else []

    def specs(self):
        catalogue = json.loads(self.run("list", "--json").stdout)
        canonical = {
            "algorithms": "{}",
            "graphs": "gossip:graph=[{}]",
            "gatherings": "gossip:graph=[{}]",
        }
        common = [
            ("algorithms", "ring", catalogue.get("common_options", [])),
            ("graphs", "ring", catalogue.get("common_graph_options", [])),
        ]
        entries = [
            (kind, entry) for kind, rows in catalogue.items() for entry in rows if "name" in entry
        ]
        for kind, entry in entries:
            title = "algorithms" if kind == "presets" else kind
            yield from (
                f"name {title} {name}"
                for name in [entry["name"], *entry.get("aliases", "").split()]
            )
            yield from (
                f"word list {key} {word}"
                for key in ("kind", "traits")
                if key in entry
                for word in ([entry[key]] if key == "kind" else entry[key])
            )
        for kind, name, options in common + [
            (kind, entry["name"], entry.get("options", [])) for kind, entry in entries
        ]:
            for option in options:
                yield f"key {kind} {name}:{option['key']}"
                if option["type"] == "graph":
                    yield from (
                        f"value {kind} {name}:{option['key']}={graph['name']}"
                        for graph in catalogue["graphs"]
                    )
                wrong = f"{name}:{option['key']}=_"
                if option["type"] == "choice" and kind != "collectives":
                    words = (
                        ["list", "--canonical=" + canonical[kind].format(wrong)]
                        if kind in canonical
                        else ["bench", "--wire=" + wrong]
                    )
                    yield from (
                        f"value {kind} {name}:{option['key']}={word}"
                        for word in self.choices(*words)
                    )

    def probe(self, commands):
        entries = []
        with tempfile.TemporaryDirectory() as folder:
            for name, command in commands.items():
                if "--costs-out" in command:
                    os.mkdir(os.path.join(folder, name))
                done = self.run(*self.words(command), folder=folder, killed=name == "verify-killed")
                if done.returncode != 0 and name not in MAY_FAIL:
                    self.failures.append(f"chorale {command}: {done.stderr.strip()}")
                    continue
                entries += [
                    f"runs {name}",
                    *contents(name, done.stdout, "--format=csv" in command or "--rows" in command),
                ]
                entries += [
                    f"value {command.split()[0]} {word}"
                    for word in command.split()
                    if re.fullmatch(r"--(?!out|allreduce|name)[a-z-]+=[a-z]+", word)
                ]
                for kind, file in re.findall(
                    r"--(platform|profile|recipe)={inputs}/(\S+)", command
                ):
                    entries += keywords(kind, (INPUTS / file).read_text())
                entries += files(name, pathlib.Path(folder, name))
                if name == "calibrate":
                    entries += keywords("platform", done.stdout)
                if name == "doctor":
                    entries += doctor_rows(json.loads(done.stdout)["checks"])
        return entries

    def surface(self):
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            probed = pool.map(self.probe, PROBES)
            return {
                *self.options(),
                *self.sweep_options(),
                *self.specs(),
                *self.file_words(),
                *(entry for entries in probed for entry in entries),
            }


def files(name, folder):
    """Yields the files of a run, a sweep or a study, and their contents. Figures and caches are
    left out.
    """
    kept = {
        "sweep": ("runs.csv", "provenance.json", "jobs/*/job.json"),
        "study": ("*.csv", "*.json", "*.md", "*.txt"),
    }
    for pattern in kept.get(name.partition("-")[0], ("*",)):
        for path in folder.glob(pattern):
            yield f"file {name}/{path.name}"
            if path.suffix in (".json", ".jsonl", ".csv"):
                title = (
                    path.name
                    if path.name == "runs.csv" and name != "study"
                    else f"{name}/{path.name}"
                )
                yield from contents(title, path.read_text(), path.suffix == ".csv")


def contents(name, text, is_csv):
    if is_csv:
        return list(columns(name, text.splitlines()[0].split(",")))
    if not text.startswith("{"):
        return []
    documents = text.splitlines() if name.endswith(".jsonl") else [text]
    return [
        f"field {name} {path}" for document in documents for path in fields(json.loads(document))
    ]


def doctor_rows(rows):
    for row in rows:
        interface = row["group"] == "network" and row["name"] not in (
            "host name",
            "variables",
            "launcher",
        )
        adapter = row["group"] == "transport" and not row["name"].isalpha()
        if (
            not interface
            and not adapter
            and row["name"] not in HOST_ROWS
            and not row["name"].startswith("card ")
        ):
            yield f"row doctor {row['group']}: {row['name']}"
