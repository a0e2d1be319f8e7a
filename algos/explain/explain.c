/* explain.c - totals and op tables of schedules, and convergence rates of gossip graphs. */
#include "algos/explain/explain.h"

#include <math.h>
#include <string.h>

#include "algos/codec.h"
#include "algos/explain/explain_method.h"
#include "algos/plan/spec_shape.h"

/* ---- totals ---- */

enum status explain_totals(const struct shape *shape, size_t count, size_t size, const struct cost_model *model,
                           struct explain_totals *totals)
{
    *totals = (struct explain_totals){.rounds = shape->rounds, .seconds = NAN};
    for (int rank = 0; rank < shape->workers; rank++) {
        size_t bytes, messages;
        TRY(shape_traffic(shape, rank, count, size, &bytes, &messages));
        totals->max_messages = messages > totals->max_messages ? messages : totals->max_messages;
        totals->max_bytes = bytes > totals->max_bytes ? bytes : totals->max_bytes;
        totals->total_bytes += bytes;
    }
    if (model != NULL && shape->algorithm->cost != NULL)
        totals->seconds = shape->algorithm->cost(shape, model, count * size);
    return STATUS_OK;
}

static enum status add_totals(const struct shape *shape, size_t count, size_t size, const struct cost_model *model,
                              struct text *text)
{
    struct explain_totals totals;
    TRY(explain_totals(shape, count, size, model, &totals));
    struct text decided = {0};
    if (shape_describe(shape, &decided))
        text_addf(text, "decided      %s\n", text_string(&decided));
    text_release(&decided);
    text_addf(text, "workers      %d\n", shape->workers);
    text_addf(text, "rounds       %u", totals.rounds);
    if (shape->split > 0)
        text_addf(text, " (%u reduce, %u spread)", shape->split, shape->rounds - shape->split);
    text_addf(text, "\nchunks       %u\n", shape->chunks);
    if (shape->lanes > 1)
        text_addf(text, "lanes        %u\n", shape->lanes);
    if (shape->scratch > 0)
        text_addf(text, "scratch      %u times the vector\n", shape->scratch);
    text_addf(text, "vector       %zu B\n", count * size);
    text_addf(text, "most sent    %zu B in %zu messages by one worker, %zu B by all\n", totals.max_bytes,
              totals.max_messages, totals.total_bytes);
    if (isfinite(totals.seconds)) {
        text_add(text, "closed form  ");
        text_add_real(text, totals.seconds * 1e6, 6);
        text_add(text, " us\n");
    }
    return STATUS_OK;
}

/* ---- picture ---- */

/* Flags that record which symbols the printed table uses, so that the legend can omit the others. */
enum mark {
    MARK_LANE = 1,
    MARK_JOINED = 2,
    MARK_SCRATCH = 4,
    MARK_LOCAL = 8, /* REDUCE, COPY */
    MARK_ORDER = 16 /* WAIT, FENCE */
};

struct picture {
    struct sink sink;
    const struct shape *shape;
    struct text cell; /* the ops of one worker in one round, separated by spaces */
    unsigned marks;   /* `enum mark` flags for all symbols printed so far */
};

static void add_range(struct picture *picture, const struct range *range)
{
    const uint32_t plane = range->chunk / picture->shape->chunks;
    if (range->buffer == BUFFER_VECTOR) {
        text_addf(&picture->cell, "[%u+%u]", range->chunk, range->chunks);
        return;
    }
    picture->marks |= MARK_SCRATCH;
    text_add(&picture->cell, "scratch");
    if (picture->shape->scratch > 1)
        text_addf(&picture->cell, "%u", plane);
    text_addf(&picture->cell, "[%u+%u]", range->chunk - plane * picture->shape->chunks, range->chunks);
}

static void add_words(struct picture *picture, const struct op *op)
{
    struct text *text = &picture->cell;
    switch (op->kind) {
    case OP_SEND:
        text_addf(text, "S>%d", op->peer);
        add_range(picture, &op->src);
        break;
    case OP_RECV:
    case OP_RECV_REDUCE:
        text_addf(text, op->kind == OP_RECV ? "R<%d" : "RR<%d", op->peer);
        add_range(picture, &op->dst);
        break;
    case OP_REDUCE:
    case OP_COPY:
        text_add(text, op->kind == OP_REDUCE ? "RED" : "COPY");
        add_range(picture, &op->src);
        text_add(text, ">");
        add_range(picture, &op->dst);
        picture->marks |= MARK_LOCAL;
        break;
    case OP_SCALE:
        text_add(text, "SCALE");
        add_range(picture, &op->dst);
        break;
    case OP_WAIT:
        text_addf(text, "WAIT(%u,%u)", op->wait_lane, op->wait_round);
        picture->marks |= MARK_ORDER;
        break;
    case OP_FENCE:
        text_addf(text, "FENCE(%u+%u)", op->lane, op->lanes);
        picture->marks |= MARK_ORDER;
        break;
    default:
        text_addf(text, "?%u", op->kind);
        break;
    }
}

static enum status picture_op(struct sink *sink, const struct op *op)
{
    struct picture *picture = (struct picture *)sink;
    struct text *text = &picture->cell;
    if (text->length > 0)
        text_add(text, " ");
    if (op->lane != 0 && op->kind != OP_FENCE) {
        text_addf(text, "%u:", op->lane);
        picture->marks |= MARK_LANE;
    }
    add_words(picture, op);
    if (op->weight != 1) {
        text_add(text, "x");
        text_add_real(text, op->weight, 3);
    }
    if ((op->flags & OP_FINAL) != 0)
        text_add(text, "*");
    if ((op->flags & OP_MORE) != 0) {
        text_add(text, "+");
        picture->marks |= MARK_JOINED;
    }
    return text_check(text);
}

/* Format the ops of one worker in one round into picture->cell. */
static enum status fill_cell(struct picture *picture, int rank, uint32_t round)
{
    const struct shape *shape = picture->shape;
    picture->sink = (struct sink){.op = picture_op, .round = round};
    text_clear(&picture->cell);
    return shape->algorithm->emit(shape, rank, round, &picture->sink);
}

static void end_line(struct text *text)
{
    while (text->length > 0 && text->data[text->length - 1] == ' ')
        text->data[--text->length] = '\0';
    text_add(text, "\n");
}

static void add_legend(const struct picture *picture, struct text *text)
{
    const unsigned marks = picture->marks;
    text_add(text, "\nOps of each worker in each round. S>1[0+4] sends chunks 0 to 3 to worker 1, R<1[0+4] receives "
                   "them,\nand RR<1[0+4] receives and reduces them. * marks the operation that completes a sum.");
    if ((picture->shape->traits & TRAIT_MIXING) != 0)
        text_add(text, " x0.5 is a weight.\nOnly the first step is shown.");
    if ((marks & ~(unsigned)MARK_ORDER) != 0)
        text_add(text, "\n");
    if ((marks & MARK_LANE) != 0)
        text_add(text, "The prefix 1: means lane 1. ");
    if ((marks & MARK_JOINED) != 0)
        text_add(text, "+ joins the next operation to the same message. ");
    if ((marks & MARK_LOCAL) != 0)
        text_add(text, "RED[0+1]>[2+1] adds chunk 0 to chunk 2, COPY copies. ");
    if ((marks & MARK_SCRATCH) != 0)
        text_add(text, "scratch is temporary memory. ");
    if ((marks & MARK_ORDER) != 0)
        text_add(text,
                 "\nWAIT(1,3) waits for lane 1 up to round 3. FENCE(0+2) synchronises 2 lanes, starting at lane 0.");
    end_line(text);
}

/* Compute each worker's column width, and in *sum the width of the whole table. */
static enum status column_widths(struct picture *picture, uint32_t rounds, size_t *widths, size_t *sum)
{
    *sum = strlen("round");
    for (int rank = 0; rank < picture->shape->workers; rank++) {
        widths[rank] = 1;
        for (uint32_t round = 0; round < rounds; round++) {
            TRY(fill_cell(picture, rank, round));
            if (picture->cell.length > widths[rank])
                widths[rank] = picture->cell.length;
        }
        *sum += strlen(" | ") + widths[rank];
    }
    return STATUS_OK;
}

/* A row for each round, a column for each worker. */
static enum status add_table(struct picture *picture, uint32_t rounds, const size_t *widths, struct text *text)
{
    const int workers = picture->shape->workers;
    text_add(text, "round");
    for (int rank = 0; rank < workers; rank++)
        text_addf(text, " | %-*d", (int)widths[rank], rank);
    end_line(text);
    for (uint32_t round = 0; round < rounds; round++) {
        text_addf(text, "%5u", round);
        for (int rank = 0; rank < workers; rank++) {
            TRY(fill_cell(picture, rank, round));
            text_addf(text, " | %-*s", (int)widths[rank], text_string(&picture->cell));
        }
        end_line(text);
    }
    return STATUS_OK;
}

/* Append a cell. If it is too long for one line, truncate it between two ops. */
static void add_cut(const char *cell, struct text *text)
{
    size_t fits = strlen(cell), left = 0;
    if (fits > EXPLAIN_PICTURE_COLUMNS) {
        for (fits = EXPLAIN_PICTURE_COLUMNS; fits > 0 && cell[fits] != ' '; fits--)
            ;
        for (const char *c = cell + fits; *c != '\0'; c++)
            left += *c == ' ';
    }
    text_add_bytes(text, cell, fits);
    if (left > 0)
        text_addf(text, " ... and %zu more", left);
}

/* Append one line per round and active worker. This replaces a table that would be too wide. */
static enum status add_lines(struct picture *picture, uint32_t rounds, struct text *text)
{
    for (uint32_t round = 0; round < rounds; round++) {
        text_addf(text, "round %u\n", round);
        for (int rank = 0; rank < picture->shape->workers; rank++) {
            TRY(fill_cell(picture, rank, round));
            if (picture->cell.length == 0)
                continue;
            text_addf(text, "%5d | ", rank);
            add_cut(text_string(&picture->cell), text);
            text_add(text, "\n");
        }
    }
    return STATUS_OK;
}

static enum status add_picture(struct picture *picture, struct text *text)
{
    size_t widths[EXPLAIN_PICTURE_WORKERS], width;
    const uint32_t rounds = picture->shape->rounds;
    const uint32_t shown = rounds > EXPLAIN_PICTURE_ROUNDS ? EXPLAIN_PICTURE_ROUNDS : rounds;
    TRY(column_widths(picture, shown, widths, &width));
    add_legend(picture, text);
    if (width <= EXPLAIN_PICTURE_COLUMNS)
        TRY(add_table(picture, shown, widths, text));
    else
        TRY(add_lines(picture, shown, text));
    if (shown < rounds)
        text_addf(text, "... and %u more rounds, which are not shown\n", rounds - shown);
    return STATUS_OK;
}

enum status explain_shape(const struct shape *shape, size_t count, size_t size, const struct cost_model *model,
                          struct text *text)
{
    TRY(add_totals(shape, count, size, model, text));
    if (shape->workers <= EXPLAIN_PICTURE_WORKERS && shape->rounds > 0) {
        struct picture picture = {.shape = shape};
        enum status status = add_picture(&picture, text);
        text_release(&picture.cell);
        TRY(status);
    }
    return text_check(text);
}

/* ---- graphs ---- */

static enum status add_figures(const struct mixing *mixing, struct text *text)
{
    struct mixing_figures figures;
    TRY(mixing_analyse(mixing, &figures));
    text_addf(text, "degree       %d\nperiod       %llu%s\n", figures.degree, (unsigned long long)figures.period,
              figures.period == 0 ? " (never repeats)" : "");
    if (isnan(figures.contraction)) {
        text_addf(text, "gap          not computed for this graph above %d workers: see docs/methods.md\n",
                  (mixing_require(mixing, GRAPH_STATIC | GRAPH_SYMMETRIC) == STATUS_OK) ? MIXING_SYMMETRIC_WORKERS
                                                                                        : MIXING_GAP_WORKERS);
    } else {
        const int digits = figures.estimated_from > 0 ? 2 : 6;
        text_add(text, "gap          ");
        text_add_real(text, 1 - figures.contraction, digits);
        text_add(text, " (a step multiplies disagreement by ");
        text_add_real(text, figures.contraction, digits);
        if (figures.estimated_from > 0)
            text_addf(text, "; estimated from %llu steps", (unsigned long long)figures.estimated_from);
        text_add(text, ")\n");
    }
    if (figures.exact_after > 0)
        text_addf(text, "exact after  %llu\n", (unsigned long long)figures.exact_after);
    else if (figures.period > 0)
        text_add(text, "exact after  never\n");
    return STATUS_OK;
}

/* ---- specs ---- */

static enum status add_carrier(const struct method_plan *plan, const struct carrier *carrier, size_t count, size_t size,
                               const struct cost_model *model, struct text *text)
{
    struct shape *shape;
    text_addf(text, "\nOne exchange of a whole vector by %s\n", option_text(&plan->spec.options, carrier->key));
    if (carrier->mixing != NULL)
        TRY(add_figures(carrier->mixing, text));
    TRY(plan_shape(plan, &(struct act){.by = carrier->key}, count, &shape));
    const enum status status = explain_shape(shape, count, size, model, text);
    shape_destroy(shape);
    return status;
}

static enum status add_method(const struct spec *spec, const struct layout *layout, const struct wire_format *wire,
                              size_t count, size_t size, const struct cost_model *model, struct text *text)
{
    struct method_plan *plan;
    TRY(plan_create(spec, layout, 0, &plan));
    enum status status = wire_format_has_pages(wire) ? plan_use_wire(plan, wire) : STATUS_OK;
    if (status >= 0)
        status = explain_method(plan, text);
    for (int i = 0; status >= 0 && i < plan->carriers; i++)
        if (plan->carrier[i].used && plan->gathering == NULL)
            status = add_carrier(plan, &plan->carrier[i], count, size, model, text);
    plan_destroy(plan);
    return status;
}

enum status explain_spec(const struct spec *spec, const struct layout *layout, const struct wire_format *wire,
                         size_t count, size_t size, const struct cost_model *model, struct text *text)
{
    struct shape *shape;
    const bool other = spec->kind == SPEC_SCHEDULE && spec->algorithm->goal != GOAL_ALLREDUCE;
    text_add(text, other ? "collective   " : "allreduce    ");
    spec_canonical(spec, text);
    text_add(text, "\nnodes        ");
    layout_describe(layout, text);
    text_add(text, "\n");
    if (spec->kind == SPEC_METHOD)
        return add_method(spec, layout, wire, count, size, model, text);
    TRY(spec_shape_paged(spec, &(struct shape_request){.layout = layout, .count = count}, page_rules_of(wire), &shape));
    const enum status status = explain_shape(shape, count, size, model, text);
    shape_destroy(shape);
    return status;
}
