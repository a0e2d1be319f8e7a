"""Live runs with random delays must repeat to equal hashes. This also runs under ThreadSanitizer.

The delays differ from run to run even with one seed, and no result depends on them.
With CHORALE_TEST_SAMPLE, each gathering and worker count gets one of the three paths.
"""

import os
import random
import shutil

from tests.cli.live_runs import TOY, TRAIN, LiveRuns

SAMPLE = os.environ.get("CHORALE_TEST_SAMPLE")
SEED = int(SAMPLE or os.environ.get("CHORALE_TEST_SEED", "1"))
PATHS = ("--transport=shm", "--transport=tcp", TOY)
METHODS = {
    "pair": ("ad-psgd", "gossip:graph=pair,final=mean", "local:period=2,inner=pair"),
    "quorum": (
        "diloco:period=2,inner=[quorum:count={some},grace=1ms]",
        "gossip:order=overlapped,graph=[quorum:count={some},grace=0]",
        "noloco:period=2,graph=[quorum:grace=2ms]",
        "local:period=3,inner=[quorum:count={all}]",
    ),
    "newest": ("async-diloco:period=2", "async-diloco:period=3,update=delayed"),
}
OPTIONS = (
    "--eval=3",
    "--eval=end --bn=averaged",
    "--eval=epoch --accumulate=2",
    "--eval=4 --wire=bf16 --bucket=20K",
    "--eval=end --optimizer=adamw --trace=trace",
)


class Threads(LiveRuns):
    def check(self, gathering, workers, path):
        choose = random.Random(f"{SEED} {gathering} {workers} {path}")
        method = choose.choice(METHODS[gathering])
        method = method.format(some=choose.randint(1, workers), all=workers)
        words = f"{TRAIN}-n {workers} --steps=10 --allreduce={method} {choose.choice(OPTIONS)}"
        words += f" --seed={choose.randrange(1000)} {path}"
        # A straggler would turn shared memory off, because it also delays messages.
        faults = "vary=3" if "shm" in path else f"vary=2,straggler={choose.randrange(workers)}:3"
        folder = f"{gathering}-{workers}-{PATHS.index(path)}"
        with self.subTest(words=words, faults=faults):
            self.use(CHORALE_TOY=f"seed={choose.randrange(1000)}")
            shutil.rmtree("trace", ignore_errors=True)
            self.result(f"{words} --inject={faults} --out={folder}")
            shutil.rmtree("trace", ignore_errors=True)
            self.expect_repeats(words, folder)

    def test_every_gathering_on_1_to_7_workers(self):
        listed = [gathering["name"] for gathering in self.result("list")["gatherings"]]
        self.assertCountEqual(listed, METHODS)
        for number, gathering in enumerate(listed):
            for workers in range(1, 8):
                sampled = PATHS[(SEED + number + workers) % len(PATHS)]
                for path in [sampled] if SAMPLE else PATHS:
                    self.check(gathering, workers, path)
