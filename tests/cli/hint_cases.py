"""The table of test_hints.py.

A case is a command, a pattern for its message, and an optional template for the next command.
The part of the command after " | " provokes the message, and is left out afterwards. Each group of
the pattern is one proposal. It replaces {} in the template, which by default appends it.
"""

REMOVE = "{kept}"  # The proposal is to remove the option.
WHOLE = "{}"  # The proposal is a command.
PLACEHOLDERS = {
    "CHECKPOINT": "saved",
    "DECAY": "0.9",
    "FILE": "new.safetensors",
    "FOLDER": "new",
    "FROM": "8",
    "N": "2",
    "NAME": "lenet",
    "NEW_FOLDER": "new",
    "PATH": "new",
    "RATE": "0.01",
    "SECONDS": "60",
    "SPEC": "rhd",
    "STEPS": "1",
    "TO": "16",
}

BENCH = "chorale bench -e 8 --iters=1 -w 0"
SMALL = "--model=lenet --image-size=16 --batch=2 --threads=1"
START = f"chorale train {SMALL} --data=synthetic --eval=never"
TRAIN = f"{START} --steps=1"
SIMULATED = f"{TRAIN} -n 2 --platform=ideal"
ASYNCHRONOUS = f"{TRAIN} -n 2 --allreduce=ad-psgd"
LOCKSTEP = f"{START} --lr-schedule=constant -n 2 --allreduce=diloco:inner=quorum --out=new"
REPLAY = "chorale train --device=replay:quick.txt --steps=1"
RESUME = f"{START} --lr-schedule=constant --steps=3 --out=saved"
RELAY = f"{START} --lr-schedule=constant --allreduce=relay-sum:missing=initial"
MEETINGS = f"{START} --meetings=met/meetings.txt"
MET = f"{MEETINGS} --allreduce=ad-psgd -n 2 --steps=2"
EVAL = "chorale eval --data=synthetic --eval-images=2 --batch=2 --threads=1"
ALLREDUCE = "chorale sim allreduce --platform=ideal"
MODEL = "--parameters=1M --pass=0.1s"
SIM = f"chorale sim train --platform=ideal {MODEL}"
PLAN = f"chorale plan --platform=ideal -n 2 {MODEL}"
LIMITED = "--nodes=3x2 --parameters=10M --pass=1ms --reduce-on=platform"
TOY = 'CHORALE_MODULES="$BUILD/toy"'  # a mock of the GPU
MPI = "mpiexec.mpich -n 2"
IMAGE_SET = f"chorale train {SMALL} --steps=1"
TINY_SET = f"chorale train {SMALL} --data=digits --eval=never --steps=1"
ADD_TIMES = "chorale train --add-times=new --platform=ideal"
INVENT = "chorale invent --bytes=1K"

# A case gets those of these files that its command names.
FIXTURES = [
    'sed s/^connection/adapter/ "$SOURCE/experiments/platforms/aws-p3.txt" >adapters.txt',
    "printf 'model lenet classes=1000 image_size=16 parameters=84216\\ndevice emulated\\n"
    "step fixed=1ms per_image=0ms backward=0.5\\n' >quick.txt",
    f"{START} --lr-schedule=constant --steps=2 -n 2 --out=saved",
    f"{START} --steps=9 --out=decayed",
    f"{START} --steps=2 --lr-schedule=cosine --out=cosine",
    f"{TRAIN} --checkpoint=never --out=unsaved",
    f"{START} --steps=2 -n 2 --allreduce=ad-psgd --platform=ideal --out=met",
    "chorale convert --init=saved --save=weights.safetensors",
    f"{RELAY} --steps=1 -n 2 --out=relayed",
    "mkdir -p blocked/checkpoint-000000001 unfinished && cp saved/metrics.jsonl unfinished",
    # A data set of four black images in the format of MNIST.
    r"""mkdir digits && for part in train t10k; do
        printf '\0\0\10\3\0\0\0\4\0\0\0\20\0\0\0\20' >digits/$part-images-idx3-ubyte
        head -c 1024 /dev/zero >>digits/$part-images-idx3-ubyte
        printf '\0\0\10\1\0\0\0\4\0\1\0\1' >digits/$part-labels-idx1-ubyte
    done""",
    # An image folder with two classes, and copies with one fault each.
    """mkdir -p pets/train/cat pets/train/dog && for name in cat/1 cat/2 dog/1 dog/2; do
        cp "$SOURCE"/tests/stored/81d4c50/data/folder/train/a/1.jpg pets/train/$name.jpg
    done""",
    "cp -r pets hollow && mkdir hollow/val",
    "cp -r pets unsorted && cp -r pets/train/cat unsorted/val",
    "cp -r pets linked && ln -s train linked/val",
    "cp -r pets torn && truncate -s 9 torn/train/*/1.jpg",
    "cp -r pets/train renamed && mv renamed/dog renamed/fox",
    f"{IMAGE_SET} --data=pets --save=pets.safetensors --out=tame",
    "LC_ALL=C sed s/chorale_model/unknown_model/ pets.safetensors >foreign.safetensors",
    "echo allreduce,workers,bytes,time_us >empty.csv",
    'cp "$SOURCE"/algos/algorithms/ring.c mine.c && cp "$SOURCE"/algos/codecs/mxfp4.c four.c',
    "echo allreduce=./mine.c >mine.c.txt",
    "cp -r digits damaged && truncate -s 100 damaged/train-images-idx3-ubyte",
    "printf 'bytes,time_us\\n1024,10\\n65536,40\\n1048576,500\\n16777216,8000\\n' >times.csv",
]

UNKNOWN_WORDS = [
    (f"{PLAN} | --wire=f16", r"option (--wire): it belongs to .* leave it out", REMOVE),
    (f"{TRAIN} | --period=8", r"like (--allreduce=\S+)"),
    (f"{TRAIN} | --moementum=0", r"mean (--momentum)\?", "{kept} {}=0"),
    (f"{START} | --steps-total=2", r"mean (--steps)\?", "{kept} {}=2"),
    ("chorale explain | --verbose", r"option (--verbose): leave it out", REMOVE),
    ("chorale | version", r"mean (--version)\?"),
    ("chorale platforms", r"as in (chorale list \w+)", WHOLE),
]

COMPILING = f'XDG_CACHE_HOME="$PWD" {TRAIN}'
PLUG_INS = [
    (f"{COMPILING} | --allreduce=four.c", r"pass it to (--wire)", "{kept} {}=four.c"),
    (f"{COMPILING} | --wire=mine.c", r"pass it to (--allreduce)", "{kept} {}=mine.c"),
    (f"{COMPILING} --recipe=./mine.c.txt", r"pass it to (--allreduce) or", "{kept} {}=./mine.c"),
]

MISSING = [
    ("chorale convert --save=new.safetensors", r"pass (--init=)CHECKPOINT", "{kept} {}saved"),
    ("chorale convert --init=saved", r"pass (--save=FILE)"),
    (EVAL, r"pass (--init=)FILE", "{kept} {}weights.safetensors"),
    ("chorale export", r"pass (--out=FILE)"),
    ("chorale export | --out=", r"pass (--out=FILE)"),
    (f"{INVENT} -n 2 --platform=ideal", r"pass (--out=FILE)"),
    (f"{INVENT} -n 2 --platform=ideal | --out=", r"pass (--out=FILE)"),
    (f"{INVENT} --out=a --platform=ideal", r"pass (-n \d+)"),
    (f"{INVENT} --out=a -n 2", r"pass (--platform=\S+)"),
    (f"chorale plan -n 2 {MODEL}", r"pass (--platform=[\w-]+)"),
    (f"chorale plan --platform=ideal {MODEL}", r"pass (-n \d+), or (--nodes=\S+)"),
    ("chorale sim allreduce", r"pass (--platform=\S+)"),
    ("chorale sim", r"use (sim allreduce \S+), or (sim train .*)", "chorale {}"),
    ("chorale sim train --platform=ideal", r"pass (--profile=\S+) "),
    ("chorale sim train --platform=ideal --parameters=1M", r"use (--pass=\S+)"),
    (
        f"chorale sim train --platform=ideal | {MODEL} --profile=a100-amp",
        r"either (--profile=\S+), or",
    ),
    ("chorale run", r"as in (chorale run .*)", WHOLE),
    ("chorale parse", r"as in (chorale parse .*)", WHOLE),
]

LAYOUTS = [
    ("chorale explain -n 8 | --nodes=2", r"pass (--nodes=\w+),"),
    ("chorale explain | -n 8 --nodes=3", r"pass (--nodes=\w+ -n \d+),"),
    ("chorale explain --nodes=2x2 | -n 8", r"pass (-n \d+)"),
    ("chorale explain | --nodes=3", r"pass (--nodes=\w+)"),
    (f"chorale run -n 2 -- {BENCH} | -n 3", r"use (-n \d+) or"),
    (f"chorale run -n 2 -- {BENCH} | --nodes=2x2", r"omit (--nodes)", REMOVE),
    (f"SLURM_NTASKS=2 SLURM_JOB_ID=1 {BENCH}", r"or (-n N) to start"),
]

EXCHANGES = [
    (f"{BENCH} --allreduce=one-shot --wire=int8 | --dtype=f64", r"use (--dtype=f32), or"),
    (f"{BENCH} --allreduce=one-shot --op=max | --wire=int8", r"use (--wire=f16) or"),
    (f"{BENCH} --allreduce=gossip | --dtype=i32", r"use (--dtype=f32) or"),
    (f"{BENCH} --allreduce=naive:deterministic=1 | --wire=int8", r"leave (--wire) out", REMOVE),
    (f"{BENCH} --rows=a", r"needs (--format=json)"),
    (f"{BENCH} --columns=bytes", r"needs (--format=csv)"),
    (f"{SIM} --nodes=2x2 --allreduce=gossip | --wire=int8", r"or (--wire=f16) or"),
    (f"{SIM} --allreduce=sparta:inner=pairwise | --wire=top-k", r"or (--wire=random-k)"),
    (f"{SIM} --allreduce=ad-psgd | --wire=int8", r"use (--wire=f32), f16"),
    (f"{SIM} --allreduce=ad-psgd | --wire=mxfp4", r"asynchronous: use (--wire=f32), f16"),
    (f"{SIM} --allreduce=sparta | --wire=mxfp4", r"gradients: omit (--wire)", REMOVE),
    (f"{SIM} --allreduce=gradient-tracking | --wire=mxfp4", r"differences: use (--wire=f16), bf16"),
    (f"{BENCH} --allreduce=gossip | --wire=mxfp4", r"gossip averages .* use (--wire=f16), bf16"),
    (
        f"{TRAIN} --nodes=2x1 --wire=quantized | --segment=1K",
        r"a page of .* a larger (--segment)",
        "{kept} {}=4K",
    ),
    (f"{SIM} --allreduce=d2 | --wire=f16", r"drift: use (--wire=f32)"),
    (
        f"{SIM} --allreduce=gossip | --wire=sign",
        r"use --wire=(f16), (bf16) or (int8)",
        "{kept} --wire={}",
    ),
    (
        f"{TRAIN} -n 2 --allreduce=gossip:graph=random-matching --wire=int8:weights=rounded"
        " | --residuals=per-turn",
        r"use (--residuals=shared)",
    ),
    ("chorale verify -n 2 | --allreduce=broadcast", r"or (--collective=\w+) in"),
]

PREDICTIONS = [
    (f"chorale plan --platform=aws-p3 {LIMITED}", r"pass (--connections=\d+) or"),
    (
        f"chorale plan --platform=adapters.txt {LIMITED}",
        r"a worker for each, with (--allreduce=\w+)",
        f"chorale sim train --platform=adapters.txt {LIMITED} {{}}",
    ),
    (
        f"{ALLREDUCE} --efficiency=50",
        r"use (chorale sim train)",
        f"{{}} --platform=ethernet-1g {MODEL} --efficiency=50",
    ),
    (
        f"{ALLREDUCE} --inject=vary=0.1",
        r"use (chorale sim train)",
        f"{{}} --platform=ideal {MODEL} --inject=vary=0.1",
    ),
    (
        f"{ALLREDUCE} --as-library",
        r"use (chorale sim train)",
        f"{{}} --platform=ideal {MODEL} --as-library",
    ),
    (f"{SIM} --costs-out=a", r"use (chorale sim allreduce)", "{} --platform=ideal --costs-out=a"),
    (f"{SIM} --inject=die=1@0.15s,restart=1s:1", r"length with (--steps)", "{kept} {}=4"),
    (
        f"{SIM} --allreduce=gossip:graph=quorum --steps=9 --inject=die=1@0.1s,die=2@0.1s",
        r"add (join=) to --inject",
        "{kept},{}1@1s",
    ),
    (f"{ALLREDUCE} -n 64 --bytes=1G | --segment=8B", r"a larger (--segment)", "{kept} {}=16M"),
    (f"{SIM} | -n 4096 --bucket=8B", r"a larger (--bucket)", "{kept} -n 64 {}=25M"),
    (f"{SIM} --parameters=7B --segment=0", r"pass (--shards=\d+) or more"),
    (f"chorale plan --platform=10Gbit/s --nodes=1x2 {MODEL}", r"such as (--intra-rate=\S+)\."),
    (PLAN, r"Pass (--measured-step) to", "{kept} {}=1s"),
    (PLAN, r"pass (--reduce-on=platform)"),
    (
        f"chorale plan --platform=ideal --nodes=2x2 {MODEL} | --shards=4",
        r"pass (--shards=\d+), with",
    ),
]

TRAININGS = [
    (f"{TRAIN} --tolerate=1 --checkpoint=1 | -n 1", r"use (-n \d+) or more"),
    (f"{TRAIN} --tolerate=1 --checkpoint=1 --max-restarts=1", r"add (-n)", "{kept} {} 2"),
    (f"{TRAIN} -n 2 --checkpoint=1 --max-restarts=1", r"requires (--tolerate)", "{kept} {}=1"),
    (f"{TRAIN} -n 2 --tolerate=1 | --checkpoint=never", r"use (--checkpoint=STEPS)"),
    (f"{TRAIN} --out=new --change-workers", r"requires (--resume)"),
    (f"{TRAIN} --eval-workers=1", r"add (--platform)", "{kept} {}=ideal"),
    (f"{TRAIN} -n 2 --inject=report=1s", r"chorale train (--platform)", "{kept} {}=ideal"),
    (
        f"{TRAIN} -n 2 --allreduce=ad-psgd --inject=die=1@0.0001s",
        r"chorale train (--platform)",
        "{kept} {}=ideal",
    ),
    (f"{TRAIN} --inject=die=0@5:stop | -n 1", r"use (-n \d+) or more"),
    (f"{TRAIN} --warmup-lr=0.0001", r"add (--warmup-steps) or", "{kept} {}=1"),
    (f"{TRAIN} | --loss-scale=512", r"(--loss-scale): .* remove the option", REMOVE),
    (f"{TRAIN} | --precision=bf16", r"(--precision)=.* remove the option", REMOVE),
    (f"{TRAIN} | --workspace=1G", r"(--workspace): .* remove the option", REMOVE),
    (f"{TRAIN} -n 2 --allreduce=gossip | --bn=sync", r"use (--bn=averaged) or"),
    (f"{TRAIN} --resume", r"pass (--out=FOLDER) or"),
    (f"{TRAIN} | --resume=digits", r"start a run with (--out=FOLDER --resume)"),
    (f"{TRAIN} | --out=unsaved --resume", r"another (--out=FOLDER) without"),
    (f"{TRAIN} --out=new | --resume new", r"write (--resume=new) if", "{kept} && {kept} {}"),
    (f"{TRAIN} | train.py", r'"(train.py)": leave it out', REMOVE),
    (f"{SIMULATED} | --bn=sync", r"use (--bn=averaged) or"),
    (
        "chorale train --model=lenet --image-size=16 --steps=1 -n 2 --platform=ideal --eval=never"
        " | --device=replay:quick.txt",
        r"(--device): .* remove the option",
        REMOVE,
    ),
    (
        f"{TOY} {SIMULATED} --model=cnn --device=cuda | --threads=2",
        r"(--threads)=2: .* remove the option",
        REMOVE,
    ),
    (f"{TRAIN} -n 2 --peers=ideal | --ema=0.9", r"(--ema): .* remove the option", REMOVE),
    (f"{SIMULATED} | --ema=0.9", r"(--ema): .* remove the option", REMOVE),
    (
        f"{SIMULATED} --wire=int8 --allreduce=gossip | --residuals=per-turn",
        r"(--residuals)=.* remove the option",
        REMOVE,
    ),
    (f"{SIMULATED} | --allreduce=mpi", r"another (--allreduce)", "{kept} {}=ring"),
    (f"{TRAIN} -n 8 --allreduce=hierarchical --platform=ideal,fdr-4gpu", r"use (--nodes=\S+),"),
    (f"{ASYNCHRONOUS} | --last=keep", r"use (--last=drop)"),
    (f"{REPLAY} -n 2 | --tolerate=1", r"(--tolerate): .* remove the option", REMOVE),
    (f"{ASYNCHRONOUS} | --ema=0.9", r"(--ema): .* remove the option", REMOVE),
    (
        f"{LOCKSTEP} --steps=1 && {LOCKSTEP} --steps=2 --resume | --tolerate=1",
        r"(--tolerate): .* remove the option",
        REMOVE,
    ),
    (
        f"{ASYNCHRONOUS} --out=new --resume | --change-workers",
        r"(--change-workers): .* remove the option",
        REMOVE,
    ),
    (f"{REPLAY} | --last=keep", r"use (--last=drop)"),
    (f"{REPLAY} -n 2 | --bn=sync", r"remove (--bn)", REMOVE),
    (f"{REPLAY} | --ema=0.9", r"(--ema): .* remove the option", REMOVE),
    (f"{REPLAY} | --data=synthetic", r"(--data): .* remove the option", REMOVE),
    (f"{REPLAY} | --save=a.safetensors", r"(--save): .* remove the option", REMOVE),
    ("chorale train --steps=1 | --device=replay", r"(replay:)FILE", "{kept} --device={}quick.txt"),
    (f"{MET} | --allreduce=async-diloco", r"use (--allreduce=\S+)"),
    (f"{MET} | -n 3", r"use (-n \d+)"),
    (f"{MET} | --steps=3", r"use (--steps=\d+)"),
    (f"{MET} | --checkpoint=1", r"(--checkpoint): .* remove the option", REMOVE),
    (f"{MET} | --tolerate=1", r"(--tolerate): .* remove the option", REMOVE),
    (f"{MET} | --ema=0.9", r"(--ema): .* remove the option", REMOVE),
    (f"{RESUME} -n 2", r"add (--resume), or"),
    (f"{RESUME} --resume | -n 1", r"use (-n \d+), or (--change-workers)"),
    (f"{RESUME} --resume -n 2 | --init=weights.safetensors", r"omit (--init)", REMOVE),
    (
        f"{START} --out=decayed --resume | --steps=20",
        r"the same --decay-epochs, --epochs or (--steps)",
        "{kept} {}=9",
    ),
    (
        f"{START} --out=cosine --lr-schedule=cosine --resume | --steps=20",
        r"--epochs or (--steps)",
        "{kept} {}=2",
    ),
    (f"{START} --steps=4 | --lr=1e6", r"lower (--lr)", "{kept} {}=0.01"),
    (
        "chorale train --add-times=saved --platform=ideal",
        r"pass (--profile) with",
        "{kept} {}=p100-fp32",
    ),
    (
        "chorale train --add-times=saved --platform=ideal --profile=p100-fp32 | --lr=1",
        r"(--lr): .* remove the option",
        REMOVE,
    ),
    (f"{EVAL} --init=saved | --ema", r"remove (--ema)", REMOVE),
    (f"{EVAL} --init=weights.safetensors | --ema", r"remove (--ema)", REMOVE),
    (f"{EVAL} --init=saved | --model=cnn", r"remove (--model)", REMOVE),
]

OTHERS = [
    ("chorale export -n 64 --out=ring.xml", r"pass (--max-steps=\d+)"),
    (
        "sed 's/^bytes/size/; $d' times.csv >sizes.csv && "
        "chorale calibrate -n 2 --node-workers=1 sizes.csv",
        r"pass (--force) for bytes",
    ),
    ("chorale explain --allreduce=d2 | --wire=f16", r"(--wire=f32)"),
    (
        "chorale export --out=a | --allreduce=ad-psgd",
        r"(chorale train --platform)",
        f"{{}}=ideal {SMALL} --data=synthetic --eval=never --steps=1 -n 2 --allreduce=ad-psgd",
    ),
    (
        "chorale explain | --allreduce=ring:deterministic=1",
        r"in (chorale list --long)",
        "{} | grep -q same-order",
    ),
    (
        "chorale explain | --allreduce=auto:costs=empty.csv",
        r"output of (chorale bench --json)",
        "{} -e 8 --iters=1 >new && {kept} -n 2 --allreduce=auto:costs=new",
    ),
    (
        "chorale explain -n 2 | --allreduce=auto:release=0.8.0",
        r"(release)= only names .* remove the option",
        "{kept} --allreduce=auto",
    ),
    (
        f"{ALLREDUCE} --nodes=3x1 --bytes=1M --allreduce=ring --wire=quantized:bits=2",
        r"too short: .* insist with (--wire=\S+)",
    ),
    (
        f"{SIM} -n 2 --allreduce=ring | --overlap=forward",
        r"a PyTorch script trains this model: use (--overlap=bucket)",
    ),
    (f"{BENCH} | --end=1T --begin=1T", r"a smaller (--end)", "{kept} {}=8"),
    (
        f"taskset -c $(cut -d' ' -f39 /proc/self/stat) {BENCH} -n 2 | --bind=core",
        r"use (--bind=none)",
    ),
    (
        f"{SIM} --allreduce=ad-psgd -n 1024 | --steps=100000",
        r"use (--steps)=\d+ or fewer",
        "{kept} {}=2",
    ),
    (f"{REPLAY} | --model=cnn", r"remove (--model)", REMOVE),
    (
        "chorale train --platform=ideal --profile=p100-fp32 | --add-times=met",
        r"train again with this (--platform)",
        f"{ASYNCHRONOUS} {{}}=ideal",
    ),
    (
        f"{TINY_SET} --steps=1 --eval=end -n 2 --method=gossip --platform=ideal | --eval-workers=1",
        r"see (--eval-workers)",
        "{kept} {}=2",
    ),
    (f"{TINY_SET} --batch=8", r"or (--last=keep)"),
    (f"{TINY_SET} | --accumulate=8", r"lower (--accumulate)", "{kept} {}=2"),
    (f"{IMAGE_SET} --data=hollow", r"add some, or train with (--eval=never)"),
    (f"{IMAGE_SET} --data=unsorted", r"without labels: .* (--eval=never) .(--check-data=no)"),
    (f"{IMAGE_SET} --data=linked", r"use other images, or train with (--holdout=N)"),
    (f"{IMAGE_SET} --data=torn", r"--decode lists .(--check-data=no)"),
    ("chorale eval --init=pets.safetensors", r"pass (--data=)DIR", "{kept} {}pets"),
    ("chorale eval --init=pets.safetensors --data=pets | --holdout=2", r"pass (--holdout=0)"),
    ("chorale eval --init=pets.safetensors --data=renamed", r"or pass (--check-data=no) to match"),
    (
        "chorale eval --init=foreign.safetensors --data=pets --model=lenet --image-size=16",
        r"or pass (--check-data=no) to assume",
    ),
    (f"{TRAIN} | --data=damaged", r"another set with (--data=)", "{kept} {}synthetic"),
    (f"{TRAIN} | --data=unsaved", r"(--data=)FOLDER accepts", "{kept} {}digits"),
    (f"{TRAIN} --out=unfinished", r"or (--resume) to restart"),
    (f"{TRAIN} | --out=blocked --resume", r"another (--out=FOLDER)"),
    (
        f"{RELAY} --steps=2 --out=relayed --resume --change-workers | -n 3",
        r"use (-n \d+)",
    ),
    (
        f"{START} --lr-schedule=cosine --out=cosine --resume | --epochs=2",
        r"--epochs or (--steps)",
        "{kept} {}=2",
    ),
    (
        f"{REPLAY} --meetings=met/meetings.txt --allreduce=ad-psgd -n 2 --steps=2",
        r"use (--device=cpu)",
        f"{MET} {{}}",
    ),
]

DEVICES = [
    (f"{TOY} {BENCH} --device=cuda --allreduce=one-shot | --wire=int8", r"use (--wire=f16) or"),
    (f"{TOY} {TRAIN} --precision=bf16", r"or use (--device=cuda)"),
    (
        f"{TOY} {TRAIN} --device=cuda | --loss-scale=512",
        r"or use (--precision=f16)",
        "{kept} {} --loss-scale=512",
    ),
    (f"{TOY} {TRAIN} --device=cuda | --clip=1", r"(--clip): .* remove the option", REMOVE),
]

# These run if MPICH and its module are installed.
MPI_CASES = [
    (f"{BENCH} --allreduce=mpi", r"use mpiexec (-n \d+) chorale", "mpiexec.mpich {} {kept}"),
    (
        f"{TOY} {BENCH} --allreduce=mpi | --device=cuda",
        r"leave out (--device=cuda)",
        f"{MPI} {BENCH} --allreduce=mpi",
    ),
    (f"{MPI} {BENCH} --allreduce=mpi | --wire=f16", r"leave out (--wire=)", REMOVE),
    (f"{MPI} {BENCH} --allreduce=mpi | --dtype=f16", r"use (--dtype=f32), f64"),
    (f"{MPI} {BENCH} --allreduce=mpi | --inject=delay=1us", r"omit (--inject)", REMOVE),
    (f"{MPI} {TRAIN} --allreduce=mpi | --wire=f16", r"remove (--wire=)", REMOVE),
    (
        f"{MPI} {TRAIN} --checkpoint=1 | --tolerate=1",
        r"use (-n),",
        f"{TRAIN} --checkpoint=1 --tolerate=1 {{}} 2",
    ),
    (
        f"{MPI} {TRAIN} --checkpoint=1 --tolerate=1 | --allreduce=mpi",
        r"another (--allreduce)",
        f"{TRAIN} -n 2 --checkpoint=1 --tolerate=1 {{}}=ring",
    ),
    (
        f"{MPI} {TRAIN} --out=new | --allreduce=mpi && {ADD_TIMES} --profile=p100-fp32",
        r"simulated: train with another (--allreduce)",
        f"{{kept}} {{}}=ring && {ADD_TIMES} --profile=p100-fp32",
    ),
]

CASES = UNKNOWN_WORDS + MISSING + LAYOUTS + EXCHANGES + PREDICTIONS + TRAININGS + OTHERS + DEVICES
CASES += PLUG_INS
