/* program.c - lists a schedule as steps in batches, so that the caller can run it on another library. */
#include <stddef.h>
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/batches.h"
#include "algos/mixing/mixing.h"
#include "algos/plan/plan_wire.h"
#include "algos/spec.h"
#include "base/file.h"
#include "comm/kernels/kernels.h"
#include "comm/library/group.h"
#include "comm/library/method.h"

static_assert(CHORALE_STEP_ROUND == (int)BATCH_ROUND && CHORALE_IN_MAIL == (int)BATCH_MAIL,
              "chorale_step has the numbers of struct batch_step");

/* The settings that all schedules of a program share. */
struct setting {
    int rank;
    enum dtype dtype;
    bool averages;
    const struct wire_format *wire; /* NULL if the elements travel as they are */
    size_t room;
};

static enum status find_mail_type(const struct setting *setting, chorale_dtype *type)
{
    *type = (chorale_dtype)setting->dtype;
    if (setting->wire == nullptr)
        return STATUS_OK;
    const char *name = setting->wire->codec->name;
    if (strcmp(name, "f16") != 0 && strcmp(name, "bf16") != 0)
        return fail(STATUS_REFUSED, "program: only libchorale can encode %s: use f32, f16 or bf16", name);
    *type = strcmp(name, "f16") == 0 ? CHORALE_F16 : CHORALE_BF16;
    return STATUS_OK;
}

/* The slices and the scaled mean are those of comm/collective/collective.c. */
static enum status add_schedule(const struct setting *setting, const struct shape *shape, size_t offset, size_t count,
                                struct batches *batches)
{
    const bool is_narrow = setting->wire != nullptr || dtype_is_half(setting->dtype);
    const bool scales = setting->averages && is_narrow && shape->workers > 1 && shape->rounds > 0;
    const double divisor = scales ? mean_divisor(shape->workers) : shape->workers;
    const struct batches_request request = {
        .shape = shape,
        .rank = setting->rank,
        .offset = offset,
        .count = count,
        .slice = slice_elements(shape, count, dtype_size(setting->dtype), SLICES_SCRATCH),
        .room = setting->room,
        .rounds = setting->wire != nullptr,
        .scale = scales ? mean_scale(shape->workers) : 1,
        .divisor = setting->averages ? divisor : 1};
    return batches_add(&request, batches);
}

static enum status fill_program(const struct batches *batches, chorale_program *program)
{
    chorale_step *steps;
    TRY(NEW(steps, batches->count + 1));
    for (size_t k = 0; k < batches->count; k++) {
        const struct batch_step *step = &batches->step[k];
        steps[k] = (chorale_step){.kind = (chorale_step_kind)step->kind,
                                  .peer = step->peer,
                                  .to = {(chorale_memory)step->to.memory, step->to.offset},
                                  .from = {(chorale_memory)step->from.memory, step->from.offset},
                                  .count = step->count,
                                  .own = step->own,
                                  .weight = step->weight,
                                  .divisor = step->divisor};
    }
    program->step = steps;
    program->steps = batches->count;
    program->scratch = batches->scratch;
    program->mail = batches->mail;
    return STATUS_OK;
}

static enum status check_call(chorale_collective collective, chorale_dtype dtype, chorale_op op, size_t count)
{
    const bool is_real = dtype == CHORALE_F32 || dtype == CHORALE_F64 || dtype == CHORALE_F16 || dtype == CHORALE_BF16;
    if (collective != CHORALE_ALLREDUCE && collective != CHORALE_MIX)
        return fail(STATUS_USAGE, "program: only an allreduce or a mix has one: pass another collective");
    if (!is_real || (op != CHORALE_SUM && op != CHORALE_AVG))
        return fail(STATUS_USAGE, "program: it can only add floats: pass such a type, and CHORALE_SUM or CHORALE_AVG");
    if (count > SIZE_MAX / 2 / sizeof(double))
        return fail(STATUS_USAGE, "program: %zu elements exceed the address space: check the count", count);
    return STATUS_OK;
}

/* Find after how many turns a call's schedule repeats; 0 = never. */
static enum status find_period(const struct layout *layout, const struct call *call, uint64_t *period)
{
    struct spec spec = {};
    struct mixing *mixing = nullptr;
    enum status status;
    *period = 1;
    if (call->kind != CALL_MIX)
        return STATUS_OK;
    TRY_TO(done, spec_parse_graph(call->spec, &spec));
    TRY_TO(done, spec_read_files(&spec, file_read_for_spec, nullptr));
    TRY_TO(done, mixing_from_spec(&spec, layout, 0, &mixing));
    *period = mixing_period(mixing);
done:
    mixing_destroy(mixing);
    spec_release(&spec);
    return status;
}

/* List the steps of a call, which walks all workers. */
static enum status add_call(const struct runner *runner, const struct call *call, const struct setting *setting,
                            struct batches *batches)
{
    struct shape *shape;
    struct operand operand;
    TRY(runner_shape(runner, call, &shape, &operand));
    const enum status status = add_schedule(setting, shape, 0, call->bytes / dtype_size(call->dtype), batches);
    shape_destroy(shape);
    return status;
}

/* Leave program->step NULL if the key is unknown. */
static enum status fill_from_kept(struct shared_programs *programs, const struct program_key *key,
                                  chorale_program *program)
{
    pthread_mutex_lock(&programs->lock);
    const struct batches *kept = program_cache_find(&programs->cache, key);
    const enum status status = kept != nullptr ? fill_program(kept, program) : STATUS_OK;
    pthread_mutex_unlock(&programs->lock);
    return status;
}

static enum status keep_shared(struct shared_programs *programs, const struct program_key *key, uint64_t period,
                               const struct batches *batches)
{
    pthread_mutex_lock(&programs->lock);
    const enum status status = program_cache_keep(&programs->cache, key, period, batches, &programs->memory);
    pthread_mutex_unlock(&programs->lock);
    return status;
}

int chorale_program_create(chorale_group *group, chorale_collective collective, const char *spec, uint64_t turn,
                           size_t count, chorale_dtype dtype, chorale_op op, size_t room, chorale_program *program)
{
    const enum call_kind kind = (enum call_kind)collective;
    struct shared_programs *programs;
    *program = (chorale_program){.mixes = collective == CHORALE_MIX};
    TRY(check_call(collective, dtype, op, count));
    TRY(group_programs(group, &programs));
    const struct call call = {.kind = kind,
                              .spec = spec != nullptr ? spec : call_default_spec(kind),
                              .bytes = count * dtype_size((enum dtype)dtype),
                              .dtype = (enum dtype)dtype,
                              .op = (enum reduce_op)op,
                              .step = turn};
    struct runner runner = {.layout = group_layout(group)};
    if (dtype == CHORALE_F32) /* The library compresses 16-bit vectors through an f32 copy, which a program lacks. */
        runner.wire = *group_wire(group);
    const struct setting setting = {.rank = chorale_rank(group),
                                    .dtype = (enum dtype)dtype,
                                    .averages = op == CHORALE_AVG && !program->mixes,
                                    .wire = runner_wire_applies(&runner, &call) ? &runner.wire : nullptr,
                                    .room = room};
    const struct program_key key = {.schedule = call.spec,
                                    .turn = turn,
                                    .count = count,
                                    .room = room,
                                    .dtype = setting.dtype,
                                    .mixes = program->mixes,
                                    .averages = setting.averages};
    TRY(fill_from_kept(programs, &key, program));
    if (program->step != nullptr) /* This call has passed the checks below before. */
        return find_mail_type(&setting, &program->mail_type);
    struct batches batches = {.step = nullptr};
    uint64_t period;
    enum status status;
    TRY(chorale_check(group, collective, spec));
    TRY(find_mail_type(&setting, &program->mail_type));
    TRY_TO(done, add_call(&runner, &call, &setting, &batches));
    TRY_TO(done, find_period(runner.layout, &call, &period));
    TRY_TO(done, keep_shared(programs, &key, period, &batches));
    status = fill_program(&batches, program);
done:
    free(batches.step);
    return status;
}

static enum status append_steps(const struct batches *part, struct batches *batches)
{
    TRY(GROW(batches->step, batches->capacity, batches->count + part->count));
    for (size_t k = 0; k < part->count; k++)
        batches->step[batches->count++] = part->step[k];
    batches->scratch = part->scratch > batches->scratch ? part->scratch : batches->scratch;
    batches->mail = part->mail > batches->mail ? part->mail : batches->mail;
    return STATUS_OK;
}

static enum status add_bucket(chorale_method *method, const struct act *act, const struct bucket *bucket,
                              const struct setting *setting, struct batches *batches)
{
    const struct carrier *carrier = plan_carrier(method->plan, act->by);
    const struct program_key key = {.schedule = carrier->key,
                                    .turn = act->turn,
                                    .offset = bucket->offset,
                                    .count = bucket->count,
                                    .room = setting->room,
                                    .spares_weights = plan_spares_in_graph(method->plan, act),
                                    .has_old_plan = method->former != nullptr};
    const struct batches *kept = program_cache_find(&method->programs, &key);
    if (kept != nullptr)
        return append_steps(kept, batches);
    const uint64_t period = carrier->mixing != nullptr ? mixing_period(carrier->mixing) : 1;
    struct batches part = {.step = nullptr};
    struct shape *shape;
    enum status status;
    TRY(plan_shape(method->plan, act, bucket->count, &shape));
    TRY_TO(done, add_schedule(setting, shape, bucket->offset, bucket->count, &part));
    TRY_TO(done, program_cache_keep(&method->programs, &key, period, &part, &method->memory));
    status = append_steps(&part, batches);
done:
    free(part.step);
    shape_destroy(shape);
    return status;
}

static enum status add_buckets(chorale_method *method, const struct act *act, const struct setting *setting,
                               struct batches *batches)
{
    for (const struct bucket *bucket = method->sent; bucket < method->sent + method->buckets; bucket++)
        if (act_covers(act, bucket))
            TRY(add_bucket(method, act, bucket, setting, batches));
    return STATUS_OK;
}

int chorale_method_program(chorale_method *method, size_t index, size_t room, chorale_program *program)
{
    *program = (chorale_program){.step = nullptr};
    TRY(method_check_exchange(method, index));
    if (method->facts.asynchronous)
        return fail(STATUS_REFUSED,
                    "program: only libchorale can run an asynchronous exchange: use chorale_method_exchange()");
    const struct act *act = &method->script.act[index];
    program->mixes = plan_carrier(method->plan, act->by)->mixing != nullptr;
    const struct setting setting = {.rank = chorale_rank(method->group),
                                    .dtype = DTYPE_F32,
                                    .averages = !program->mixes,
                                    .wire = method->encoding.wire,
                                    .room = room};
    struct batches batches = {.step = nullptr};
    TRY(find_mail_type(&setting, &program->mail_type));
    enum status status = add_buckets(method, act, &setting, &batches);
    if (status >= 0)
        status = fill_program(&batches, program);
    free(batches.step);
    return status;
}

void chorale_program_release(chorale_program *program)
{
    free((void *)program->step);
    *program = (chorale_program){.step = nullptr};
}
