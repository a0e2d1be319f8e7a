"""The part of the public surface that is read from files: paths, scripts' flags, variables,
targets, C and Python.
"""

import ast
import json
import os
import re
import subprocess
import sys

from from_program import columns, flags, json_options

SCRIPTS = ("experiments/*.sh", "experiments/*/*.sh", "tests/*.sh", "tests/system/*.sh", ".ci/run")
PROGRAMS = (
    "experiments/*.py",
    "experiments/*/*.py",
    "plots/*.py",
    "tests/system/*.py",
    "comm/python/chorale/[a-z]*.py",
    "comm/python/chorale/__main__.py",
)
BUNDLED = (
    "experiments/platforms/*.txt",
    "experiments/profiles/*.txt",
    "experiments/recipes/*.txt",
    "experiments/peers/*.csv",
    "experiments/peers/*.c",
    "experiments/pytorch/*.py",
)
HEADERS = (
    "algos/algorithms/*.h",
    "algos/methods/common.h",
    "nn/model.h",
    "nn/models/build.h",
    "comm/library/chorale.h",
    *(
        f"algos/{name}.h"
        for name in (
            "schedule blocks radix spec method graph gathering codec costs verify msccl_plan"
        ).split()
    ),
)
INTERNAL = ("experiments/package/*.py", "chorale.py")
LAB_MODULES = ("experiment", "options", "stats", "tables")  # docs/compatibility.md promises these.
LAYERS = ("base", "algos", "comm", "nn", "sim", "cli", "python", "experiments", "plots")

# Each of these prints {table: columns}, or nothing in a release that lacks its function.
TABLES = (
    "import table; tables = {'peers-' + name: names for name, names in table.COLUMNS.items()}",
    "import tempfile; from chorale import _curves; file = tempfile.NamedTemporaryFile('r');"
    "_curves.write_csv(file.name, [], {}); tables = {'simulate': "
    "open(file.name).readline().strip().split(',')}",
    "from chorale.results import _curves; tables = {'simulate': "
    "_curves.csv_text([], {}).strip().split(',')}",
)


def output(*words, **variables):
    return subprocess.run(
        words,
        env={**os.environ, "PYTHONDONTWRITEBYTECODE": "1", **variables},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    ).stdout


def matching(root, patterns):
    paths = {path for pattern in patterns for path in root.glob(pattern)}
    return sorted(path for path in paths if not any(map(path.match, INTERNAL)))


def shell_flags(root, path):
    """Reads the flags from the script's parser, not from its help."""
    text = path.read_text()
    for names in re.findall(r'^\s*read_options "([^"]*)"', text, re.M):
        yield from ("--" + name.rstrip("=") for name in names.split())
    for patterns in re.findall(r"^\s*(--[a-z][^()\n\"$]*)\)", text, re.M):
        yield from re.findall(r"--[a-z][a-z-]*", patterns)
    for name in re.findall(r'^exec "\$\(dirname "\$\{BASH_SOURCE\[0\]\}"\)/(\S+\.sh)"', text, re.M):
        yield from script_flags(root, path.parent / name)


def texts_in(node):
    return [
        inner
        for inner in ast.walk(node)
        if isinstance(inner, ast.Constant) and isinstance(inner.value, str)
    ]


def python_flags(path):
    tree = ast.parse(path.read_text())
    # Other lists and calls than these pass flags on to other programs.
    passed_on = {
        text for node in ast.walk(tree) if isinstance(node, ast.List) for text in texts_in(node)
    }
    passed_on |= {
        word
        for node in ast.walk(tree)
        if isinstance(node, ast.Call)
        for word in node.args
        if getattr(node.func, "attr", "") != "add_argument"
        and getattr(node.func, "id", "") != "add"
    }
    yield from (
        text.value
        for text in texts_in(tree)
        if text not in passed_on and re.fullmatch(r"--[a-z][a-z-]*", text.value)
    )
    for loop in ast.walk(tree):  # for name in ...: parser.add_argument(f"--{name}")
        if isinstance(loop, ast.For) and re.search(
            r"attr='add_argument'.*Constant\(value='--'", ast.dump(loop)
        ):
            yield from (
                "--" + text.value
                for text in texts_in(loop.iter)
                if re.fullmatch(r"[a-z][a-z-]*", text.value)
            )


def is_experiment(root, path):
    """True for experiments/NAME.py, and for links to such a file or to the dispatcher."""
    target = path.resolve()
    return target.parent == root.resolve() / "experiments" and (
        target.suffix == ".py" or path.name != target.name == "run.sh"
    )


def script_flags(root, path):
    if is_experiment(root, path) or path in (root / "experiments/sweep.sh", root / "plots/plot.py"):
        command = [sys.executable, path] if path.suffix == ".py" else [path]
        options = json_options(output(*command, "--help=json"))
        if options is None:
            sys.exit(f"surface: {path} --help=json printed no JSON: run it to see why")
        return [flag for option in options for flag in flags(option)]
    if (
        path.parent.name == "chorale" and path.stem != "__main__"
    ):  # These commands share a part of their parser.
        text = output(
            sys.executable,
            "-m",
            f"chorale.{path.stem}",
            "--help",
            PYTHONPATH=str(path.parent.parent),
        )
        synopses = re.findall(r"^  (-\S.*?)(?:  |$)", text, re.M)
        found = re.findall(r"(?:^|, )(--?[a-z][a-z-]*)", ", ".join(synopses))
        return [flag for flag in found if flag != "-h"]
    return python_flags(path) if path.suffix == ".py" else shell_flags(root, path)


def promised_scripts(root, released):
    """A script is promised if a release lists it, or if the manual offers it by its path."""
    pages = [root / "README.md", *root.glob("docs/**/*.md")]
    commands = "\n".join(re.sub(r"\]\([^)]*\)", "", page.read_text()) for page in pages)
    for path in matching(root, SCRIPTS + PROGRAMS):
        name = path.relative_to(root)
        if f"path {name}" in released:
            yield path
        elif os.access(path, os.X_OK) and re.search(rf"(^|`){name}\b", commands, re.M):
            yield path


def scripts(root, released):
    promised = list(promised_scripts(root, released))
    for path in promised:
        for flag in script_flags(root, path):
            if flag != "--help":
                yield f"flag {path.relative_to(root)} {flag}"
    for path in promised + matching(root, BUNDLED + HEADERS):
        yield f"path {path.relative_to(root)}"
        if os.access(path, os.X_OK):
            yield f"executable {path.relative_to(root)}"


def variables(root):
    for path in matching(
        root, [f"{layer}/**/*.{ending}" for layer in LAYERS for ending in ("c", "h", "py")]
    ):
        yield from (
            f"variable {name}" for name in re.findall(r'"(CHORALE_[A-Z_]+[A-Z])"', path.read_text())
        )


def cmake(root, build):
    for name in re.findall(
        r"^(?:option|set)\((CHORALE_\w+)", (root / "CMakeLists.txt").read_text(), re.M
    ):
        yield f"cmake option {name}"
    for preset in json.loads((root / "CMakePresets.json").read_text())["configurePresets"]:
        if not preset.get("hidden"):
            yield f"cmake preset {preset['name']}"
    for name in re.findall(
        r"/(chorale|chorale_library|wheel|bench_\w+)\.dir$",
        (build / "CMakeFiles/TargetDirectories.txt").read_text(),
        re.M,
    ):
        yield f"cmake target {name}"


def tables(root, build):
    folders = os.pathsep.join(str(root / name) for name in ("experiments/peers", "comm/python"))
    for code in TABLES:
        text = output(
            sys.executable,
            "-c",
            code + "; import json; print(json.dumps(tables))",
            PYTHONPATH=folders,
            CHORALE_LIBRARY=str(build / "libchorale.so.0"),
        )
        for table, names in json.loads(text or "{}").items():
            yield from columns(table, names)


def without_names(declaration):
    """Removes the names of parameters, which callers cannot depend on."""
    return (
        re.sub(r"(?<=[ *])\w+(?=,|\)$)", "", " ".join(declaration.split()))
        .replace(" ,", ",")
        .replace(" )", ")")
    )


def c_library(root, build):
    header, library = root / "comm/library/chorale.h", build / "libchorale.so"
    if not header.exists():
        return
    yield from (
        f"c symbol {name}"
        for name in re.findall(r" T (\S+)", output("nm", "-D", "--defined-only", library))
    )
    yield from (
        f"c soname {name}"
        for name in re.findall(r"SONAME.*\[(.*)\]", output("readelf", "-d", library))
    )
    text = re.sub(r"/\*.*?\*/", "", header.read_text(), flags=re.S)
    yield from (f"c macro {name}" for name in re.findall(r"^#define (\w+) ", text, re.M))
    for declaration in re.findall(r"^[a-z][\w *]+\([^;{]*\)(?=;)", text, re.M):
        yield f"c function {without_names(declaration)}"
    for kind, body, name in re.findall(
        r"^typedef (enum|struct) \{(.*?)\} (\w+);", text, re.M | re.S
    ):
        value = -1
        for position, member in enumerate(
            filter(str.strip, body.split("," if kind == "enum" else ";"))
        ):
            if kind == "enum":
                constant, _, given = member.partition("=")
                value = int(given) if given else value + 1
                yield f"c constant {name} {constant.strip()} = {value}"
            else:
                yield (
                    f"c member {name} {position} "
                    f"{without_names(member) if '(' in member else ' '.join(member.split())}"
                )


def signature(name, node):
    """Every entry stays true if a later release adds optional parameters or gives defaults to more
    of them.
    """
    arguments = node.args
    positional = arguments.posonlyargs + arguments.args
    required = len(positional) - len(arguments.defaults) + arguments.kw_defaults.count(None)
    most = len(positional + arguments.kwonlyargs)
    yield from (f"python {name} accepts {count} arguments" for count in range(required, most + 1))
    yield from (
        f"python {name} position {index} {argument.arg}"
        for index, argument in enumerate(positional)
    )
    yield from (
        f"python {name} keyword {argument.arg}"
        for argument in arguments.args + arguments.kwonlyargs
    )
    for stars, given in ("*args", arguments.vararg), ("**kwargs", arguments.kwarg):
        if given:
            yield f"python {name} {stars}"


def definition(package, module, name):
    """Finds a class or function, and follows relative imports."""
    for node in ast.parse((package / f"{module.replace('.', '/')}.py").read_text()).body:
        if getattr(node, "name", None) == name:
            return node
        for alias in node.names if isinstance(node, ast.ImportFrom) and node.level == 1 else []:
            if (alias.asname or alias.name) == name:
                folder = module.split(".")[:-1]
                source = ".".join([*folder, node.module or "__init__"])
                return definition(package, source, alias.name)
    return None


def described(name, node):
    yield f"python {name}"
    if isinstance(node, ast.FunctionDef):
        yield from signature(name, node)
    elif isinstance(node, ast.ClassDef):
        yield from (
            f"python {name} derives from {base.id}"
            for base in node.bases
            if isinstance(base, ast.Name)
        )
        for member in node.body:
            title = (
                member.target.id
                if isinstance(member, ast.AnnAssign)
                else getattr(member, "name", "_")
            )
            if not title.startswith("_") or title.endswith("__"):
                yield from described(f"{name}.{title}", member)


def python_package(root):
    package = root / "comm/python/chorale"
    for path in package.glob("*.py"):
        exported = re.search(r"^__all__ = (\[.*?\])", path.read_text(), re.M | re.S)
        for name in ast.literal_eval(exported[1]) if exported else []:
            module = "chorale" if path.stem == "__init__" else f"chorale.{path.stem}"
            yield from described(f"{module}.{name}", definition(package, path.stem, name))


def public_names(body):
    """Yields each public name that these statements define, with its statement."""
    for node in body:
        if isinstance(node, ast.Assign):
            targets = node.targets
        else:
            targets = [node.target] if isinstance(node, ast.AnnAssign) else []
        parts = [part for target in targets for part in ast.walk(target)]
        names = [part.id for part in parts if isinstance(part, ast.Name)]
        if isinstance(node, (ast.FunctionDef, ast.ClassDef)):
            names.append(node.name)
        if isinstance(node, ast.ImportFrom):  # `from a import b as b` exports b.
            names += [alias.name for alias in node.names if alias.asname == alias.name]
        yield from ((name, node) for name in names if not name.startswith("_"))


def lab_modules(root):
    """These modules have no __all__. An experiment also overrides attributes of their classes."""
    for module in LAB_MODULES:
        tree = ast.parse((root / f"python/chorale/lab/{module}.py").read_text())
        for name, node in public_names(tree.body):
            whole_name = f"chorale.lab.{module}.{name}"
            yield from described(whole_name, node)
            if isinstance(node, ast.ClassDef):
                yield from (
                    f"python {whole_name}.{member}" for member, _ in public_names(node.body)
                )


def surface(root, build, released):
    return {
        *scripts(root, released),
        *variables(root),
        *cmake(root, build),
        *tables(root, build),
        *c_library(root, build),
        *python_package(root),
        *lab_modules(root),
    }
