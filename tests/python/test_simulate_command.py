"""Tests `python3 -m chorale.simulate`: its options, processes, table, CSV file and figure."""
import csv
import errno
import importlib.util
import json
import os
import re
import signal
import sys
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock

from tests.python import launchers  # noqa: F401 (It imports what every run needs.)
from tests.python.support import DEADLINE, Job, execute

from chorale.results.training import _curves
from chorale.results import networks
from chorale._simulate import _memory, _processes, _queue, _run, _units
from chorale import simulate
from chorale.plots.curves import simulation_figure

EXAMPLES = Path(__file__).resolve().parents[2] / "examples/pytorch"
needs_matplotlib = unittest.skipUnless(importlib.util.find_spec("matplotlib"), "install python3-matplotlib")

# Worker r's gradient is r + 1 everywhere. So each step lowers the mean weight by (workers + 1) / 2.
SCRIPT = """
import os, signal, subprocess, sys, time, torch, chorale.torch
model = torch.nn.Linear(1050, 1, bias=False)
torch.nn.init.constant_(model.weight, 100)
optimizer = torch.optim.SGD(model.parameters(), lr=1)
optimizer = chorale.torch.Method(model, optimizer, steps=6, evaluate=lambda: model.weight[0, 0], every=2)
for step in range(6):
    optimizer.zero_grad()
    (model.weight.sum() * (optimizer.rank + 1)).backward()
    if step == 3 and model.weight[0, 0] == 97:  # Only worker 0 gets here, and only after three local steps.
        pass
    optimizer.step()
print("trained", optimizer.rank, sys.argv[1:])
"""


class Command(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def launch(self, line, script=SCRIPT, code=0):
        def work(*_):
            os.chdir(self.folder)
            return simulate.main(line.split())
        (self.folder / "s.py").write_text(script)
        job = Job(1, work)
        self.assertEqual(job.results, [code], job.output)
        return job.output

    def column(self, name, file="simulated.csv", **wanted):
        rows = csv.DictReader((self.folder / file).read_text().splitlines())
        return [float(row[name]) for row in rows if wanted.items() <= row.items() and row[name]]

    def test_results_match_closed_forms(self):
        for name, rate in ("slow", 1), ("fast", 10):
            (self.folder / f"{name}.txt").write_text(f"platform {name}\nnode workers=1\nreduce cost=0ns/B\n" + "".join(
                f"link {kind} latency=0us bandwidth={rate}MB/s\n" for kind in ("intra", "inter")))
        for n in 1, 3, 5, 7:
            output = self.launch(f"-n {n} --method=ring --method=local:period=3 --platform=slow.txt,fast.txt "
                                 "--pass=10ms --jobs=2 s.py -n x")
            self.assertEqual(re.findall("trained.*", output), ["trained 0 ['-n', 'x']"] * 2)
            # Local SGD also averages for the evaluations after steps 2 and 4, in float64.
            for method, means in ("ring", 6), ("local:period=3", 2 + 2 * 2):
                for platform, rate in ("slow.txt", 1e6), ("fast.txt", 1e7):
                    key, sent = dict(method=method, platform=platform), means * 4200 * 2 * (n - 1) / n
                    self.assertEqual([round(value, 3) for value in self.column("evaluation", **key)],
                                     [100 - step * (n + 1) / 2 for step in (0, 2, 4, 6)])
                    self.assertEqual(self.column("bytes_per_worker", **key)[6], sent)
                    self.assertAlmostEqual(self.column("simulated_s", **key)[6], 0.06 + sent / rate, 5)

    def test_injection_and_wire_format_apply(self):
        output = self.launch("-n 3 --method=ring --pass=1 --inject=straggler=1:4 --wire=bf16 s.py")
        self.assertIn(networks.STEP_NOTE, " ".join(output.split()))
        self.assertAlmostEqual(self.column("simulated_s")[6], 24, 1)
        self.assertEqual(self.column("bytes_per_worker")[6], 6 * 2800)

    def test_a_given_pass_adds_on_a_gpu(self):
        (self.folder / "sums.txt").write_text("platform sums\nnode workers=1\nreduce cost=100ns/B\n" + "".join(
            f"link {kind} latency=0us bandwidth=infGB/s\n" for kind in ("intra", "inter")))
        # In a ring of 3, each worker adds two thirds of the 4,200 bytes.
        for option, s_per_byte in ("", 1e-11), ("--reduce-on=platform", 1e-7):
            self.launch(f"-n 3 --method=ring --platform=sums.txt --pass=10ms {option} s.py")
            self.assertAlmostEqual(self.column("simulated_s")[6], 6 * (0.01 + 2800 * s_per_byte), 6)

    def test_other_nodes_train_again(self):
        output = self.launch("-n 8 --method=hierarchical --platform=ethernet-1g,fdr-4gpu,ethernet-10g --pass=1 s.py")
        self.assertIn("trains again for fdr-4gpu, because", output)
        self.assertEqual((output.count("trained"), len(self.column("step", step="6"))), (2, 3))

    def test_printed_pass_repeats_asynchronous_runs(self):
        line = "-n 5 --method=ad-psgd --platform=ethernet-1g,ethernet-10g --inject=vary=0.3"
        given, = re.findall(r"--pass=\S+ --reduce-on=platform", self.launch(f"{line} --csv=a.csv s.py"))
        self.launch(f"{line} {given} --jobs=1 --csv=b.csv s.py")
        first, second = ([path.read_text().replace("measured", "given") for path in sorted(self.folder.glob(f"{name}.*"))]
                         for name in "ab")
        self.assertEqual(len(set(first)), 3)
        self.assertEqual(first, second)

    def test_wrong_options_stop_before_the_script(self):
        for wrong, word in [("--method=dilocco", "dilocco"), ("--method=diloco:period=0", "period"), ("--method=", "empty"),
                            ("--platform=ideal,wifi", "wifi"), ("-n 0", "'0'"), ("--pass=nan", "15ms"),
                            ("--inject=straggler=8:2", "8"), ("--inject=delay=1ms", "delay"), ("--wire=f17", "f17"),
                            ("--figure=a.doc", ".pdf"), ("--figure=no/a.pdf", "no/a"), ("--csv=s.py", ".csv"),
                            ("--methd=x", "methd"), ("--ready=1,0.5", "ascending"), ("--memory=much", "8GiB"),
                            ("--method=absent.py", "absent.py"), ("absent.py", "absent.py")]:
            with self.subTest(wrong):
                line, = self.launch(f"--method=ring {wrong} s.py", "open('Method', 'w')", code=2).splitlines()
                self.assertIn(word, line)
                self.assertEqual(os.listdir(self.folder), ["s.py"])

    def test_a_rate_names_its_assumptions(self):
        output = self.launch("-n 2 --pass=1 --platform=ideal,940Mbps,1Gbit/s s.py")
        self.assertIn("chorale parse network 940Mbps", output)
        (latency, sums), = re.findall(r"assumes (\S+) us between nodes, sums at (\S+) GB/s, and one worker per node", output)
        # The program prints its own note, and then the platform that a rate really gives.
        network = execute("chorale", "parse", "network", "940Mbps")
        self.assertIn(f"assumes {latency} us between nodes, sums at {sums} GB/s, and one worker per node", network)
        self.assertIn(f"link inter latency={latency}us ", network)
        self.assertIn(f"reduce cost={1 / float(sums):g}ns/B", network)
        self.assertRegex(network, r"node workers=1\b")
        (latency, rate), = re.findall(r"assumes (\S+) us and (\S+) GB/s within a node", network)
        self.assertIn(f"link intra latency={latency}us bandwidth={rate}GB/s", network)

    def test_a_file_is_no_rate_whatever_its_name(self):
        (self.folder / "p.txt").write_text(execute("chorale", "parse", "network", "ethernet-1g").replace("ethernet-1g", "1Gbit/s"))
        self.assertNotIn("assumes", self.launch("-n 2 --pass=1 --platform=p.txt,10GbE s.py"))

    def test_the_worker_that_fails_first_is_the_cause(self):
        """Worker 1 closes its connections before its exception leaves the script, so its peers report theirs earlier."""
        script = """
import os, time, torch, torch.distributed as dist
dist.init_process_group("gloo")
try:
    dist.barrier()
    if dist.get_rank() == 1:
        raise ValueError("bad label")
    dist.all_reduce(torch.ones(1))
except RuntimeError:
    raise RuntimeError("any wording") from None
finally:
    dist.destroy_process_group()
    time.sleep(0.1 if os.environ["RANK"] == "1" else 0)
"""
        with mock.patch.object(_processes, "GRACE_SECONDS", DEADLINE):
            output = self.launch("-n 3 --pass=1 s.py", script, code=1)
        self.assertRegex(output, "(?s)worker 1 raised.*bad label")

    def test_the_cause_does_not_depend_on_who_reports_first(self):
        script = """
import time, torch, torch.distributed as dist, chorale
dist.init_process_group("gloo")
rank = dist.get_rank()
%s
dist.all_reduce(torch.ones(1))
"""
        slow_clean_up = """
dist.barrier()
if rank == 1:
    try:
        raise ValueError("bad label")
    finally:
        dist.destroy_process_group()
        time.sleep(0.5)"""
        recovered_peer = """
pair = dist.new_group([0, 2])
try:
    raise KeyError("harmless")
except KeyError:
    dist.destroy_process_group(pair)
dist.barrier()
if rank == 1:
    raise ValueError("bad label")"""
        own_pipe = """
dist.barrier()
if rank == 1:
    raise BrokenPipeError("bad label")"""
        # Worker 1 tells only worker 0, whose end then reaches worker 2 through gloo.
        chain = """
from chorale._backend._store import Store
if rank < 2:
    group = chorale.open(Store(dist.distributed_c10d._get_default_store(), rank, [0, 1], 120), rank, 2)
dist.barrier()
if rank == 0:
    group.barrier()
if rank == 1:
    try:
        with group:
            raise RuntimeError("bad label")
    finally:
        time.sleep(0.5)
dist.recv(torch.ones(1), 0)"""
        for fault in slow_clean_up, recovered_peer, own_pipe, chain:
            with self.subTest(fault), mock.patch.object(_processes, "GRACE_SECONDS", 0.1):
                output = self.launch("-n 3 --pass=1 s.py", script % fault, code=1)
                self.assertRegex(output, "(?s)worker 1 raised.*bad label")

    def test_script_without_method(self):
        for given in "", "--pass=1":
            output = self.launch(f"--method=ring --method=local {given} s.py --figure=a.pdf", "pass", code=1)
            self.assertEqual(output.count("made no step with DDP or Method"), 1)
            self.assertIn("--figure is passed to the script", output)
            self.assertEqual(os.listdir(self.folder), ["s.py"])

    def test_script_without_evaluation(self):
        output = self.launch("-n 3 --pass=1 s.py", re.sub(", steps=.*", ")", SCRIPT))
        self.assertIn("evaluate=test_loss", output)
        self.assertRegex(output, r"synchronous +6 +197400 ")
        self.assertEqual(self.column("training_loss"), [2100 * (100 - 2 * step) for step in range(6)])

    def test_a_costly_grace_period_gets_a_warning(self):
        """The default of 0.3 s covers a straggler's delay of 0.09 s per round, so the quorum saves nothing."""
        line = "-n 5 --pass=10ms --steps=30 --target=90 --method=diloco:period=3,inner={} {} s.py"
        script = SCRIPT.replace("range(6)", "range(30)").replace("steps=6", "steps=30")
        output = self.launch(line.format("quorum", "--inject=straggler=1:4"), script)
        self.assertIn("s to 90.00", output)
        (advice,) = re.findall(r"the grace period costs .*: try inner=(.*)", output)
        self.assertEqual(advice, "[quorum:grace=0.01]")
        for rule, faults in (advice, "--inject=straggler=1:4"), ("quorum", ""):
            self.assertNotIn("grace period", self.launch(line.format(rule, faults), script))

    def test_failure_keeps_other_results(self):
        for fault, pattern, steps in [("model.weight.grad /= 0", "local diverged: ", 6),  # Only exchanges check values.
                                      ("1 / 0", r'worker 0 raised.*\n.*\n  File "/.*/s.py", line 11', 3),
                                      ("os.kill(os.getpid(), 9)", "local failed: worker 0 was killed", 3)]:
            with self.subTest(fault):
                self.assertRegex(self.launch("-n 3 --method=local --method=ring --pass=1 s.py",
                                             SCRIPT.replace("pass", fault), code=1), pattern)
                self.assertEqual(self.column("evaluation", status="ok"), [100, 96, 92, 88])
                self.assertEqual(self.column("step", method="local")[-1], steps)

    def test_interrupt_keeps_finished_results(self):
        fault = ("print(os.getpid(), subprocess.Popen(['sleep', '200']).pid, file=open('pids', 'w'), flush=True); "
                 "os.kill(os.getppid(), signal.SIGINT); time.sleep(200)")
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        output = self.launch("-n 3 --method=ring --method=local --pass=1 --jobs=1 s.py", SCRIPT.replace("pass", fault), 130)
        self.assertRegex(output, r"ring +6 +88.00")
        worker, its_child = (self.folder / "pids").read_text().split()
        self.assertFalse(Path("/proc", worker).exists())
        for _ in range(100 * DEADLINE):  # The kill has been sent, but nobody waits for it.
            if not os.path.exists(f"/proc/{its_child}/exe"):
                return
            time.sleep(0.01)
        self.fail("the worker's child is alive")

    def test_signals_give_their_code_and_leave_no_folder(self):
        for number in signal.SIGTERM, signal.SIGHUP:
            self.addCleanup(signal.signal, number, signal.signal(number, signal.SIG_DFL))
            fault = f"os.kill(os.getppid(), {number:d}); time.sleep(200)"
            with mock.patch.object(tempfile, "tempdir", str(self.folder)):
                self.launch("-n 3 --method=local --pass=1 s.py", SCRIPT.replace("pass", fault), 128 + number)
            self.assertEqual(os.listdir(self.folder), ["s.py"])

    def test_a_signal_may_arrive_while_an_event_is_handled(self):
        def interrupt_once_later_events_exist(*_):
            end = time.monotonic() + DEADLINE
            while not (self.folder / "stepped").exists() and time.monotonic() < end:
                time.sleep(0.01)
            raise KeyboardInterrupt(signal.SIGTERM)
        script = SCRIPT.replace("pass", "open('stepped', 'w').close(); time.sleep(200)")
        with mock.patch.object(_run.Run, "_on_opened", interrupt_once_later_events_exist):
            self.launch("-n 3 --method=local --pass=1 s.py", script, 128 + signal.SIGTERM)

    def test_stopped_worker_is_named(self):
        def work(*_):
            job = _processes.Job("a", 3, lambda context:
                                 signal.raise_signal(signal.SIGSTOP) if context.rank == 1 else time.sleep(DEADLINE))
            job.start()
            os.waitid(os.P_PID, job.processes[1].pid, os.WSTOPPED | os.WNOWAIT)
            text = job.delay()
            job.stop(print)
            return text
        self.assertIn("worker 1 is stopped: continue it with kill -CONT", Job(1, work).results[0])

    def test_earlier_results_are_kept(self):
        for seconds in 1, 2, 3, 3:
            self.launch(f"-n 3 --pass={seconds} s.py")
        self.assertEqual({path.name: self.column("pass_s", path.name)[0] for path in self.folder.glob("*.csv")},
                         {"simulated.1.csv": 1, "simulated.2.csv": 2, "simulated.csv": 3})

    def test_full_disk_leaves_the_last_whole_table(self):
        def replace(source, target, original=os.replace):
            if os.path.exists(target):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            original(source, target)
        with mock.patch.object(os, "replace", replace):
            output = self.launch("-n 3 --method=ring --method=local --pass=1 --jobs=1 s.py", code=1)
        self.assertIn("cannot write simulated.csv: No space left on device: free", output)
        self.assertEqual((self.column("step"), sorted(os.listdir(self.folder))), (list(range(7)), ["s.py", "simulated.csv"]))

    @needs_matplotlib
    def test_names_stay_text(self):
        name = "=1+$a_$b.txt"
        (self.folder / name).write_text((EXAMPLES.parents[1] / "experiments/platforms/ethernet-1g.txt").read_text())
        self.launch(f"-n 3 --pass=1 --platform={name} --figure=a.svg s.py")
        self.assertEqual(len(self.column("step", "a.csv", platform="'" + name)), 7)
        self.assertIn(name, (self.folder / "a.svg").read_text())

    def test_sizes_are_powers_of_1024(self):
        self.assertEqual({_units.size(text) for text in ("8GB", "8G", "8 GiB", "8589934592")}, {8 << 30})

    def test_pass_leaves_out_the_method_in_any_order(self):
        """The script's own clock makes a pass take 3 s, an update 2 s, and the method's work 100 s."""
        script = ("import time, chorale._active as active; now = [0]; time.perf_counter = lambda: now[0]; time.now = now\n"
                  "clock = active.session.context.record._clock; clock._latest = 0; clock._schedstat = None"
                  + SCRIPT.replace("optimizer.step()", "now[0] += 3; optimizer.step()"))
        script = script.replace("optimizer = torch.optim.SGD(", "class Slow(torch.optim.SGD):\n    def step(self):\n"
                                "        now[0] += 2\noptimizer = Slow(")
        (self.folder / "m.py").write_text("import time\ndef step(worker):\n    time.now[0] += 100\n")
        for methods in "m.py", "m.py --method=ring", "ring --method=m.py":
            output = self.launch(f"-n 3 --method={methods} s.py", script)
            self.assertEqual(re.findall(r"--pass=\S+", output), ["--pass=5000ms"])
            self.assertEqual(re.findall(r"\[(.*)\] trained", output)[0], "ring" if "ring" in methods else "m.py")

    @unittest.skipUnless(importlib.util.find_spec("torch.distributed.tensor"), "this torch has no FSDP2")
    def test_loss_of_a_script_that_sums_over_its_workers(self):
        script = """
import torch, torch.distributed as dist
from torch.distributed.fsdp import fully_shard
dist.init_process_group("gloo")
model = torch.nn.Linear(1, 1, bias=False)
torch.nn.init.zeros_(model.weight)
fully_shard(model, mesh=dist.init_device_mesh("cpu", (3, 1), mesh_dim_names=("replicas", "shards")))
model.set_gradient_divide_factor(1.0)
model.set_force_sum_reduction_for_comms(True)
optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
for _ in range(2):
    ((model(torch.ones(1, 1)) - 8).square().sum() / 6).backward()
optimizer.step()
"""
        output = self.launch("-n 3 --method=synchronous --method=local --pass=1 s.py", script)
        self.assertEqual([round(loss, 3) for loss in self.column("training_loss")], [64, 64])
        self.assertRegex(output, r"sum\s+of\s+a\s+step's\s+2\s+calls")

    def test_training_that_fails_at_once_does_not_set_the_pass(self):
        (self.folder / "a.py").write_text("def step(worker):\n    assert worker.steps < 2\n")
        output = self.launch("-n 3 --method=a.py --method=local s.py", code=1)
        self.assertEqual(output.count("A step computes for"), 2)

    def test_profile_has_the_order_of_the_gradients(self):
        script = """
import torch, chorale.torch
model = torch.nn.ModuleDict(dict(unused=torch.nn.Linear(2, 1, bias=False), second=torch.nn.Linear(4, 4, bias=False),
                                 tied=torch.nn.Embedding(50, 4), first=torch.nn.Linear(4, 4, bias=False)))
optimizer = chorale.torch.Method(model, torch.optim.SGD(model.parameters(), lr=0.01))
for step in range(5):
    (model.second(model.first(model.tied(torch.arange(3) + optimizer.rank))) @ model.tied.weight.T).sum().backward()
    optimizer.step()
"""
        self.launch("-n 3 --pass=0.3 --profile-out=p.txt s.py", script)
        layers = re.findall(r"layer (\S+).weight parameters=(\d+)", (self.folder / "p.txt").read_text())
        self.assertEqual(layers, [("unused", "2"), ("tied", "200"), ("first", "16"), ("second", "16")])
        row = json.loads(execute("chorale", "sim", "train", "-n3", "--platform=ideal", "--allreduce=ring", "--json",
                                  "--staging=none", f"--profile={self.folder}/p.txt"))
        self.assertAlmostEqual(row["step_ms"], 300, 3)

    def test_profile_is_a_cpus_only_if_a_cpu_has_measured_the_pass(self):
        for given, kind in ("", "cpu"), ("--pass=1", "gpu"):
            self.launch(f"-n 2 {given} --profile-out=p.txt s.py")
            self.assertEqual(re.findall("(?m)^kind .*", (self.folder / "p.txt").read_text()), [f"kind {kind}"])

    def test_interrupt_during_a_start_stops_that_training(self):
        def work(*_):
            signal.signal(signal.SIGINT, signal.default_int_handler)
            os.register_at_fork(after_in_parent=lambda: signal.raise_signal(signal.SIGINT))
            job = _processes.Job("a", 3, lambda *_: time.sleep(DEADLINE))
            self.assertRaises(KeyboardInterrupt, list, _queue.Queue([job], 1))
            return [process.exitcode for process in job.processes]
        self.assertEqual(Job(1, work).results, [[-signal.SIGKILL] * 3])

    def test_memory_is_estimated_before_the_workers_start(self):
        script = "import os; open('started' + os.environ['RANK'], 'w'); held = bytes(range(256)) * 2**18" + SCRIPT
        output = self.launch("-n 99 --pass=1 --memory=1GiB s.py", script, code=2)
        need, fit = re.search(r"99 workers need about (\S+) GiB, but 1 GiB are allowed: use -n (\d+)", output).groups()
        self.assertTrue(99 / 16 < float(need) < 99 / 4 and int(fit) < 16, output)
        self.assertEqual(sorted(os.listdir(self.folder)), ["s.py", "started0"])

    @needs_matplotlib
    def test_logged_values_get_columns_and_panels(self):
        script = SCRIPT.replace("    optimizer.step()", "    optimizer.step(); chorale.log(own=optimizer.rank * step, **{'$x': 1})")
        self.launch("-n 3 --pass=1 --figure=a.svg s.py", script)
        self.assertEqual(self.column("log_own", "a.csv"), [0, 1, 2, 3, 4, 5])
        self.assertIn("$x", (self.folder / "a.svg").read_text())

    def test_help_lists_the_catalogue(self):
        self.assertRegex(execute(sys.executable, "-m", "chorale.simulate", "--help"), "(?s)methods:.*slowmo.*dgx-h100")

    @needs_matplotlib
    def test_gpt_gets_a_figure(self):
        self.launch(f"-n 3 --pass=1ms --figure=a.pdf {EXAMPLES}/gpt.py --steps=3")
        self.assertEqual((self.folder / "a.pdf").read_bytes()[:4], b"%PDF")
        before, after = self.column("evaluation", "a.csv")
        self.assertLess(after, before)

    @unittest.skipUnless(Path("/usr/share/datasets/fashion-mnist").exists(), "install dataset-fashion-mnist")
    def test_resnet_learns(self):
        self.launch(f"-n 3 --method=gossip --pass=1ms {EXAMPLES}/resnet.py --images=960")
        losses = self.column("training_loss")
        self.assertEqual(len(losses), 10)
        self.assertLess(losses[-1], losses[0] - 0.2)


def curve(method, values, status="ok"):
    return _curves.Curve(method, "net", "", "", [0, 10, 20], [0, 3e6, 6e6], {}, dict(enumerate(values)), status)


class Presentation(unittest.TestCase):
    def test_time_to_target_of_losses_and_accuracies(self):
        for fast, slow in ([9, 4, 1], [9, 7, 5]), ([1, 6, 9], [1, 3, 5]):
            head, *rows = _curves.table([curve("a", fast), curve("b", slow), curve("c", fast[:1], "failed")],
                                        "worst").splitlines()
            self.assertIn("s to 5.000", head)
            self.assertEqual([row.split()[5] for row in rows], ["10.00", "20.00", "-"])

    def test_one_collapsed_run_does_not_turn_an_accuracy_into_a_loss(self):
        head, *rows = _curves.table([curve("a", [2, 6, 9]), curve("b", [2, 3, 5]), curve("c", [2, 7, 1])]).splitlines()
        self.assertIn("s to 9.000", head)
        self.assertEqual([row.split()[5] for row in rows], ["20.00", "-", "-"])

    def test_the_worst_method_does_not_set_the_target(self):
        curves = [curve("a", [9, 8.5, 2]), curve("b", [9, 7, 3]), curve("c", [9, 7.5, 8])]
        for target, heading, times in [((), "s to 3.000", ["20.00", "20.00", "-"]),
                                       ((7.0,), "s to 7.000", ["20.00", "10.00", "-"])]:
            head, *rows = _curves.table(curves, *target).splitlines()
            self.assertIn(heading, head)
            self.assertEqual([row.split()[5] for row in rows], times)

    def test_one_easy_batch_reaches_no_target(self):
        def noisy(method, step_seconds, loss):
            losses = {step: 0 if step == 10 else loss(step) for step in range(1, 101)}
            return _curves.Curve(method, "net", "", "", [step * step_seconds for step in range(101)], [0] * 101, losses, {})
        head, *rows = _curves.table([noisy("a", 2, lambda step: 9 if step <= 20 else 1),
                                     noisy("b", 1, lambda step: 9 if step <= 70 else 4 + step % 2)], "worst").splitlines()
        self.assertIn("s to 4.500", head)
        self.assertEqual(rows[0].split()[3:6:2], ["1.000", "46.00"])  # Three of the last five batches have the loss 1.
        self.assertGreater(float(rows[1].split()[5]), 70)

    @needs_matplotlib
    def test_figure_is_readable_in_grey_and_after_divergence(self):
        seconds, sent = simulation_figure([curve("a", [9, 4, 1]), curve("b", [9, 1e30], "diverged")], "title").axes
        self.assertEqual(seconds.lines[0].get_xydata().tolist(), [[10, 4], [20, 1]])
        self.assertEqual(sent.lines[0].get_xydata().tolist(), [[3, 4], [6, 1]])
        self.assertNotEqual(*(line.get_marker() for line in seconds.lines))
        self.assertEqual(seconds.lines[1].get_label(), "b (diverged)")
        self.assertLess(sent.get_ylim()[1], 5)

    def test_time_left_and_memory_limit(self):
        queue, job = _queue.Queue([None], 2), _processes.Job("a", 4, None)
        queue.running.append(job)
        self.assertFalse(queue.has_room())
        job.run.steps, job.step_seconds, job.run.private_bytes = 40, 0.5, 25
        self.assertIn("unknown without --steps", queue.status())
        job.run.parts[0] = mock.Mock(declared=100)
        self.assertEqual(queue.status(), "0 of 2 done, about 80 s left; a at step 40")
        for free, room in (200, False), (400, True):
            with mock.patch.object(_memory, "free_bytes", return_value=free):
                self.assertEqual(queue.has_room(), room)
