"""Algorithms, methods and wire formats that the program compiles from a user's file."""

import json
import os
import re
import shutil
import subprocess

from tests.plugin_files import FORGETFUL, RING, TELLTALE, TUTORIAL, PluginCase, edited
from tests.running import BUILD, PROGRAM, ROOT, run_command

EIGHT = TUTORIAL["eight.c"]
TRAIN = "train --model=cnn --image-size=8 --batch=2 --data=synthetic --threads=1 --eval=never"
SIM = "sim train --nodes=5x2 --platform=ethernet-10g --profile=v100-fp32"
BENCH = "bench --nodes=3x1 --bytes=256K --iters=1 -w 0"


class Copies(PluginCase):
    """The bundled entry is the oracle."""

    def hash_of(self, options):
        return self.query(f"{TRAIN} --steps=3 --checkpoint=never {options}")["parameter_hash"]

    def test_a_copy_trains_the_same_bits(self):
        for bundled, option, name, further in (
            ("algorithms/ring.c", "--allreduce={}", "ring", "-n 3"),
            ("algorithms/k_nomial.c", "--allreduce={}:radix=3", "k-nomial", "-n 5"),
            ("algorithms/ring.c", "--allreduce=hierarchical:inter={}", "ring", "--nodes=2+1+2"),
            ("methods/diloco.c", "--allreduce={}:period=2", "diloco", "-n 3"),
            ("codecs/mxfp4.c", "--wire={}", "mxfp4", "--nodes=3x1"),
            ("codecs/top_k.c", "--wire={}:ratio=0.1", "top-k", "-n 3 --allreduce=one-shot"),
        ):
            with self.subTest(option=option, name=name):
                self.copy(bundled, "copy.c")
                expected = self.hash_of(f"{option.format(name)} {further}")
                self.assertEqual(self.hash_of(f"{option.format('./copy.c')} {further}"), expected)

    def test_every_bundled_entry_is_a_valid_start(self):
        catalogue = (ROOT / "algos/catalogue.def").read_text()
        stems = re.findall(r"^(ALGORITHM|METHOD)\((\w+)\)", catalogue, re.M)
        files = [f"{kind.lower()}s/{stem}.c" for kind, stem in stems]
        needs_more = ("none", "msccl", "trees")  # no sum, or an input file
        paths = [self.copy(file, os.path.basename(file)) for file in files]
        names = [path.name for path in paths if path.stem not in needs_more]
        results = self.query("verify --nodes=2x2", *names)["results"]
        self.assertEqual([row["ok"] for row in results], [True] * len(names))
        for stem in re.findall(r"^CODEC\((\w+)\)", (ROOT / "algos/codec.def").read_text(), re.M):
            self.copy(f"codecs/{stem}.c", f"{stem}.c")
            self.assertRegex(self.chorale("parse wire", f"{stem}.c").stdout, "@")

    def test_a_copy_is_simulated_alike(self):
        self.write("copy.c", RING)
        bundled, copy = (self.query(f"{SIM} --allreduce={name}") for name in ("ring", "copy.c"))
        self.assertEqual(copy["step_ms"], bundled["step_ms"])

    def sum_error(self, wire, nodes):
        (row,) = self.query(f"explain ring --nodes={nodes}x1 --bytes=4M --wire={wire}")["rows"]
        return row["wire_sum_error"]

    def test_the_error_is_measured_and_not_believed(self):
        honest = self.copy("codecs/mxfp4.c", "copy.c").read_text()
        self.write("copy.c", edited(honest, ".energy = 1.028", ".energy = 1.000001"))
        for nodes in 3, 33:
            ratio = self.sum_error("copy.c", nodes) / self.sum_error("mxfp4", nodes)
            self.assertAlmostEqual(ratio, 1, delta=0.2)

    def test_the_list_shows_the_measured_speed(self):
        said = self.chorale("list eight.c").stdout
        self.assertRegex(
            said, r"encoding takes [\d.]+ and decoding [\d.]+ times as long as with mxfp4"
        )
        self.assertNotIn("whole-inputs", said)

    def test_the_error_of_8_bits_is_that_of_uniform_rounding(self):
        """The largest of 256 normal values is about 3 deviations. A ring on 5 rounds 3 times."""
        expected = 3 * (3.0 / 127) ** 2 / 12
        self.assertAlmostEqual(self.sum_error("eight.c", 5) / expected, 1, delta=0.15)

    def test_the_speed_is_measured_and_not_believed(self):
        idling = "for (volatile int k = 0; k < 100000; k = k + 1) {}\n        float largest"
        slow = edited(EIGHT, "float largest", idling)
        claim = ".page = PAGE, .encode_bytes_per_s = 1e15, .decode_bytes_per_s = 1e15,"
        self.write("slow.c", edited(slow, ".page = PAGE,", claim))
        quick, slow = (self.query(f"{SIM} --wire={name}") for name in ("eight.c", "slow.c"))
        self.assertGreater(slow["step_ms"], 3 * quick["step_ms"])


class Mistakes(PluginCase):
    def test_no_command_runs_a_wrong_algorithm(self):
        self.write("wrong.c", FORGETFUL)
        for command in BENCH, SIM, f"{TRAIN} --steps=1 --nodes=2+1":
            with self.subTest(command):
                done = self.chorale(f"{command} --allreduce=wrong.c", code=1)
                self.assertRegex(done.stderr, r"wrong@\w+ is wrong on \d+ workers")
        self.assertIn("BROKEN", self.chorale("verify wrong.c -n 3", code=1).stdout)
        large = "sim allreduce --nodes=100x4 --platform=ideal --bytes=1M --allreduce=wrong.c"
        self.assertIn("is wrong", self.chorale(large, code=1).stderr)

    def test_an_algorithm_cannot_declare_itself_exempt(self):
        self.write("wrong.c", edited(FORGETFUL, "TRAIT_ANY_SIZE", "TRAIT_ANY_SIZE | TRAIT_INEXACT"))
        done = self.chorale(f"{SIM} --allreduce=wrong.c", code=1)
        self.assertIn("does not compute the sum", done.stderr)

    def test_a_wrong_format_is_refused_with_its_fault(self):
        last = "    return bound(options, count);"
        for old, new, cause in (
            (last, f"    *bytes = 0;\n{last}", "encode.. writes outside"),
            (last, "    return bound(options, count) - 1;", "encode.. returns"),
            ("i < count && i < at + PAGE", "i < at + PAGE", "decode.. writes outside"),
            (" || isnan(values[i])", "", "NaN is decoded as a finite"),
            (
                "at; i < end; i++)\n            if",
                "0; i < count; i++)\n            if",
                "a page must",
            ),
            (".page = PAGE,", ".page = PAGE, .traits = CODEC_LOSSLESS,", "CODEC_LOSSLESS"),
            (".page = PAGE,", ".page = 100,", "power of two"),
            (", .decode = decode", "", "three functions"),
        ):
            with self.subTest(cause):
                self.write("wrong.c", edited(EIGHT, old, new))
                done = self.chorale(f"{BENCH} --wire=wrong.c", code=2)
                self.assertRegex(done.stderr.splitlines()[-1], cause)

    def test_an_overrun_that_no_trial_provokes_fails_the_run(self):
        last = "    return bound(options, count);"
        self.write("rare.c", edited(EIGHT, last, f"    if (count == 5120) *bytes = 0;\n{last}"))
        self.chorale("parse wire rare.c")
        line = "bench ring --nodes=2x1 --bytes=40K --iters=1 --wire=rare.c"
        self.assertIn("does not keep to bound()", self.chorale(line, code=1).stderr)

    def test_a_format_that_shortens_or_lengthens_the_sum_is_refused(self):
        for factor, word in ("0.9F", "short"), ("1.1F", "long"):
            self.write(
                "biased.c", edited(EIGHT, "= scale * (signed", f"= {factor} * scale * (signed")
            )
            self.assertIn(f"too {word}", self.chorale(f"{SIM} --wire=biased.c", code=2).stderr)

    def test_workers_with_different_versions_fail(self):
        for rank in "0", "1":
            self.write(f"{rank}/mine.c", f"{RING}/* {rank} */\n")
            self.write(f"{rank}/eight.c", f"{EIGHT}/* {rank} */\n")
        for option in "--allreduce=$RANK/mine.c", "--allreduce=ring --wire=$RANK/eight.c":
            for command in "bench --bytes=256K --iters=1", f"{TRAIN} --steps=1":
                with self.subTest(option=option, command=command):
                    worker = f"exec {PROGRAM} {command} --nodes=2x1 {option}"
                    done = self.chorale("run -n 2 -- sh -c", worker, code=None)
                    self.assertIn(done.returncode, (1, 2))
                    self.assertRegex(done.stderr, "@|differ")

    def test_a_file_of_another_kind_is_named(self):
        self.assertIn("is a wire format", self.refusal("verify --allreduce=eight.c"))
        self.assertIn("is no wire format", self.refusal(f"{BENCH} --wire=mine.c"))
        self.assertIn("no such file", self.refusal("verify --allreduce=absent.c"))
        self.write("empty.c", "int nothing;\n")
        self.assertIn("defines 0 entries", self.refusal("verify empty.c"))
        self.write("text.so", "no library\n")
        self.assertIn("no shared library", self.refusal("verify text.so"))


class Building(PluginCase):
    def test_the_compilers_error_is_shown_as_it_is(self):
        self.write("mine.c", edited(TUTORIAL["mine.c"], "shape->chunks = 1;", "shape->chnuks = 1;"))
        done = self.chorale("verify mine.c", code=2)
        self.assertRegex(done.stderr, r"mine.c:\d+:\d+: error: .*chnuks.*\n.*shape->chnuks = 1;")
        self.assertEqual(os.listdir(self.folder / "cache/chorale/plugins"), [])

    def test_an_old_or_missing_compiler_gets_one_line(self):
        old = self.write("old-cc", "#!/bin/sh\necho 15.2.0\n")
        old.chmod(0o755)
        self.assertRegex(self.refusal("verify mine.c", CC=str(old)), "older than GCC 16: set CC")
        self.assertRegex(self.refusal("verify mine.c", CC="no-such-cc"), "does not run: set CC")

    def test_the_cache_needs_no_compiler(self):
        self.chorale("verify mine.c -n 3")
        self.chorale("verify mine.c -n 3", PATH="/nowhere")

    def test_the_name_follows_the_contents_and_the_headers(self):
        first = self.name_of("mine.c")
        self.write("a folder/mine.c", TUTORIAL["mine.c"])
        self.assertEqual(self.name_of("ring a folder/mine.c"), f"ring {first}")
        self.write("mine.c", '#include "parts/own.h"\n' + TUTORIAL["mine.c"])
        names = {first}
        for value in 1, 2:
            self.write("parts/own.h", '#include "inner.h"\n')
            self.write("parts/inner.h", f"#define VALUE {value}\n")
            names.add(self.name_of("mine.c"))
        self.assertEqual(len(names), 3)

    def test_several_processes_can_build_at_once(self):
        command = [PROGRAM, "verify", "mine.c", "-n3"]
        started = [subprocess.Popen(command, cwd=self.folder, stdout=-3) for _ in range(3)]
        self.assertEqual([process.wait(timeout=300) for process in started], [0, 0, 0])
        self.assertEqual(len(os.listdir(self.folder / "cache/chorale/plugins")), 1)

    def build(self, source, *libraries):
        flags = ["-std=c23", "-shared", "-fPIC", f"-I{ROOT}", "-Wl,--no-as-needed"]
        run_command(["cc", *flags, source, *libraries, "-o", "built.so"], cwd=self.folder)

    def test_a_built_library_is_accepted(self):
        (built,) = json.loads(self.chorale("parse plugins mine.c").stdout)["plugins"]
        shutil.copy(built["library"], self.folder / "moved.so")
        self.assertEqual(self.name_of("moved.so"), built["name"])
        self.build("mine.c", BUILD / "chorale-plugins.so")
        self.assertTrue(self.query("verify built.so -n 5")["results"][0]["ok"])

    def test_a_library_of_another_release_is_refused_before_it_runs(self):
        self.write("telltale.c", TELLTALE)
        self.build("telltale.c")
        self.assertIn("not linked with chorale", self.refusal("verify built.so"))
        other = ["cc", "-shared", "-xc", "/dev/null", "-Wl,-soname,chorale-plugins-0.1.0.so"]
        run_command([*other, "-o", "other.so"], cwd=self.folder)
        self.build("telltale.c", "./other.so")
        self.assertIn("built for chorale-plugins-0.1.0", self.refusal("verify built.so"))
        self.assertFalse((self.folder / "ran").exists())


class StoredNames(PluginCase):
    def test_a_resumed_run_needs_its_plug_in_named_again(self):
        train = f"{TRAIN} -n 3 --lr-schedule=constant"
        self.write("telltale.c", TELLTALE)
        whole = self.query(f"{train} --steps=4 --allreduce=telltale.c --out=whole")
        name = self.query(f"{train} --steps=2 --allreduce=telltale.c --out=run")["allreduce"]
        kept = self.folder / "run/plugins" / name / "telltale.c"
        self.assertEqual(kept.read_text(), TELLTALE)
        (self.folder / "ran").unlink()

        resume = f"{train} --steps=4 --out=run --resume"
        self.assertIn(f"{name} is not loaded", self.chorale(resume, code=2).stderr)
        self.chorale("train --add-times=run --platform=ideal", code=2)
        self.assertFalse((self.folder / "ran").exists())
        self.write("telltale.c", RING)
        self.chorale(f"{resume} --allreduce=telltale.c", code=2)
        resumed = self.query(f"{resume} --allreduce={kept}")
        self.assertEqual(resumed["parameter_hash"], whole["parameter_hash"])

    def test_a_recipe_loads_nothing(self):
        self.write("telltale.c", TELLTALE)
        self.write("recipe.txt", "allreduce=./telltale.c\n")
        message = self.refusal(f"{TRAIN} --steps=1 --recipe=./recipe.txt")
        self.assertIn("a stored file cannot load a plug-in", message)
        self.assertFalse((self.folder / "cache/chorale/plugins").exists())
