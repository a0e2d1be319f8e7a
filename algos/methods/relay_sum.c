/* relay_sum.c - RelaySGD: workers relay sums of models along a tree, so every model reaches every worker at full weight.
 *
 *   u_i = x_i - lr g_i
 *   m(i -> j) = u_i + the previous step's messages from i's other neighbours
 *   x_i <- (u_i + all incoming messages) / the number of models in this sum
 *
 * The number of models is a push-sum weight. In the first steps, the models of distant workers are missing from the sum.
 * With missing=initial the initial model replaces them, as in the authors' code. Messages then carry u_i - x(0).
 *
 * The default tree is a chain, whose even and odd edges are the graph's two turns. The authors train on double binary
 * trees, which the preset relay-sum-trees selects. Each tree then relays half of the model in three turns.
 * Deviation: the halves are runs of whole tensors, not the even and the odd elements.
 * Cost: one model per neighbour and step on the chain; at most two models per step on the trees.
 * Pitfall: a model from d hops away is d - 1 steps old. Longer chains therefore need a higher learning rate. With
 * missing=initial, the stored messages hold for one worker count only. The error of a lossy wire format grows with the
 * distance from the initial model.
 * Source: T. Vogels et al., NeurIPS 2021 (arXiv:2110.04175), and their code relaysgd.
 */
#include "algos/methods/common.h"

#define CHAIN "odd-even:over=workers"
#define TREES "double-tree:over=workers"

enum { FROM_EVEN = OWN, FROM_ODD, OUTGOING, INITIAL, FROM_THIRD, OUTGOING_THIRD };
enum { CHAIN_TURNS = 2, TREE_TURNS = 3 };

static const struct option relay_sum_options[] = {
    {.key = "graph",
     .type = OPTION_GRAPH,
     .default_text = CHAIN,
     .help = "the edges: a chain, or [" TREES "] for double binary trees"},
    {.key = "missing",
     .type = OPTION_CHOICE,
     .default_text = "skip",
     .choices = "skip|initial",
     .help = "how to treat models that have not arrived yet: leave them out of the average, or use the initial model "
             "instead"},
    {.key = nullptr},
};

/* An exchange returns the pair's mean, which reveals the partner's message. A worker without a partner gets 0. */
static void swap_messages(const struct moment *now, struct script *script, uint64_t turn, int sent, int received)
{
    emit_copy(script, received, sent);
    emit_exchange(script, received, "graph", turn);
    emit_combine(script, received, {2, received}, {-2 * moment_share(now, "graph", turn), sent});
}

/* Count the models in this step's message from a worker to its neighbour in the chain. */
static double models_in_message(const struct moment *now, int from, int to)
{
    if (from < 0 || from >= now->workers || to < 0 || to >= now->workers)
        return 0;
    const uint64_t behind = (uint64_t)(from < to ? from + 1 : now->workers - from);
    return (double)(behind < now->step + 1 ? behind : now->step + 1);
}

/* In a lossy format, a sum of models travels as its difference from as many initial models. */
static void swap_sums(const struct moment *now, struct script *script, int turn, int sent, int received)
{
    const int initial = moment_reference(now), partner = now->rank + (now->rank % 2 == turn ? 1 : -1);
    if (initial != NO_VECTOR)
        emit_combine(script, sent, {1, sent}, {-models_in_message(now, now->rank, partner), initial});
    swap_messages(now, script, (uint64_t)turn, sent, received);
    if (initial != NO_VECTOR)
        emit_combine(script, received, {1, received}, {models_in_message(now, partner, now->rank), initial});
}

static void relay_models(const struct moment *now, struct script *script)
{
    const int to_even = GRADIENT, to_odd = OUTGOING;
    emit_combine(script, to_even, {1, PARAMETERS}, {1, FROM_ODD});
    emit_combine(script, to_odd, {1, PARAMETERS}, {1, FROM_EVEN});
    swap_sums(now, script, 0, to_even, FROM_EVEN);
    swap_sums(now, script, 1, to_odd, FROM_ODD);
    emit_combine(script, PARAMETERS, {1, PARAMETERS}, {1, FROM_EVEN}, {1, FROM_ODD});
    emit_debias(script, PARAMETERS, PARAMETERS);
}

/* Relay the differences from the initial model along the tree that has `turns` turns from `first` on. */
static void relay_differences(const struct moment *now, struct script *script, uint64_t first, int turns)
{
    static const int from[TREE_TURNS] = {FROM_EVEN, FROM_ODD, FROM_THIRD};
    static const int to[TREE_TURNS] = {GRADIENT, OUTGOING, OUTGOING_THIRD};
    const double share = 1.0 / now->workers;
    struct term term[MAX_TERMS] = {{1, PARAMETERS}, {-1, INITIAL}};
    for (int k = 0; k < turns; k++) {
        for (int other = 1; other < turns; other++)
            term[1 + other] = (struct term){1, from[(k + other) % turns]};
        emit_terms(script, to[k], 1 + turns, term);
    }
    for (int k = 0; k < turns; k++)
        swap_messages(now, script, first + (uint64_t)k, to[k], from[k]);
    emit_combine(script, GRADIENT, {1, PARAMETERS}, {-1, INITIAL}, {1, FROM_EVEN}, {1, FROM_ODD});
    if (turns == TREE_TURNS)
        emit_combine(script, PARAMETERS, {share, GRADIENT}, {share, FROM_THIRD}, {1, INITIAL});
    else
        emit_combine(script, PARAMETERS, {share, GRADIENT}, {1, INITIAL});
}

static void relay_sum_step(const struct moment *now, struct script *script)
{
    emit_pass(script);
    emit_update(script, PARAMETERS, GRADIENT);
    if (is_chosen(now->options, "missing", "skip")) {
        relay_models(now, script);
    } else if (is_chosen(now->options, "graph", CHAIN)) {
        relay_differences(now, script, 0, CHAIN_TURNS);
    } else {
        script->fragments = 2;
        for (script->fragment = 0; script->fragment < 2; script->fragment++)
            relay_differences(now, script, (uint64_t)script->fragment * TREE_TURNS, TREE_TURNS);
    }
}

static enum status relay_sum_setup(const struct option_values *options, struct cycle *)
{
    if (is_chosen(options, "graph", TREES) && is_chosen(options, "missing", "skip"))
        return fail(STATUS_USAGE, "graph=[" TREES "]: two trees cannot share one count of models: add missing=initial");
    if (is_chosen(options, "graph", CHAIN) || is_chosen(options, "graph", TREES))
        return STATUS_OK;
    return fail(STATUS_USAGE,
                "graph=%s: messages are relayed only along [" CHAIN "] or [" TREES
                "]: omit the option, or use relay-sum-trees",
                option_text(options, "graph"));
}

const struct method method_relay_sum = {
    .name = "relay-sum",
    .aliases = "relay-sgd",
    .summary = "relays sums of models along a chain or trees, for non-IID data",
    .source = "Vogels et al. 2021",
    .options = relay_sum_options,
    .step = relay_sum_step,
    .setup = relay_sum_setup,
    .needs_equal_starts = true,
    .uses_reference = true,
    .own = {{.name = "from_even"},
            {.name = "from_odd"},
            {.name = "outgoing"},
            {.name = "initial", .from_parameters = true},
            {.name = "from_third"},
            {.name = "outgoing_third"}},
    .identities = {{.spec = "relay-sum", .equals = "synchronous", .bitwise = true, .one_worker = true}},
};
