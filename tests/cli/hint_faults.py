"""The cases of test_hints.py that need a fault or an optional part, and the hints without a case.

hint_cases.py describes the form of a case. If a command contains $SHORT, that deadline grows until
the hint appears, because a loaded machine can miss a short deadline at another place.
"""

import collections

from tests.cli.hint_cases import (
    ADD_TIMES,
    ASYNCHRONOUS,
    BENCH,
    EVAL,
    MODEL,
    MPI_CASES,
    REMOVE,
    SIMULATED,
    START,
    TINY_SET,
    TOY,
    TRAIN,
)

# The cases run only if the shell command `probe` succeeds. Otherwise, `hints` excuses their hints.
Group = collections.namedtuple("Group", "probe cases hints")

CONSTANT = f"{START} --lr-schedule=constant"
# Each step multiplies the weights by a million or more.
GROWTH = "--lr=1e6 --lr-batch=1 --weight-decay=1"
GROWING = f"{TINY_SET} --model=cnn --lr-schedule=constant {GROWTH}"
LOWER_RATE = "{kept} {}=0.001"
WITHOUT_NAME = "LC_ALL=C sed -e s/chorale_model/another_field/ weights.safetensors"
FULL_DISK = "ulimit -f 100"

DIVERGENCE = [
    (
        f"{TRAIN} -n 2 | --allreduce=double-buffered",
        r"add the option to (--allreduce)",
        "{kept} {}=double-buffered:predict=none",
    ),
    (
        f"{TOY} {TRAIN} -n 2 --device=cuda --allreduce=gossip --precision=f16 --json",
        r"typical of this method: use (--loss-scaling=fixed)",
    ),
    (f"{GROWING} --eval=end", r"test loss is \w+: lower (--lr)", LOWER_RATE),
    (f"{GROWING} --steps=3 --save=new.safetensors", r"not saved: lower (--lr)", LOWER_RATE),
    (
        f"{GROWING} --steps=2 -n 2 --allreduce=diloco:period=1 --wire=f16",
        r"gradient is not finite: lower (--lr)",
        LOWER_RATE,
    ),
    (
        f"{TOY} CHORALE_TOY=limit=256 {TRAIN} -n 2 --device=cuda --precision=f16 --loss-scale=512",
        r"use (--loss-scaling=dynamic),",
    ),
    (
        f"{TOY} CHORALE_TOY=limit=256 {TRAIN} -n 2 --device=cuda --precision=f16 --loss-scale=512",
        r"lower (--loss-scale)=512",
        "{kept} {}=256",
    ),
]

FOLDERS = [
    # Not even root can create anything in a folder that was removed.
    (
        f"mkdir gone && exec 9<gone && rmdir gone && ln -s /dev/fd/9 results && {TRAIN}",
        r"create results/.* use (--out=FOLDER)",
    ),
    (
        "for day in $(date -u +%F) $(date -u +%F -d tomorrow); do mkdir -p results;"
        f" touch $(seq -f results/train-$day-%g 10000); done; {TRAIN}",
        r"already exist; use (--out=FOLDER)",
    ),
    (
        f"mkdir -p old/metrics.jsonl && {TRAIN} --resume | --out=old",
        r"use an (--out=FOLDER) that can be written",
    ),
    (f"{FULL_DISK} && {TRAIN}", r"or use (--checkpoint=never) to keep"),
    (
        f"{CONSTANT} --checkpoint=1 --steps=2 --out=long"
        f" && {CONSTANT} --steps=3 | --resume=long/checkpoint-000000001",
        r"would replace .* add (--out=NEW_FOLDER),",
        "{kept} --resume=long/checkpoint-000000001 {}",
    ),
    (
        f"{CONSTANT} --checkpoint=1 --steps=2 --out=long"
        f" && {CONSTANT} --steps=3 | --resume=long/checkpoint-000000001",
        r"would replace .* or use (--resume=\S+)",
    ),
    (
        f"{CONSTANT} --steps=4 -n 2 --resume=saved --checkpoint=never"
        f" && {CONSTANT} --steps=3 -n 2 --resume=saved",
        r"finished at step 4: add (--out=NEW_FOLDER)",
    ),
    # The folder of --trace takes the model's name after the checks.
    (
        f"{CONSTANT} --steps=1 --out=new | --trace=new/model.safetensors",
        r"and add (--resume) to write the model",
        "{kept} --trace=new/model.safetensors 2>err; rm -r new/model.safetensors && {kept} {}",
    ),
]

FILES = [
    (f": >blank.txt && {TRAIN} | --recipe=blank.txt", r"or remove (--recipe)", REMOVE),
    (
        'tar xzf "$SOURCE/tests/stored/0.8.0/runs.tar.gz" noloco && rm noloco/summary.json'
        " && chorale convert --save=new.safetensors | --init=noloco",
        r"or pass (--init=\S+) for worker 0's",
    ),
    (
        f"{WITHOUT_NAME} -e 's/conv/CONV/g' >foreign.safetensors && chorale convert"
        " --init=foreign.safetensors --save=new.safetensors",
        r"and --model to (chorale eval)",
        "{kept} >out 2>&1; {} --data=synthetic --init=foreign.safetensors --model=lenet >out 2>&1;"
        " grep 'conv1.weight of lenet is missing' out",
    ),
    (
        f"{WITHOUT_NAME} >foreign.safetensors && {EVAL} --init=foreign.safetensors"
        " | --model=resnet18 --image-size=32",
        r"has the shape .* check (--model)",
        "{kept} {}=lenet",
    ),
    (
        'tar xzf "$SOURCE/tests/stored/0.3.0/runs.tar.gz" auto data'
        " && chorale convert --init=auto --save=new.safetensors",
        r"add (--data) to store",
        "{kept} {}=data",
    ),
    (
        f"{CONSTANT} --steps=3 -n 2 --out=saved --resume --checkpoint=never"
        " && chorale convert --save=new.safetensors | --init=saved",
        r"or pass (--init=\S+) for",
    ),
    (
        f"{START} --epochs=0.00001 --lr-schedule=cosine --out=new"
        f" && {START} --lr-schedule=cosine --out=new --resume --change-workers | --epochs=0.00002",
        r"has a different length; pass the same (--epochs)",
        "{kept} {}=0.00001",
    ),
    (
        f"chorale export -n 2 --out=a.xml && {TRAIN} -n 2 --allreduce=msccl:file=a.xml --out=new"
        f" && mv a.xml b.xml && chorale export -n 2 --allreduce=naive --out=a.xml"
        f" && {ADD_TIMES} --profile=p100-fp32",
        r"have changed: (restore) them",
        f"{{kept}} >out 2>&1; mv b.xml a.xml && {ADD_TIMES} --profile=p100-fp32",
    ),
    (
        f"cp quick.txt mine.txt && {TRAIN} --out=new && {ADD_TIMES} --profile=./mine.txt"
        f" && sed -i s/1ms/2ms/ mine.txt && {ADD_TIMES}",
        r"or pass (--profile) to replace",
        "{kept} {}=./mine.txt",
    ),
]

OTHERS = [
    (
        "chorale explain --allreduce=choco",
        r"; needs (--wire=f32)",
        f"{TRAIN} -n 2 --allreduce=choco {{}}",
    ),
    (f"{SIMULATED} | --profile-out=a", r"(--profile-out): .* remove the option", REMOVE),
    (
        "chorale plan --platform=ideal -n 2 --parameters=1000B --pass=1s | --segment=8B",
        r"no algorithm .* a larger (--segment)",
        "{kept} {}=1G",
    ),
    (
        "chorale plan --platform=1000Gbit/s --nodes=1x8 --parameters=100M --pass=0.01s",
        r"pass (--intra-rate), or add",
        "{kept} {}=230GB/s",
    ),
    (f"ulimit -f 1000 && {BENCH} -n 2 | --provider=shm", r"leave (--provider) out", REMOVE),
    # The other lines of doctor's output depend on the host, and can hold hints too.
    (
        "FI_TCP_IFACE=missing0 chorale doctor --local >out; grep FI_TCP_IFACE out",
        r"pass (--interface) to your job",
        f"{BENCH} -n 2 --transport=tcp {{}}=lo",
    ),
    (
        f"{TOY} {TRAIN} -n 2 --device=cuda --allreduce=choco | --wire=f16",
        r"use (--wire=f32) or vectors",
    ),
    # The first iteration of rank 1 lasts as long as the file `hold` exists.
    (
        f"touch hold && {TOY} CHORALE_TOY=hold=0 {START} -n 2 --device=cuda --method=ad-psgd --lr=0"
        " | --steps=1000000000 --deadline=$SHORT",
        r"seems to hang.* raise (--deadline)",
        "(sleep 2; rm hold) & {kept} --steps=9 {}=200",
    ),
]

FORWARD = f"{TRAIN} -n 2 --overlap=forward"
SCALED = f"{TOY} {FORWARD} --device=cuda --precision=f16 --loss-scaling=dynamic"
MEETING = f"chorale sim train --platform=ideal -n 2 {MODEL} --allreduce=ad-psgd --steps=4"
ONE_VALUE = f"{TRAIN} --model=resnet18 --image-size=32 --batch=1"

OVERLAP = [
    (f"{FORWARD} --clip=1", r"use (--overlap=bucket), or (--clip=0)"),
    (SCALED, r"use (--loss-scaling=fixed) or (--overlap=bucket)"),
    (f"{ASYNCHRONOUS} | --overlap=forward", r"(--overlap=forward): .* remove the option", REMOVE),
    (f"{MEETING} | --overlap=forward", r"whole models: use (--overlap=bucket)"),
    (
        f"{MEETING} | --trace=new",
        r"no timeline .* use chorale train (--trace)",
        f"{ASYNCHRONOUS} {{}}=new",
    ),
]

NORMS = [
    (ONE_VALUE, r"one value per channel.* raise (--batch)", "{kept} {}=2"),
    (ONE_VALUE, r"one value per channel.* or (--image-size)", "{kept} {}=64"),
]

FAULT_CASES = DIVERGENCE + FOLDERS + FILES + OTHERS + OVERLAP + NORMS

FAKE = 'CHORALE_MODULES="$BUILD/fake"'
ON_GPU = f"{TRAIN} --model=cnn --image-size=8 --deterministic --device=cuda"
NCCL = f"{FAKE} CHORALE_FAKE=gpus=2"
FABRIC = 'LD_LIBRARY_PATH="$BUILD/tests/limited:$LD_LIBRARY_PATH" SYSFS_PATH="$PWD/sys"'
# Ranks 0 and 1 are on one node, and rank 2 is on another.
NODES = f"""{FABRIC} chorale run -n 3 -- sh -c 'CHORALE_NODE=$((RANK / 2)) exec "$@"' sh"""
ACTIVE_ADAPTER = (
    "port=sys/class/infiniband/mlx5_0/ports/1 && mkdir -p $port"
    " && echo '4: ACTIVE' >$port/state && echo '200 Gb/sec (4X)' >$port/rate"
)
HAS_FABRIC = 'test -e "$BUILD/tests/limited/libfabric.so.1"'
HAS_NCCL = 'test -e "$BUILD/fake/chorale-external-nccl.so"'
DATA_SET = "/usr/share/datasets/fashion-mnist"

CUDA_CASES = [
    (f"{FAKE} {ON_GPU} -n 2 | --bn=sync", r"use (--bn=averaged) or"),
    (f"{FAKE} {ON_GPU} --model=lenet --image-size=16", r"with bias: use (--device=cpu)"),
    (f"{FAKE} CHORALE_FAKE=driver=0 {ON_GPU}", r"install it, or use (--device=cpu)"),
    (
        f"{FAKE} CHORALE_FAKE=megabytes=64 {ON_GPU} | --batch=65536",
        r"a smaller (--batch), or stop",
        "{kept} {}=2",
    ),
    (
        f"{FAKE} CHORALE_FAKE=idle {TRAIN} --device=cuda --model=cnn --precision=tf32"
        " --image-size=32 --batch=64 | --workspace=1M",
        r"use (--workspace=\d+M),",
    ),
]

NCCL_CASES = [
    (f"{NCCL} {BENCH} -n 2 --allreduce=nccl", r"needs GPU memory: use (--device=cuda)"),
    (
        f"{NCCL} {BENCH} -n 2 --device=cuda | --allreduce=nccl:algo=ring",
        r"use (--allreduce=nccl), and set NCCL_ALGO=ring",
        "NCCL_ALGO=ring {kept} {}",
    ),
]

FABRIC_CASES = [
    (
        f"mkdir -p sys/class/cxi/cxi0 && {NODES} {TRAIN} --json",
        r"set LD_PRELOAD .* pass (--transport=tcp)",
    ),
    (
        f"{ACTIVE_ADAPTER} && FI_PROVIDER=tcp,net,ofi_rxm {NODES} {TRAIN} --json",
        r"unset FI_PROVIDER, .* pass (--transport=tcp)",
    ),
    (
        "LIMITED_ADAPTERS='verbs0 verbs1' LIMITED_NO_IP=verbs0 LIMITED_GID_FAILS=1"
        f" {NODES} {TRAIN} --json",
        r"adapters to use in (--interface)",
        "{kept} {}=verbs1",
    ),
    (
        f"LIMITED_ADAPTERS='efa0 efa1' LIMITED_MUTE=efa0 {NODES} {BENCH} --transport=efa"
        " | --interface=efa0 --deadline=$SHORT",
        r"pass another (--interface)",
        "{kept} {}=efa1",
    ),
    # The two nodes use adapters that cannot reach each other.
    (
        f"LIMITED_ADAPTERS='efa0 efa1' LIMITED_RAILS=1 {FABRIC} chorale run -n 2 -- sh -c"
        """ 'CHORALE_NODE=$RANK exec chorale doctor --transport=efa --interface=efa$RANK "$@"' sh"""
        " | --deadline=$SHORT >out 2>&1; grep 'no message' out",
        r"check routes and firewalls, or use (--interface)",
        "{kept} {}=efa0",
    ),
]

NCCL_NETWORK_CASES = [
    (
        f"{ACTIVE_ADAPTER} && {FAKE} CHORALE_FAKE=gpus=3 NCCL_IB_DISABLE=1 LIMITED_ADAPTERS=verbs0"
        f" {NODES} {BENCH} --device=cuda --allreduce=nccl",
        r"unset NCCL_IB_DISABLE, or pass (--transport=tcp)",
    ),
]

# Each thread's stack takes 1 GB of addresses in the case of --loaders.
ADDRESS_LIMITS = "ulimit -s 1000000 && ulimit -v 20000000"
LIMIT_CASES = [
    (f"{ADDRESS_LIMITS} && {TRAIN} | --loaders=64", r"fewer (--loaders)", "{kept} {}=2"),
    (
        "ulimit -v 300000 && chorale verify --allreduce=ring | -n 4096",
        r"a smaller (-n)",
        "{kept} {} 4",
    ),
]

# 1024 simulated workers need 100 GB. The limit protects the machine if the check should fail.
MEMORY_CASES = [
    (
        f"ulimit -v 8000000 && {TRAIN} --platform=ideal --model=resnet50 --image-size=32 | -n 1024",
        r"are available .* or (fewer) workers",
        "{kept} -n 1",
    ),
]

FETCH_CASES = [
    (
        f"env -u HOME -u XDG_CACHE_HOME chorale data fetch fashion-mnist --url=file://{DATA_SET}",
        r"pass (--out=FOLDER)",
    ),
]

# Sanitizers reserve more addresses than the limit allows.
TAKES_LIMITS = "ulimit -v 300000 && chorale --version"
UNDER_90_GB = "awk '/^MemTotal/ { exit $2 > 90e6 }' /proc/meminfo"

GROUPS = [
    Group(
        'command -v mpiexec.mpich && test -e "$BUILD/chorale-external-mpich.so"',
        MPI_CASES,
        ["external", "MPI", "cannot regroup", "does not support wire formats"],
    ),
    Group('test -e "$BUILD/fake/chorale-device-cuda.so"', CUDA_CASES, ["nn/cuda/", "comm/cuda/"]),
    Group(HAS_NCCL, NCCL_CASES, ["nccl:algo=", "needs GPU memory"]),
    Group(HAS_FABRIC, FABRIC_CASES, ["fabric_idle.c", "fabric_probe.c", "check routes"]),
    Group(f"{HAS_NCCL} && {HAS_FABRIC}", NCCL_NETWORK_CASES, ["nccl_network.c"]),
    Group(f"({ADDRESS_LIMITS}) && {TAKES_LIMITS}", LIMIT_CASES, ["fewer --loaders", "cut short"]),
    Group(f"{UNDER_90_GB} && {TAKES_LIMITS}", MEMORY_CASES, ["MiB are available"]),
    Group(f"test -d {DATA_SET} && command -v curl", FETCH_CASES, ["nor HOME is set"]),
]

# Each key is a part of the path or text of exactly one hint that no case follows, and its value is
# the reason. The test still checks that the hint's options exist.
NOT_FOLLOWED = {
    "on %ld cores": "the number of workers that provokes it depends on the processor",
    "correct /etc/hosts": "it depends on how this host's name resolves",
    "on a busy host": "a check of doctor must hang for 20 s",
    "the job dropped it": "a worker started by hand must hang, and wake up after the others end",
    "the GPUs cannot reach": "the fake NCCL hangs for ever or not at all, so no deadline helps",
    "MPI_Allreduce not done": "a worker must hang, which test_inner_libraries.py arranges",
    "were not timed within": "it depends on how long the timing of convolutions takes",
    "the model has values that are not finite": "an earlier check gives the hint",
    "times hardly grow": "following it means a real measurement, which depends on the load",
    "run chorale data fetch": "the machine must lack the data set, and the fix downloads it",
    "more than 2^32 segments": "it needs a vector of 256 GiB; the simulator rejects that earlier",
    "the emulated peers have no room": "it depends on the size of this host's shared memory",
    "invent: no algorithm": "invent rejects such sizes earlier",
    "limit of events": "only plan sets the limit, and it skips the candidate without a message",
    "even one encoded element": "each built-in format fits into the smallest --segment",
    "has no token": "only the MPI library opens such a job, and it does not train asynchronously",
    "loses its round": "only sites print it, and tests/python/test_site_recovery.py follows it",
    "comm/modules/mpi.c": "an earlier check gives the hint",
    "comm/modules/nccl.c": "an earlier check gives the hint",
    "loss scaling needs --precision": "an earlier check gives the hint",
    "no profile of compute times": "an earlier check gives the hint",
}
