/* changes.c - the tables of chorale plan: the exact and the inexact changes that gain time. */
#include <math.h>

#include "cli/plan/planning.h"

enum { EXACT_SHOWN = 3 };

struct table {
    const struct candidates *list;
    bool exact;
    const char *head;
    double to_beat_s; /* a row gains time if its step is shorter */
};

/* True if `other` can stand for `row` in the table. Rows of one spec stand for each other. So do all algorithms that
 * send bf16, except that only DDP's hook stands for DDP's hook. */
static bool can_stand_for(const struct table *table, const struct candidate *other, const struct candidate *row)
{
    if (candidate_has_spec(other, row->spec))
        return true;
    const bool both_bf16_algorithms = !table->exact && !other->method && !row->method;
    const bool would_hide_hook = row->ddp && !other->ddp;
    return both_bf16_algorithms && !would_hide_hook;
}

/* DDP's hook keeps the default bucket unless that of its fastest row gains 1 %. */
static const struct candidate *prefer_default_bucket(const struct candidates *list, const struct candidate *fastest)
{
    for (const struct candidate *row = fastest; row < list->row + list->count; row++) {
        const bool is_default = candidate_has_spec(row, fastest->spec) && row->bucket == ADVICE_DDP_BUCKET;
        if (is_default && advice_keeps_up(row, fastest))
            return row;
    }
    return fastest;
}

/* Return the row that the table shows in place of `row`. */
static const struct candidate *shown_for(const struct table *table, const struct candidate *row)
{
    const struct candidate *fastest = table->list->row;
    while (!can_stand_for(table, fastest, row))
        fastest++;
    const bool is_hook = !table->exact && fastest->ddp;
    return is_hook ? prefer_default_bucket(table->list, fastest) : fastest;
}

/* A derived row must also clearly beat the measured ones. */
static bool gains_time(const struct advice *advice, const struct table *table, const struct candidate *row)
{
    const struct candidate *first = &table->list->row[0];
    double to_beat_s = table->to_beat_s;
    if (row->derived && !first->derived)
        to_beat_s = fmin(to_beat_s, first->result.step_s - advice->tie_margin_s);
    return row->result.step_s < to_beat_s;
}

/* Each measured NCCL_ALGO appears, because a loss is advice too. */
static bool is_shown(const struct advice *advice, const struct table *table, const struct candidate *row,
                     int rows_shown)
{
    if (shown_for(table, row) != row)
        return false;
    if (table->exact && candidate_nccl_algo(row) != NULL)
        return true;
    const bool table_is_full = table->exact && rows_shown >= EXACT_SHOWN;
    return !table_is_full && gains_time(advice, table, row);
}

/* No row is marked while a candidate that was not simulated is ahead. */
static const char *exact_mark(const struct advice *advice, const struct candidate *row)
{
    if (advice->has_ahead)
        return "";
    if (row == advice_winner(advice))
        return "best";
    return row->tie ? "tie" : "";
}

static void add_row(const struct planning *planning, const struct table *table, const struct candidate *row,
                    struct text *text)
{
    text_addf(text, "%10.2f %9.1f %%", row->result.step_s * 1e3, 100 * row->result.efficiency);
    if (planning->advice.today.simulated)
        text_addf(text, " %+6ld %%", lround(100 * planning_gain(planning, row)));
    else
        text_add(text, "         ");
    if (table->exact)
        text_addf(text, "  %-4s  ", exact_mark(&planning->advice, row));
    else
        text_addf(text, " %10.0f %%  ", 100 * row->extra_steps);
    planning_command(planning, row, text);
    text_add(text, "\n");
}

/* Append the table, unless it has no row to show. Adds the rows' kinds to *kinds, and returns their number. */
static int add_table(const struct planning *planning, const struct table *table, struct shown_rows *kinds,
                     struct text *text)
{
    bool among_derived = false;
    int rows_shown = 0;
    for (size_t i = 0; i < table->list->count; i++) {
        const struct candidate *row = &table->list->row[i];
        if (!is_shown(&planning->advice, table, row, rows_shown))
            continue;
        if (rows_shown == 0)
            text_add(text, table->head);
        if (row->derived && !among_derived) {
            text_add(text, "  Not measured, but derived from the library's times:\n");
            among_derived = true;
            kinds->derived = true;
        }
        if (planning_uses_launcher(planning, row))
            kinds->launched = true;
        add_row(planning, table, row, text);
        rows_shown++;
    }
    return rows_shown;
}

static void add_ahead(const struct planning *planning, struct text *text)
{
    const struct candidate *ahead = &planning->advice.ahead;
    text_addf(text, "Probably the fastest exact way, at %.0f ms per step by a formula, but too long to simulate:\n  ",
              ahead->estimate_s * 1e3);
    planning_command(planning, ahead, text);
    text_add(text, "\n\n");
}

struct shown_rows planning_changes(const struct planning *planning, struct text *text)
{
    const struct advice *advice = &planning->advice;
    const double best_s = advice_winner(advice)->result.step_s;
    /* If today is not simulated, the table reaches to twice the winner's step. */
    const double today_s = advice->today.simulated ? advice->today.result.step_s : 2 * best_s;
    const struct table exact = {.list = &advice->exact,
                                .exact = true,
                                .head = "Changes that keep training exact:\n"
                                        "   step ms  efficiency     gain        how\n",
                                .to_beat_s = today_s / (1 + ADVICE_LEAST_GAIN)};
    const struct table inexact = {
        .list = &advice->inexact,
        .head = "\nChanges to what is learnt. Each loses to exact training if it needs more than its extra steps:\n"
                "   step ms  efficiency     gain  extra steps  how\n",
        .to_beat_s = best_s - advice->tie_margin_s};
    struct shown_rows kinds = {.launched = false};
    if (advice->has_ahead) {
        kinds.launched = planning_uses_launcher(planning, &advice->ahead);
        add_ahead(planning, text);
    }
    const int exact_rows = add_table(planning, &exact, &kinds, text);
    if (exact_rows == 0)
        text_add(text, "No simulated change that keeps training exact gains 1 %.\n");
    (void)add_table(planning, &inexact, &kinds, text);
    return kinds;
}
