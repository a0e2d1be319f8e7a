/* changes.c - the tables of chorale plan: the exact and the inexact changes that gain time. */
#include <math.h>
#include <string.h>

#include "cli/plan/planning.h"

constexpr int EXACT_SHOWN = 3;

struct table {
    const struct candidates *list;
    bool exact;
    const char *title;
    bool has_break_even; /* Otherwise it would repeat the gain. */
    double to_beat_s;    /* a row gains time if its step is shorter */
};

/* NCCL chooses among its stand-ins by itself, so they are one way to train. */
static bool is_same_way(const struct candidate *row, const struct candidate *other)
{
    return candidate_is_like(row, other) || (candidate_stands_in(row) && candidate_stands_in(other));
}

/* True if `other` can stand for `row` in the table. Rows of one way stand for each other. So do all algorithms with
 * the same wire format, except that only DDP's hook stands for DDP's hook. */
static bool can_stand_for(const struct table *table, const struct candidate *other, const struct candidate *row)
{
    const bool are_algorithms = !other->method && !row->method;
    if (are_algorithms && strcmp(other->wire, row->wire) != 0)
        return false;
    if (is_same_way(other, row))
        return true;
    const bool would_hide_hook = row->ddp && !other->ddp;
    return !table->exact && are_algorithms && !would_hide_hook;
}

/* DDP's hook keeps the default bucket unless that of its fastest row gains 1 %. */
static const struct candidate *prefer_default_bucket(const struct candidates *list, const struct candidate *fastest)
{
    for (const struct candidate *row = fastest; row < list->row + list->count; row++) {
        const bool is_default = is_same_way(row, fastest) && row->bucket == ADVICE_DDP_BUCKET;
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

/* Return the step of the table's fastest row that DDP runs by itself, or infinity. */
static double best_ddp_step_s(const struct table *table)
{
    double best_s = INFINITY;
    for (size_t i = 0; i < table->list->count; i++)
        if (table->list->row[i].ddp)
            best_s = fmin(best_s, table->list->row[i].result.step_s);
    return best_s;
}

/* Return the step of the table's fastest row that is no method and not derived, or infinity. */
static double best_measured_step_s(const struct table *table)
{
    for (size_t i = 0; i < table->list->count; i++)
        if (!table->list->row[i].derived && !table->list->row[i].method)
            return table->list->row[i].result.step_s;
    return INFINITY;
}

/* A row that leaves DDP must beat DDP's own rows. A derived row must clearly beat the measured ones. */
static bool gains_time(const struct advice *advice, const struct table *table, const struct candidate *row)
{
    double to_beat_s = table->to_beat_s;
    const bool leaves_ddp = !row->ddp && !row->method && row != advice_winner(advice);
    if (leaves_ddp)
        to_beat_s = fmin(to_beat_s, best_ddp_step_s(table) / (1 + ADVICE_LEAST_GAIN));
    if (row->derived)
        to_beat_s = fmin(to_beat_s, best_measured_step_s(table) - advice->tie_margin_s);
    return row->result.step_s < to_beat_s;
}

/* Each measured NCCL_ALGO and each named algorithm appears, because a loss is advice too. */
static bool is_shown(const struct advice *advice, const struct table *table, const struct candidate *row,
                     int rows_shown)
{
    if (shown_for(table, row) != row)
        return false;
    if (table->exact && (candidate_nccl_algo(row) != nullptr || row->named != nullptr))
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
    else if (table->has_break_even)
        text_addf(text, " %+9ld %%  ", lround(100 * row->extra_steps));
    else
        text_add(text, "  ");
    planning_command(planning, row, text);
    text_add(text, "\n");
}

static void add_head(const struct table *table, struct text *text)
{
    text_addf(text, "%s\n   step ms  efficiency     gain", table->title);
    if (table->exact)
        text_add(text, "      ");
    else if (table->has_break_even)
        text_add(text, "  break-even");
    text_add(text, "  how\n");
}

static void note_kind(const struct candidate *row, struct shown_rows *kinds)
{
    const bool is_one_call = strstr(row->spec, "inner=") != nullptr && !candidate_compresses(row);
    kinds->own |= candidate_is_own(row);
    kinds->batched |= row->backend && !is_one_call;
    kinds->derived |= row->derived;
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
            add_head(table, text);
        if (row->derived && !among_derived) {
            text_add(text, "  Less certain, because the logs have no times of these messages:\n");
            among_derived = true;
        }
        note_kind(row, kinds);
        add_row(planning, table, row, text);
        rows_shown++;
    }
    return rows_shown;
}

static void add_ahead(const struct planning *planning, struct text *text)
{
    const struct candidate *ahead = &planning->advice.ahead;
    text_addf(text,
              "Probably the fastest exact option, at %.0f ms per step by a formula, but too long to simulate:\n"
              "  ",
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
    const bool today_suffices = advice_today_suffices(advice);
    const struct table exact = {.list = &advice->exact,
                                .exact = true,
                                .title = "Changes that keep training exact:",
                                .to_beat_s = today_s / (1 + ADVICE_LEAST_GAIN)};
    const struct table inexact = {.list = &advice->inexact,
                                  .title = today_suffices ? "\nChanges that affect convergence. Each helps only if the "
                                                            "number of steps grows by less than its gain:"
                                                          : "\nChanges that affect convergence. Each beats the best "
                                                            "exact option only if the number of steps grows\n"
                                                            "by less than its break-even:",
                                  .has_break_even = !today_suffices,
                                  .to_beat_s = best_s - advice->tie_margin_s};
    struct shown_rows kinds = {.own = false};
    if (advice->has_ahead) {
        kinds.own = candidate_is_own(&advice->ahead);
        add_ahead(planning, text);
    }
    const int exact_rows = add_table(planning, &exact, &kinds, text);
    if (exact_rows == 0)
        text_add(text, "No simulated change that keeps training exact gains 1 %.\n");
    else if (advice->today.tie && !today_suffices && !advice->has_ahead)
        text_add(text, "The baseline ties with these rows: the gains are within the simulation's error.\n");
    (void)add_table(planning, &inexact, &kinds, text);
    return kinds;
}
