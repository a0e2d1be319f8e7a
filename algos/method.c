/* method.c - the emit functions, which append acts to a script. */
#include "algos/method.h"

#include <string.h>

#include "algos/prediction.h"

static struct act act_on(enum act_kind kind, int vector, int source)
{
    return (struct act){.kind = kind, .vector = vector, .terms = 1, .term = {{1, source}}, .sent = NO_VECTOR};
}

static void append(struct script *script, struct act act)
{
    act.fragment = script->fragment;
    act.fragments = script->fragments;
    if (script->acts < MAX_ACTS)
        script->act[script->acts++] = act;
    else
        script->overflowed = true;
}

void emit_pass(struct script *script)
{
    emit_pass_at(script, PARAMETERS);
}

void emit_pass_at(struct script *script, int vector)
{
    append(script, act_on(ACT_PASS, GRADIENT, vector));
}

void emit_update(struct script *script, int vector, int gradient)
{
    append(script, act_on(ACT_UPDATE, vector, gradient));
}

/* A weighted sum could not replace the optimizer, whose weight decay differs between tensors. */
void emit_prediction(struct script *script, int to, int gradient, int spare)
{
    struct act update = act_on(ACT_UPDATE, to, gradient);
    update.predicts = true;
    emit_copy(script, to, PARAMETERS);
    emit_copy(script, spare, MOMENTUM);
    append(script, update);
    emit_copy(script, MOMENTUM, spare);
}

void emit_copy(struct script *script, int to, int from)
{
    append(script, act_on(ACT_COMBINE, to, from));
}

void emit_terms(struct script *script, int to, int terms, const struct term *term)
{
    struct act act = act_on(ACT_COMBINE, to, to);
    if (terms < 1 || terms > MAX_TERMS) {
        script->overflowed = true;
        return;
    }
    act.terms = terms;
    memcpy(act.term, term, (size_t)terms * sizeof *term);
    append(script, act);
}

void emit_debias(struct script *script, int to, int from)
{
    struct act act = act_on(ACT_COMBINE, to, from);
    act.debiases = true;
    append(script, act);
}

void emit_compressed_exchange(struct script *script, int vector, const char *by, uint64_t turn, int sent)
{
    struct act act = act_on(ACT_EXCHANGE, vector, vector);
    act.by = by;
    act.turn = turn;
    act.sent = sent;
    append(script, act);
}

void emit_exchange(struct script *script, int vector, const char *by, uint64_t turn)
{
    emit_compressed_exchange(script, vector, by, turn, NO_VECTOR);
}

void emit_latest(struct script *script, int vector, const char *by, uint64_t turn)
{
    struct act act = act_on(ACT_EXCHANGE, vector, vector);
    act.latest = true;
    act.by = by;
    act.turn = turn;
    append(script, act);
}
