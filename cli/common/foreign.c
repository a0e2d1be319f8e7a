/* foreign.c - maps other tools' options to chorale's. */
#include "cli/common/foreign.h"

#include <stdio.h>
#include <string.h>

#include "algos/method.h"
#include "algos/spec.h"
#include "base/names.h"

#define ANY "*"
#define LIKE_METHOD " --algorithm --algorithms --algo --algos --methods --communicator "

static const struct foreign {
    const char *names;    /* option names, each with a space on both sides; '-' also matches '_' */
    const char *key;      /* this entry applies only to chorale commands that have the option `key` */
    const char *accepted; /* ignore the option if it has this value; ANY = always ignore, NULL = always reject */
    const char *advice;
} foreign[] = {
    /* chorale's other commands */
    {" --wire --bucket --bucket-cap-mb --overlap ", "measured-step", NULL,
     "plan chooses it: leave it out, or set it in chorale sim train"},
    {" --from --log --logs ", "measured-step", NULL,
     "run chorale calibrate --from=LOG --out=mine.txt, and pass --platform=mine.txt"},
    {" --gpu --device ", "parameters", NULL, "use --profile=a100-amp for the kind of GPU, and -n for their number"},
    {" --method --methods --algorithms --platforms --profiles ", "canonical", NULL,
     "list takes plain words, as in chorale list methods platforms profiles ring"},
    {" --inner-steps --local-steps ", "allreduce", NULL, "write it like --method=diloco:period=50"},
    {" --sync-every --sync-period ", "allreduce", NULL, "give the method a period, as in --method=local:period=8"},
    {" --collective ", "extended", NULL, "bench times only an allreduce: leave it out, or use chorale explain"},
    {" --csv ", "columns", NULL, "did you mean --format=csv?"},
    /* nccl-tests and OSU */
    {" --minbytes --min-bytes ", "begin", NULL, "did you mean -b?"},
    {" --maxbytes --max-bytes -M --mem-limit ", "end", NULL, "set the largest size with -e"},
    {" -i --stepbytes ", "iters", NULL, "use -f for the factor between sizes, or --iters=N for iterations"},
    {" --count --numel --elements ", "sizes", NULL, "use --bytes=4K for 1024 elements of f32"},
    {" --stepfactor ", "factor", NULL, "did you mean -f?"},
    {" --iterations --steps ", "iters", NULL, "did you mean --iters=N?"},
    {" -x --skip --warmup-iters -u --validation-warmup ", "warmup", NULL, "did you mean --warmup=N?"},
    {" -m --message-size --agg-iters ", "sizes", "1", "use --sizes=FROM..TO for sizes; calls cannot be aggregated"},
    {" --datatype --type ", "dtype", NULL, "did you mean --dtype?"},
    {" -T --timeout ", "dtype", NULL, "use --dtype for the element type, or --deadline=SECONDS for a timeout"},
    {" -t --nthreads ", "iters", "1", "each worker is a process; set their number with -n"},
    {" -z --blocking ", "iters", "0", "every call is blocking; leave it out"},
    {" -a --average ", "iters", "1", "times are always averaged over the workers; leave it out"},
    {" -N --run-cycles ", "repeats", "1", "did you mean --repeats=N?"},
    {" -p --parallel-init -r --root ", "iters", ANY, "it has no effect; leave it out"},
    {" -G --cudagraph -C --report-cputime -R --local-register -y --stream-null ", "iters", "0", "it is not supported"},
    {" -J --out --output --output-file ", "extended", NULL, "use --format=csv >FILE, or --json --rows=FILE"},
    {" --full --tail-lat ", "extended", NULL, "did you mean --extended?"},
    {" --validation ", "check", NULL, "did you mean --check?"},
    {" -l ", "in-place", NULL, "did you mean --in-place=only?"},
    {" --accelerator --cuda ", "device", NULL, "did you mean --device=cuda?"},
    {" -g --ngpus ", "workers", "1", "each worker uses one GPU; set their number with -n"},
    {" --log --logs --input --nccl ", "from", NULL, "did you mean --from=FILE?"},
    {" --latency --rtt ", "platform", NULL,
     "run chorale parse network 10Gbit/s >network.txt, set the latency of its link inter, and pass "
     "--platform=network.txt"},
    {" --straggler --stragglers ", "inject", NULL,
     "write it like --inject=straggler=0:4, for rank 0 at a quarter of the speed"},
    {" --synthetic ", "data", NULL, "use --data=synthetic"},
    {" --network --cluster --link --bandwidth --rate ", "platform", NULL,
     "describe the network by a file or a rate, as in --platform=100Gbit/s"},
    {" -b -e -f ", "bytes", NULL, "give the sizes with --bytes; sim allreduce takes a range such as 1K..1M:x4"},
    /* torchrun, mpirun and srun */
    {" --nnodes --nproc-per-node --gpus-per-node ", "parameters", NULL, "use --nodes=4x8 for 4 nodes of 8 workers"},
    {" --nproc-per-node --gpus-per-node ", "node-workers", NULL, "did you mean --node-workers=N?"},
    {" --gpu --nproc-per-node --nproc --world-size -np --np --ntasks --ranks --nranks --num-gpus ", "workers", NULL,
     "did you mean -n?"},
    {" --nnodes ", "deadline", "1", "for several hosts, start chorale under mpirun, srun or torchrun --no-python"},
    {" --node-rank --rdzv-endpoint --rdzv-backend --rdzv-id --max-restarts -H --host --hostfile ", "deadline", NULL,
     "pass it to torchrun or mpirun, and start chorale under that launcher"},
    {" --master-addr --master-port --dist-url --rank --local-rank ", "deadline", NULL,
     "set MASTER_ADDR, MASTER_PORT, RANK and WORLD_SIZE in the environment"},
    {" --standalone ", "deadline", NULL, "-n already starts all workers on this host; leave it out"},
    {" --bind-to --cpu-bind ", "bind", NULL, "did you mean --bind?"},
    {" --tag-output --tee ", "label", NULL, "did you mean --label?"},
    /* PyTorch, ChainerMN and Horovod */
    {" -b --batch-size --batchsize --train-batch-size --per-device-train-batch-size ", "batch", NULL,
     "did you mean --batch=N?"},
    {" --learning-rate --base-lr ", "lr", NULL, "did you mean --lr=RATE?"},
    {" --epoch --num-epochs --max-epochs -E ", "epochs", NULL, "did you mean --epochs=N?"},
    {" --step --max-steps --num-steps --iterations --iters --num-iters ", "steps", NULL, "did you mean --steps=N?"},
    {" -a --arch --model-name ", "model", NULL, "did you mean --model=NAME?"},
    {" --model ", "profile", NULL,
     "a simulation needs the model's times: use --profile=a100-amp (ResNet-50), or --parameters=1B --pass=0.3s"},
    {" --params --num-params ", "parameters", NULL, "did you mean --parameters=N?"},
    {" --step-time --compute --compute-time ", "parameters", NULL, "use --pass for one worker's time"},
    {" --amp --dtype --fp16 --bf16 ", "precision", NULL, "did you mean --precision=bf16?"},
    {" --dataset --data-path --data-dir --train-dir ", "data", NULL, "did you mean --data=PATH, or --data=synthetic?"},
    {" -j --num-workers ", "loaders", NULL, "did you mean --loaders=N?"},
    {" --gradient-accumulation-steps --accumulate-grad-batches --batches-per-allreduce ", "accumulate", NULL,
     "did you mean --accumulate=N?"},
    {" --model-ema --model-ema-decay ", "ema", NULL, "did you mean --ema=DECAY?"},
    {" --wd ", "weight-decay", NULL, "did you mean --weight-decay=RATE?"},
    {LIKE_METHOD, "allreduce", NULL, "did you mean --method=SPEC?"},
    {" --backend --dist-backend ", "allreduce", NULL, "use --method=ring, or another name from chorale list"},
    {" --bucket-cap-mb --bucket-size ", "bucket", NULL, "use --bucket=25M, with the unit"},
    {" --checkpoint --weights ", "init", NULL, "did you mean --init=FILE?"},
    {" --dtype --fp16 --bf16 --compression ", "wire", NULL, "use --wire=f16, or a name from chorale list wires"},
    {" -o --output --output-dir --out-dir --outdir --save-dir --checkpoint-dir --checkpoint-path --ckpt-dir --log-dir "
     "--logdir ",
     "out", NULL, "did you mean --out=PATH?"},
};

static bool has_letter(const struct option *table, char letter)
{
    while (table->key != NULL && table->letter != letter)
        table++;
    return table->key != NULL;
}

/* Look up `name` among other tools' options. Returns NULL if `name` is unknown or is one of this command's own
 * options. */
static const struct foreign *find_foreign(const struct option *table, const char *name)
{
    char padded[64];
    if (name[1] == '-' ? option_find_typed(table, name + 2) != NULL : name[2] == '\0' && has_letter(table, name[1]))
        return NULL;
    (void)snprintf(padded, sizeof padded, " %s ", name);
    for (size_t i = 0; i < sizeof foreign / sizeof *foreign; i++)
        if (strstr(foreign[i].names, padded) != NULL && option_find(table, foreign[i].key) != NULL)
            return &foreign[i];
    return NULL;
}

/* Detect nccl-tests' syntax "-c COUNT". In chorale, -c is a flag without a value. */
static bool is_counted_check(const struct option *table, const char *text, const char *next)
{
    const struct option *check = option_find(table, "check");
    return check != NULL && check->type == OPTION_FLAG && (strcmp(text, "-c") == 0 || strcmp(text, "--check") == 0) &&
           next != NULL && next[0] != '\0' && next[strspn(next, "0123456789")] == '\0';
}

/* Return a method that has this option, or NULL. One that the command line names comes first. */
static const struct method *method_with(const char *key, int argc, char **argv)
{
    size_t count;
    const struct method *const *methods = catalogue_methods(&count);
    const struct method *first = NULL;
    for (size_t m = 0; m < count; m++) {
        if (methods[m]->options == NULL || option_find(methods[m]->options, key) == NULL)
            continue;
        for (int i = 1; i < argc; i++) {
            const char *equals = strchr(argv[i], '=');
            if (name_begins(equals != NULL ? equals + 1 : argv[i], methods[m]->name))
                return methods[m];
        }
        if (first == NULL)
            first = methods[m];
    }
    return first;
}

/* A method's options belong in its spec. */
static enum status check_misplaced(const struct option *table, const char *text, int argc, char **argv)
{
    char key[48];
    if (strncmp(text, "--", 2) != 0 || option_find(table, "allreduce") == NULL)
        return STATUS_OK;
    const char *equals = strchr(text, '=');
    (void)snprintf(key, sizeof key, "%.*s", (int)strcspn(text + 2, "="), text + 2);
    const struct method *method = option_find_typed(table, key) == NULL ? method_with(key, argc, argv) : NULL;
    if (method == NULL)
        return STATUS_OK;
    return fail(STATUS_USAGE, "--%s is an option of a method: write it like --method=%s:%s=%s", key, method->name, key,
                equals != NULL ? equals + 1 : "VALUE");
}

/* Check whether `text` is another tool's option. If the option is harmless, set *dropped to the number of arguments to
 * skip: 1 for "-g1", 2 for "-g 1". */
static enum status check_argument(const struct option *table, const char *text, const char *next, int *dropped)
{
    char name[48] = "";
    if (text[0] != '-' || text[1] == '\0')
        return STATUS_OK;
    const size_t length = text[1] == '-' || strncmp(text, "-np", 3) == 0 ? strcspn(text, "=") : 2;
    for (size_t i = 0; i < length && i < sizeof name - 1; i++)
        name[i] = text[i] == '_' ? '-' : text[i];
    const struct foreign *row = find_foreign(table, name);
    if (row == NULL)
        return STATUS_OK;
    const char *value = text[length] == '\0' ? next : text + length + (text[length] == '=');
    if (row->accepted == NULL || value == NULL ||
        (strcmp(row->accepted, ANY) != 0 && strcmp(row->accepted, value) != 0))
        return fail(STATUS_USAGE, "unknown option %s: %s", name, row->advice);
    *dropped = text[length] == '\0' ? 2 : 1;
    return STATUS_OK;
}

const char *foreign_methods(const struct option *table, int argc, char **argv)
{
    for (int i = 1; i < argc && strcmp(argv[i], "--") != 0; i++) {
        char name[48];
        const size_t length = strcspn(argv[i], "=");
        (void)snprintf(name, sizeof name, "%.*s", (int)length, argv[i]);
        const struct foreign *row = strncmp(name, "--", 2) == 0 ? find_foreign(table, name) : NULL;
        if (row == NULL || strcmp(row->names, LIKE_METHOD) != 0)
            continue;
        if (argv[i][length] == '=')
            return argv[i] + length + 1;
        return i + 1 < argc && argv[i + 1][0] != '-' ? argv[i + 1] : NULL;
    }
    return NULL;
}

static foreign_owners_fn *add_owners;

void foreign_set_owners(foreign_owners_fn *add)
{
    add_owners = add;
}

/* An option of another command is no typing error, so it gets no correction. */
static enum status check_known(const struct option *table, const char *text)
{
    char key[64];
    struct text owners = {0};
    if (strncmp(text, "--", 2) != 0)
        return STATUS_OK;
    (void)snprintf(key, sizeof key, "%.*s", (int)strcspn(text + 2, "="), text + 2);
    if (option_find_typed(table, key) != NULL)
        return STATUS_OK;
    if (add_owners != NULL)
        add_owners(key, &owners);
    if (owners.length == 0)
        return option_unknown(table, "--", text + 2);
    (void)fail(STATUS_USAGE, "unknown option --%s: it belongs to chorale %s: leave it out", key, text_string(&owners));
    text_release(&owners);
    return STATUS_USAGE;
}

/* Without --, chorale run takes the options of its command for its own. */
static enum status check_separated(const struct option *table, const char *text, int argc, char **argv)
{
    char key[64];
    const bool starts_command = option_find(table, "label") != NULL;
    if (!starts_command || text[0] != '-' || text[1] == '\0')
        return STATUS_OK;
    for (int i = 1; i < argc; i++)
        if (strcmp(argv[i], "--") == 0)
            return STATUS_OK;
    (void)snprintf(key, sizeof key, "%.*s", (int)strcspn(text + 2, "="), text + 2);
    const bool is_own = text[1] == '-' ? option_find_typed(table, key) != NULL : has_letter(table, text[1]);
    return is_own ? STATUS_OK : fail(STATUS_USAGE, "unknown option %s: put -- before the command that takes it", text);
}

static enum status check_word(const struct option *table, int argc, char **argv, int index, int *dropped)
{
    TRY(check_argument(table, argv[index], index + 1 < argc ? argv[index + 1] : NULL, dropped));
    if (*dropped != 0)
        return STATUS_OK;
    TRY(check_misplaced(table, argv[index], argc, argv));
    TRY(check_separated(table, argv[index], argc, argv));
    return check_known(table, argv[index]);
}

void foreign_options(const struct option *table, int *argc, char **argv, struct text *faults)
{
    int kept = 1, dropped = 0;
    bool ended = false;
    for (int i = 1; i < *argc; i += dropped != 0 ? dropped : 1) {
        const char *next = i + 1 < *argc ? argv[i + 1] : NULL;
        ended = ended || strcmp(argv[i], "--") == 0;
        dropped = 0;
        if (!ended && is_counted_check(table, argv[i], next)) {
            dropped = 2;
            if (next[strspn(next, "0")] != '\0')
                argv[kept++] = argv[i];
            continue;
        }
        if (!ended && check_word(table, *argc, argv, i, &dropped) < 0) {
            text_addf(faults, "%s%s", faults->length > 0 ? "; " : "", status_message());
            dropped = 1;
        }
        if (dropped == 0)
            argv[kept++] = argv[i];
    }
    *argc = kept;
}
