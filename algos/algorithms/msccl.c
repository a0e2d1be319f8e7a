/* msccl.c - runs a schedule from an MSCCL XML file.
 *
 * algos/formats/msccl_plan.h maps its channels, buffers and dependencies to ops. The verifier then proves the schedule and
 * determines its traits, such as TRAIT_EQUAL_BITS. A wrong file is refused. */
#include <stdatomic.h>
#include <string.h>

#include "algos/formats/msccl_plan.h"
#include "algos/verify/verify.h"

constexpr int PROVED = 16;
#define FOUND_TRAITS ((uint64_t)(TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER | TRAIT_WHOLE_INPUTS))

struct state {
    struct msccl_plan plan;
    char name[64]; /* name attribute of <algo> */
    uint16_t channels;
};

/* Hashes of the files that passed verification, so that each file is verified only once. The FOUND_TRAITS bits of each
 * entry store the properties that the verifier found. */
static _Atomic uint64_t proved[PROVED];

static enum status msccl_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct msccl_plan *plan = &((const struct state *)shape->state)->plan;
    const size_t *first = &plan->first[(size_t)rank * plan->rounds + round];
    for (size_t i = first[0]; i < first[1]; i++)
        TRY(sink->op(sink, &plan->op[i]));
    return STATUS_OK;
}

static void release(struct shape *shape)
{
    struct state *state = shape->state;
    if (state != nullptr)
        msccl_plan_release(&state->plan);
}

static void describe(const struct shape *shape, struct text *text)
{
    const struct state *state = shape->state;
    text_addf(text, "%s, %u chunks, %u channels", state->name[0] != '\0' ? state->name : "a file without a name",
              (unsigned)shape->chunks, (unsigned)state->channels);
}

static enum status prove(struct shape *shape, const struct attachment *file)
{
    _Atomic uint64_t *slot = &proved[(file->hash >> 32) % PROVED];
    const uint64_t key = (file->hash & ~FOUND_TRAITS) | 1, found = atomic_load(slot);
    if ((found & ~FOUND_TRAITS) == key) {
        shape->traits |= (unsigned)(found & FOUND_TRAITS);
        return STATUS_OK;
    }
    struct verify_result result;
    TRY(verify_shape(shape, &result));
    if (!result.ok)
        return fail(STATUS_FORMAT, "%s: the schedule is wrong: %s", file->path, result.reason);
    shape->traits |= (result.equal_bits ? TRAIT_EQUAL_BITS : 0) | (result.same_order ? TRAIT_SAME_ORDER : 0) |
                     (result.whole_inputs ? TRAIT_WHOLE_INPUTS : 0);
    atomic_store(slot, key | (shape->traits & FOUND_TRAITS));
    return STATUS_OK;
}

/* Convert the parsed file to a schedule in `shape`. The caller must release `shape`, even after a failure. */
static enum status make_schedule(const struct msccl *msccl, struct shape *shape)
{
    struct state *state;
    TRY(NEW_IN(&shape->memory, state, 1));
    shape->state = state;
    memcpy(state->name, msccl->name, sizeof state->name);
    state->channels = msccl->channels;
    struct msccl_run run;
    TRY(msccl_run(msccl, &run));
    const enum status status = msccl_plan(msccl, &run, &state->plan);
    msccl_run_release(&run);
    shape->chunks = msccl->chunks;
    shape->scratch = state->plan.scratch;
    shape->rounds = state->plan.rounds;
    shape->lanes = msccl->channels;
    return status;
}

static enum status msccl_shape(const struct shape_request *request, struct shape *shape)
{
    enum status status = STATUS_OK;
    const struct attachment *file = nullptr;
    struct msccl msccl;
    TRY(shape_file(request, "file", &file));
    if (file == nullptr)
        return fail(STATUS_USAGE, "msccl needs a file: msccl:file=X.xml");
    TRY(msccl_parse(file->text, file->length, file->path, &msccl));
    if (msccl.workers != shape->workers)
        TRY_TO(done,
               fail(STATUS_REFUSED, "%s is for %d workers, not for %d", file->path, msccl.workers, shape->workers));
    TRY_TO(done, make_schedule(&msccl, shape));
    TRY_TO(done, prove(shape, file));
done:
    msccl_release(&msccl);
    if (status < 0)
        release(shape);
    return status;
}

static const struct option options[] = {
    {.key = "file", .type = OPTION_FILE, .help = "MSCCL XML with coll=\"allreduce\", written for this worker count"},
    {.key = nullptr},
};

const struct algorithm algorithm_msccl = {
    .name = "msccl",
    .aliases = "",
    .summary = "a schedule from an MSCCL XML file, verified before it is used",
    .source = "msccl-tools; Cowan et al. 2023 (MSCCLang)",
    .traits = TRAIT_NEEDS_FILE,
    .options = options,
    .shape = msccl_shape,
    .emit = msccl_emit,
    .release = release,
    .describe = describe,
};
