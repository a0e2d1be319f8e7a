"""Accuracy of asynchronous methods with deaths and with outer momentum. asynchronous.sh runs this."""

from statistics import median

from study import Study, averaged, markdown, spread

COMMON = (
    "--model=lenet --image-size=16 --batch=16 --lr=0.03 --lr-batch=0 --lr-schedule=cosine --warmup-steps=20 "
    "--eval=end --eval-workers=0 --platform=ethernet-100g --profile=p100-fp32"
)
PASS_S = 0.1  # The profile needs this time for a batch.
SURVIVORS = {"AD-PSGD": "ad-psgd", "quorum DiLoCo": "diloco:period=10,momentum=0.6,inner=quorum"}
EVENTS = (("die", 1, 0.2), ("die", 2, 0.3), ("die", 3, 0.4), ("join", 1, 0.6), ("join", 2, 0.7))  # at shares of the run
OUTER = {"rate 1, no momentum": "rate=1,momentum=0", "rate 0.7, Nesterov 0.9": "rate=0.7,momentum=0.9"}
FORMS = {"synchronous": "inner=ring", "asynchronous": "inner=newest",
         "asynchronous, delayed update": "inner=newest,update=delayed"}
STEP_S = (0.58, 0.75, 1.51, 3.33)  # The code of arXiv:2401.09135 uses these step times.


def cell(study, options):
    """Train with each seed, and format the accuracy and the time."""
    runs = [study.train(f"{COMMON} {options} --seed={seed + 1}".split()) for seed in range(study.seeds)]
    accuracy = spread([averaged(run) for run in runs])
    seconds = [time for run in runs if run for time in run["simulated_s"].values()]
    study.note(f"{options}: {accuracy} %")
    return f"{accuracy}, {median(seconds):.0f} s" if seconds else accuracy


def deaths(study):
    events = "".join(f",{kind}={rank}@{share * study.steps * PASS_S:g}s" for kind, rank, share in EVENTS)
    run = f"-n {study.workers} --steps={study.steps} --inject=vary=0.1"
    rows = [[name, *(cell(study, f"--allreduce={spec} {run}{more}") for more in ("", events))]
            for name, spec in SURVIVORS.items()]
    return markdown([f"{study.workers} workers, {study.steps} steps", "undisturbed", "three die, two return"], rows)


def momentum(study):
    steps = study.steps * study.workers // len(STEP_S)  # Both tables train on equally many images.
    speeds = ",".join(f"straggler={rank}:{time / STEP_S[0]:.3g}" for rank, time in enumerate(STEP_S) if rank > 0)
    run = f"-n {len(STEP_S)} --steps={steps} --inject={speeds} --allreduce=diloco:period=50"
    rows = [[name, *(cell(study, f"{run},{outer},{form}") for form in FORMS.values())]
            for name, outer in OUTER.items()]
    return markdown([f"DiLoCo, 4 unequal workers, {steps} steps", *FORMS], rows)


def main():
    study = Study("asynchronous.sh", {"deaths": deaths, "momentum": momentum})
    head = (
        "Learnt: lenet on Fashion-MNIST at 16 pixels. Timed: ResNet-50 on a P100 with 100 Gbit/s Ethernet.\n"
        f"Test accuracy of the averaged model in %, median (range) of {study.seeds} seeds, and simulated time.\n"
        "A diverged run counts as 0.\n"
    )
    (study.out / "table.md").write_text("\n".join([head, *(table(study) for table in study.methods.values())]))


if __name__ == "__main__":
    main()
